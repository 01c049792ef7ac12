package checksum

import (
	"errors"
	"maps"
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

// TestViolationPreventsCheckpoint puts a table into states that only a bug could.
func TestViolationPreventsCheckpoint(t *testing.T) {
	for want, bug := range map[string]func(*fixture, *table) error{
		"lacks the page": func(_ *fixture, t *table) error { return t.assertSumsAreDurable(t.checkpoint+1, []int64{0}) },
		"has not synced": func(_ *fixture, t *table) error { return t.assertSumsAreDurable(t.checkpoint+1, nil) },
		"the checkpoint falls": func(f *fixture, t *table) error {
			t.checkpoint -= 2
			return f.checkpoint()
		},
		"the layout changes": func(f *fixture, t *table) error {
			t.layout, t.isLayoutUnsynced = t.layout+1, true
			return f.checkpoint()
		},
		"before its layout": func(f *fixture, t *table) error {
			t.stored.layout = withoutChanges
			return f.checkpoint()
		},
	} {
		t.Run(want, func(t *testing.T) {
			f := newFixture(t, stripeSpan, 100)
			f.recordChanges()
			f.must(f.checkpoint())
			f.put(f, 1, 0)
			sums, before := f.table.Load(), maps.Clone(f.file.cached)
			sums.violated = nil
			if err := bug(f, sums); !errors.Is(err, block.ErrViolation) || !strings.Contains(err.Error(), want) {
				t.Errorf("the step returns %v", err)
			}
			if f.file.cached[0] != before[0] {
				t.Error("the superblock has changed")
			}
		})
	}
}
