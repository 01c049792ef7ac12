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

// noting is a pool that has something to say to the operator.
type noting struct {
	drivers.Pool
	notes []string
}

func (n *noting) Info(context.Context) (drivers.Info, error) {
	return drivers.Info{Notes: n.notes}, nil
}

type untracked struct{}

func (untracked) Begin(cairn.LoopID, time.Duration) func(error) { return func(error) {} }
func (untracked) Record(cairn.LoopID, error)                    {}

// TestNotesAreTold: what becomes wrong with a pool while the server runs is logged once, and the cluster is told, also when it is over.
func TestNotesAreTold(t *testing.T) {
	driver := &noting{notes: []string{"as always"}}
	s := seek(t.Context(), false, func(context.Context, bool) (drivers.Pool, error) { return driver, nil })
	<-s.looked
	again, log := make(chan struct{}, 1), &strings.Builder{}
	f := NewFreeSpace(Set{{Config: Config{Name: "fast"}, ID: "n1/fast", storage: s}}, 1, again, untracked{}, slog.New(slog.NewTextHandler(log, nil)))
	for _, step := range []struct {
		notes []string
		told  int
		logs  int // so far
	}{
		{[]string{"as always"}, 0, 0},
		{[]string{"as always", "nearly full"}, 1, 1},
		{[]string{"as always", "nearly full"}, 0, 1},
		{[]string{"as always"}, 1, 1},
	} {
		driver.notes = step.notes
		f.Measure(t.Context())
		if told, logs := len(again), strings.Count(log.String(), "nearly full"); told != step.told || logs != step.logs || strings.Contains(log.String(), "always") {
			t.Errorf("notes %q: told %d times, want %d; the log:\n%s", step.notes, told, step.told, log)
		}
		for len(again) > 0 {
			<-again
		}
	}
	if err := s.close(); err != nil {
		t.Error(err)
	}
}

func TestWarningsOf(t *testing.T) {
	if err := warningsOf([]string{"no reflink"}); err != nil {
		t.Errorf("a note that only informs: %v", err)
	}
	err := warningsOf([]string{cairn.WarningPrefix + "one", "no reflink", cairn.WarningPrefix + "two"})
	if err == nil || err.Error() != "one; two" {
		t.Errorf("got %v, want both warnings", err)
	}
}
