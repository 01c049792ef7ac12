package nbd

import (
	"context"
	"os"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// failOneFlush makes a flush fail, and then removes the cause.
func (f *fixture) failOneFlush() {
	f.Helper()
	c := f.mustConnect(writer)
	f.must(os.Truncate(f.spec.Root, 0))
	if c.flush() == nil {
		f.Fatal("the flush of a truncated file succeeded")
	}
	f.must(os.Truncate(f.spec.Root, testSize))
}

func (f *fixture) restartExporter() {
	f.Helper()
	f.must(f.e.Unexport(f.ctx, f.spec.ID))
	var err error
	f.e, err = New(f.e.config)
	f.must(err)
	f.mustExport()
}

func TestFlushFailsUntilAllWritersAreDetached(t *testing.T) {
	for name, disrupt := range map[string]func(*fixture){
		"the server keeps running": func(*fixture) {},
		"the server restarts":      (*fixture).restartExporter,
		"the epoch changes":        func(f *fixture) { f.spec.Epoch++ },
		"the volume becomes synchronous": func(f *fixture) {
			f.spec.Primary = flushingPrimary{}
		},
	} {
		t.Run(name, func(t *testing.T) {
			stateDir := t.TempDir()
			f := newFixture(t, func(c *Config) { c.StateDir = stateDir })
			failed := f.findExport(testVolume)
			f.failOneFlush()
			f.spec.Rules = append(f.spec.Rules, userRule("second", "second-secret", cairn.AccessRW))
			for _, step := range []struct {
				name, secret string
				rules        []cairn.AccessRule
				isFailing    bool
			}{
				{"a second writer is attached", writer, f.spec.Rules, true},
				{"the first is detached", "second-secret", f.spec.Rules[1:], true},
				{"the second is replaced", writer, f.spec.Rules[:2], false},
			} {
				disrupt(f)
				f.spec.Rules = step.rules
				f.mustExport()
				cause := f.e.FlushFailures()[f.spec.ID.Replica]
				if (cause != nil) != step.isFailing || cause != nil && !strings.Contains(cause.Error(), "truncated") {
					t.Errorf("%s: the exporter reports %v", step.name, cause)
				}
				if err := f.mustConnect(step.secret).flush(); (err != nil) != step.isFailing {
					t.Errorf("%s: flush: %v", step.name, err)
				}
			}
			if f.findExport(testVolume).Verifier == failed.Verifier {
				t.Error("the verifier hides the loss")
			}
			if left, err := os.ReadDir(stateDir); len(left) > 0 || err != nil {
				t.Errorf("the state directory has %v, %v", left, err)
			}
		})
	}
}

// flushingPrimary accepts all flushes.
type flushingPrimary struct{ drivers.Primary }

func (flushingPrimary) Flush(context.Context) error { return nil }
func (flushingPrimary) Losses() uint64              { return 0 }
