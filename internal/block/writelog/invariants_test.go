package writelog

import (
	"errors"
	"strings"
	"sync"
	"testing"

	"github.com/cairn-storage/cairn/internal/block"
)

// failAtEnd lets a test continue after a violation, so that its own checks find the harm too.
func failAtEnd(t *testing.T) block.ViolationHandler {
	var once sync.Once
	return func(violation error) error {
		once.Do(func() { t.Cleanup(func() { t.Error(violation) }) })
		return nil
	}
}

// TestViolationIsReported puts a log into states that only a bug could.
func TestViolationIsReported(t *testing.T) {
	checkpoint := func(f *fixture) error { return f.Checkpoint(f.t.Context(), noSave) }
	for want, bug := range map[string]func(*fixture) error{
		"a segment grows": func(f *fixture) error {
			f.current.size = f.cfg.SegmentSize
			return f.append(f.t.Context(), record{kind: kindIntent})
		},
		"has no durable intent": func(f *fixture) error {
			return f.assertAnnounced(f.current, directWrite, span(blockSize, blockSize), 0)
		},
		"is applied, but only": func(f *fixture) error {
			f.seal()
			f.current.first++
			return checkpoint(f)
		},
		"records are dropped before": func(f *fixture) error {
			return f.Checkpoint(f.t.Context(), func() error { f.sealed.lastInStore = f.countDrain(); return nil })
		},
		"retires during 1 of its changes": func(f *fixture) error {
			return f.Checkpoint(f.t.Context(), func() error { f.sealed.beginChange(); return nil })
		},
		"the first record moves": func(f *fixture) error {
			f.super.First += 2
			return checkpoint(f)
		},
	} {
		t.Run(want, func(t *testing.T) {
			f := newFixture(t, smallShape(), testBlocks)
			f.must(f.put(1, 0, 1))
			f.flush()
			f.cfg.Violated = nil
			if err := bug(f); !errors.Is(err, block.ErrViolation) || !strings.Contains(err.Error(), want) {
				t.Errorf("the step returns %v", err)
			}
			if after := f.afterPowerFailure(never, never); after.Status().Blocks != 1 {
				t.Error("the flushed write has left the log")
			}
		})
	}
}
