package mirror

import (
	"bytes"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/changes"
	"github.com/cairn-storage/cairn/internal/block/writelog"
)

func TestEachInputMatchesOneRow(t *testing.T) {
	t.Run("cache", func(t *testing.T) { checkTable(t, cacheTable()) })
	t.Run("data", func(t *testing.T) { checkTable(t, dataTable()) })
	t.Run("checksums", func(t *testing.T) { checkTable(t, sumsTable()) })
}

func checkTable[Decision any](t *testing.T, table []row[Decision]) {
	inputs, isReached := make([]bool, len(table[0].when)), map[string]bool{}
	for bits := range 1 << len(inputs) {
		for i := range inputs {
			inputs[i] = bits&(1<<i) != 0
		}
		var matching []string
		for _, r := range table {
			if r.matches(inputs) {
				matching, isReached[r.name] = append(matching, r.name), true
			}
		}
		if len(matching) != 1 {
			t.Errorf("the inputs %v match the rows %q", inputs, matching)
		}
	}
	if len(isReached) != len(table) {
		t.Errorf("of %d rows, only these are reached: %v", len(table), isReached)
	}
}

// stoppedReplica is a mirror whose last flushed write is only in its log.
type stoppedReplica struct {
	*process
	isRewritten bool
}

func (s *stoppedReplica) editHeader(edit func(*header)) {
	h, _ := s.parseHeader(s.metadata.cache)
	edit(&h)
	s.mu.Unlock()
	defer s.mu.Lock()
	if err := writeHeader(simFile{s.process}, h); err != nil {
		s.t.Error(err)
	}
}

// TestEachRowOfRecovery opens a real replica in the situation of each row.
func TestEachRowOfRecovery(t *testing.T) {
	type events = []func(*stoppedReplica)
	var (
		kill     = func(s *stoppedReplica) { s.kill(s.node) }
		reboot   = func(s *stoppedReplica) { s.cutPower(s.node) }
		remount  = func(s *stoppedReplica) { s.remount(s.node) }
		shutDown = func(s *stoppedReplica) { s.shutDown(s.node) }
		failSync = func(s *stoppedReplica) { s.hasLossFlag = true }
		copyFile = func(s *stoppedReplica) { s.copies++ }
		truncate = func(s *stoppedReplica) { s.editHeader(func(h *header) { h.Size = 2 * s.size.Load() }) }
		loseLog  = func(s *stoppedReplica) { s.writeLog = logContents{} }
		omitLog  = func(s *stoppedReplica) { s.editHeader(func(h *header) { h.Log = 0 }) }
		rewrite  = func(s *stoppedReplica) { s.isRewritten = true }
	)
	const lostLog = "suspect, altered, lost log, compares all, uncertain, all changed"
	cases := map[string]struct {
		events
		want string
	}{
		"cache=unrecorded failed sync": {events{kill, failSync}, "suspect, compares recent"},
		"cache=clean stop":             {events{shutDown}, "intact, compares recent"},
		"cache=reboot or failed sync":  {events{reboot}, "suspect, compares recent"},
		"cache=remount":                {events{remount}, "suspect, compares recent"},
		"cache=killed process":         {events{kill}, "intact, compares recent"},

		"data=unchanged":             {events{kill}, "intact, compares recent"},
		"data=lost cache":            {events{reboot}, "suspect, compares recent"},
		"data=copied":                {events{kill, copyFile}, "suspect, altered, compares all, uncertain, all changed"},
		"data=truncated":             {events{kill, truncate}, "suspect, altered, partial, compares written, uncertain, all changed"},
		"data=lost log":              {events{kill, loseLog}, lostLog},
		"data=truncated, lost log":   {events{kill, truncate, loseLog}, "suspect, altered, lost log, partial, compares all, uncertain, all changed"},
		"data=rewritten":             {events{kill, rewrite, copyFile}, "intact, compares recent, uncertain, all changed"},
		"data=rewritten, lost cache": {events{reboot, rewrite, truncate}, "suspect, compares recent, uncertain, all changed"},
		"data=rewritten, lost log":   {events{kill, rewrite, loseLog}, lostLog},

		"checksums=complete log":         {events{reboot}, "suspect, compares recent"},
		"checksums=no log, all stored":   {events{shutDown, loseLog}, "intact, compares recent"},
		"checksums=no log":               {events{kill, omitLog}, "intact, compares recent, uncertain"},
		"checksums=replaced, all stored": {events{shutDown, copyFile}, "suspect, altered, compares all, all changed"},
		"checksums=replaced":             {events{reboot, copyFile}, "suspect, altered, compares all, uncertain, all changed"},
	}
	for _, name := range slices.Concat(rowNames("cache", cacheTable()), rowNames("data", dataTable()), rowNames("checksums", sumsTable())) {
		t.Run(name, func(t *testing.T) {
			c, exists := cases[name]
			if !exists {
				t.Fatal("the row has no test")
			}
			s := setup{minCopies: 2, hasSums: true, hasLog: true}
			s.logShape = writelog.Shape{SegmentSize: 16 * blockSize, LargeWrite: 2 * blockSize}
			inWorldWith(t, s, 32, func(t *testing.T, w *world, _, b, _ *node) {
				defer w.end() // The faults have not gone through the model.
				// Each era also stamps the regions that the previous one has written.
				w.mustWrite(0, 1)
				w.pass(2 * time.Minute)
				w.mustWrite(0, 1)
				if err := w.newBlockRequest(0, 1).flush(w.ctx); err != nil {
					t.Fatal(err)
				}
				stopped := &stoppedReplica{process: &process{world: w, node: b, ctx: w.ctx}}
				for _, event := range c.events {
					event(stopped)
				}
				b.grow(w.initialSize + w.regionSize) // No host has written this region.
				got, log := stopped.openAndDescribe()
				table, row, _ := strings.Cut(name, "=")
				if got != c.want || !strings.Contains(log, fmt.Sprintf("%q:%q", table, row)) {
					t.Errorf("the replica is %q, want %q; it logs %s", got, c.want, log)
				}
			})
		})
	}
}

func rowNames[Decision any](prefix string, table []row[Decision]) (names []string) {
	for _, r := range table {
		names = append(names, prefix+"="+r.name)
	}
	return names
}

// openAndDescribe returns what the replica assumes about itself, and what it logs.
func (s *stoppedReplica) openAndDescribe() (state, log string) {
	var logged bytes.Buffer
	cfg := s.newConfig()
	cfg.Logger = slog.New(slog.NewJSONHandler(&logged, &slog.HandlerOptions{Level: slog.LevelDebug}))
	if cfg.Sums, cfg.IsRewritten = (simSums{s.process}), s.isRewritten; len(s.writeLog.cache) > 0 {
		cfg.Log = simLog{s.process}
	}
	s.mu.Unlock()
	defer s.mu.Lock()
	r, err := Open(cfg)
	if err != nil {
		return err.Error(), logged.String()
	}
	stored, _, err := readHeader(cfg.Metadata)
	if err != nil {
		return err.Error(), logged.String()
	}
	size := cfg.Store.Size()
	unwritten, _, err := r.data.Changes().Since(s.ctx, 0, drivers.Range{Start: size - blockSize, End: changes.Everywhere})
	if err != nil {
		return err.Error(), logged.String()
	}
	compared := r.stamps.changedSince(r.stamps.all(), stored.Settled, size)
	traits := []string{[]string{suspect: "suspect", intact: "intact", warm: "warm"}[r.condition]}
	add := func(trait string, isMet bool) {
		if isMet {
			traits = append(traits, trait)
		}
	}
	add("altered", stored.IsAltered)
	add("lost log", stored.HasLostLog)
	add("partial", stored.IsPartial)
	add("compares recent", slices.Equal(compared, []drivers.Range{{End: s.regionSize}}))
	add("compares written", slices.Equal(compared, []drivers.Range{{End: s.initialSize}}))
	add("compares all", slices.Equal(compared, []drivers.Range{{End: size}}))
	add("uncertain", r.Checksums().Uncertain > 0)
	add("all changed", unwritten.Contains(size))
	return strings.Join(traits, ", "), logged.String()
}
