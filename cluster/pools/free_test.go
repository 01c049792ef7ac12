package pools

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// poolWithNotes is a fake pool whose Info method returns the given status messages and capacity.
type poolWithNotes struct {
	drivers.Pool
	notes []string
	total int64
}

func (n *poolWithNotes) Info(context.Context) (drivers.Info, error) {
	return drivers.Info{Notes: n.notes, Total: n.total}, nil
}

type nopTracker struct{}

func (nopTracker) BeginRun(cairn.LoopID, time.Duration) func(error) { return func(error) {} }
func (nopTracker) RecordResult(cairn.LoopID, error)                 {}

// A driver's new status message must be logged once. Both its appearance and its disappearance must
// make the node register with the cluster again.
func TestPoolStatusChangeTriggersReregistration(t *testing.T) {
	driver := &poolWithNotes{notes: []string{"as always"}}
	s := openStorageAsync(t.Context(), false, func(context.Context, bool) (drivers.Pool, error) { return driver, nil })
	<-s.attempted
	reannounce, log := make(chan struct{}, 1), &strings.Builder{}
	p := &Pool{Config: Config{Name: "fast"}, ID: "n1/fast"}
	p.storage.Store(s)
	f := NewFreeSpace(Set{p}, 1, reannounce, nopTracker{}, slog.New(slog.NewTextHandler(log, nil)))
	for _, step := range []struct {
		notes []string
		told  int
		logs  int // cumulative number of log lines
	}{
		{[]string{"as always"}, 0, 0},
		{[]string{"as always", "nearly full"}, 1, 1},
		{[]string{"as always", "nearly full"}, 0, 1},
		{[]string{"as always"}, 1, 1},
	} {
		driver.notes = step.notes
		f.Measure(t.Context())
		if told, logs := len(reannounce), strings.Count(log.String(), "nearly full"); told != step.told || logs != step.logs || strings.Contains(log.String(), "always") {
			t.Errorf("notes %q: %d announcements, want %d; log:\n%s", step.notes, told, step.told, log)
		}
		for len(reannounce) > 0 {
			<-reannounce
		}
	}
	if err := s.close(); err != nil {
		t.Error(err)
	}
}

func TestChangedCapacityTriggersReregistration(t *testing.T) {
	const gib = 1 << 30
	for name, tt := range map[string]struct {
		start, jump, drift int64
		want               int
	}{
		"grown":                {gib, gib / 10, 0, 1},
		"had no space":         {0, gib, 0, 1},
		"shrunk":               {gib, -gib / 10, 0, 1},
		"large, grown a bit":   {4096 * gib, gib, 0, 1},
		"noise":                {gib, 1 << 20, 0, 0},
		"small steps add up":   {gib, 0, 1 << 19, 1},
		"changes all the time": {gib, 0, gib, 2},
	} {
		driver := &poolWithNotes{total: tt.start}
		p := &Pool{ID: "n1/fast"}
		p.storage.Store(openStorageAsync(t.Context(), false, func(context.Context, bool) (drivers.Pool, error) { return driver, nil }))
		<-p.storage.Load().done
		register := func() {
			if row, err := p.Describe(t.Context(), nil, nil); err != nil || row.Total != driver.total {
				t.Fatalf("%s: %+v, %v", name, row, err)
			}
		}
		register()
		driver.total += tt.jump
		requests, got := make(chan struct{}, 1), 0
		f := NewFreeSpace(Set{p}, 1, requests, nopTracker{}, slog.New(slog.DiscardHandler))
		for range 2 * resizeCooldown {
			driver.total += tt.drift
			if f.Measure(t.Context()); len(requests) > 0 {
				<-requests
				got++
				register()
			}
		}
		if got != tt.want {
			t.Errorf("%s: %d registrations, want %d", name, got, tt.want)
		}
	}
}

func TestWarningsToError(t *testing.T) {
	if err := warningsToError([]string{"no reflink"}); err != nil {
		t.Errorf("warningsToError() of an informational note = %v, want nil", err)
	}
	err := warningsToError([]string{cairn.WarningPrefix + "one", "no reflink", cairn.WarningPrefix + "two"})
	if err == nil || err.Error() != "one; two" {
		t.Errorf("got %v, want both warnings", err)
	}
}
