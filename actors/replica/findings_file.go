package replica

import (
	"encoding/json"
	"maps"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/cairn-storage/cairn/drivers/record"
	"github.com/cairn-storage/cairn/fsm"
)

// A finding may wait ten minutes for its report, or longer without a quorum. A repair or a guess leaves
// no trace on the replica, so a file in the data directory carries it through a restart. A crash just
// after a report can make the next process repeat that.

// findingSavePause limits the writes that a dying disk causes.
const findingSavePause = time.Second

func (a *Actor) findingsPath() string { return filepath.Join(a.cfg.StateDir, "findings.json") }

// retainFindings adds what the previous process has not reported. It then saves all that is not
// reported, until stop is called.
func (a *Actor) retainFindings() (stop func()) {
	if a.cfg.StateDir == "" {
		return func() {}
	}
	stored := a.loadFindings()
	hasFailed := false
	save := func() {
		text, err := a.findings.encodeUnreported()
		if err == nil && !slices.Equal(text, stored) {
			err = record.WriteFile(a.findingsPath(), text, 0o600)
		}
		if err == nil {
			stored = text
		} else if signalOnce(a.findings.changed); !hasFailed {
			a.cfg.Logger.Warn("mirror: cannot save the damage that is not yet reported; retrying", "file", a.findingsPath(), "error", err)
		}
		hasFailed = err != nil
	}
	stopped := make(chan struct{})
	var saver sync.WaitGroup
	saver.Go(func() {
		defer save()
		for {
			select {
			case <-a.findings.changed:
			case <-stopped:
				return
			}
			save()
			select {
			case <-time.After(findingSavePause):
			case <-stopped:
				return
			}
		}
	})
	return func() { close(stopped); saver.Wait() }
}

// loadFindings returns the contents of the file.
func (a *Actor) loadFindings() []byte {
	var reports []*fsm.ReportChecksums
	text, err := record.ReadFile(a.findingsPath())
	if err == nil && len(text) > 0 {
		err = json.Unmarshal(text, &reports)
	}
	if err != nil {
		a.cfg.Logger.Warn("mirror: cannot read the damage that was not reported before the restart; run a scrub", "file", a.findingsPath(), "error", err)
		return text
	}
	for _, report := range reports {
		if report != nil {
			a.findings.add(report)
		}
	}
	return text
}

// encodeUnreported returns nothing if no report has any damage.
func (f *findings) encodeUnreported() ([]byte, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	var reports []*fsm.ReportChecksums
	for _, id := range slices.Sorted(maps.Keys(f.batches)) {
		for _, r := range []*fsm.ReportChecksums{f.batches[id].sending, f.batches[id].report} {
			if r != nil && (r.RepairedBytes+r.BypassedBytes > 0 || len(r.Lost)+len(r.Unverified) > 0 || r.HasNewSpares) {
				reports = append(reports, r)
			}
		}
	}
	if len(reports) == 0 {
		return nil, nil
	}
	return json.Marshal(reports)
}
