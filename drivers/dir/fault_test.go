package dir_test

import (
	"fmt"
	"slices"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/drivers/drivertest"
)

// TestENOSPCAtAnyStepLeavesNothingIncomplete injects a single ENOSPC at each step in turn. Every
// call must report it, retain the existing data and leave nothing incomplete, because a call that
// failed on a full disk may never be retried.
func TestENOSPCAtAnyStepLeavesNothingIncomplete(t *testing.T) {
	ctx := t.Context()
	ops := map[string]func(p *dir.Pool) error{
		"create": func(p *dir.Pool) error {
			_, err := p.Create(ctx, drivers.CreateSpec{ID: "r2", Epoch: 1, Size: gib})
			return err
		},
		"clone": func(p *dir.Pool) error {
			_, err := p.Clone(ctx, drivers.CreateSpec{ID: "r2", Epoch: 1, Size: gib}, "r1", "s1")
			return err
		},
		"adopt": func(p *dir.Pool) error {
			_, err := p.Adopt(ctx, drivers.CreateSpec{ID: "r2", Epoch: 1, Size: gib}, "theirs")
			return err
		},
		"snapshot": func(p *dir.Pool) error { _, err := p.CreateSnapshot(ctx, "r1", 1, "s2"); return err },
		"revert":   func(p *dir.Pool) error { return p.Revert(ctx, "r1", 1, "s1") },
	}
	for name, op := range ops {
		t.Run(name, func(t *testing.T) {
			for at := 1; runWithNoSpaceAt(t, at, op); at++ {
			}
		})
	}
}

// runWithNoSpaceAt runs op with ENOSPC injected at the given step, and reports whether op reached
// that step.
func runWithNoSpaceAt(t *testing.T, at int, op func(*dir.Pool) error) bool {
	t.Helper()
	s, remove := newStorage(t, inMemoryDir(t))
	defer remove()
	counter := &fullDisk{}
	opened, err := s.Open(t.Context(), counter.runStepOrFailWithENOSPC)
	must(t, err)
	p := opened.(*dir.Pool)
	must(t, drivertest.Tree{}.Fill(createReplica(t, p, "r1").Root, "one"))
	_, err = p.CreateSnapshot(t.Context(), "r1", 1, "s1")
	must(t, err)
	_, err = s.Plant("theirs")
	must(t, err)
	counter.failAtStep(at)
	err = op(p)
	hit := counter.failAtStep(0)
	if hit {
		checkErrorIs(t, "on a full disk", err, cairn.ErrNoSpace)
	} else {
		must(t, err)
	}
	seen, err := drivertest.Observe(t.Context(), p, s, drivertest.Tree{})
	must(t, err)
	for _, object := range seen.Objects {
		if !object.Ready || slices.ContainsFunc(object.Snapshots, func(s drivers.SnapshotObject) bool { return !s.Ready }) {
			t.Errorf("disk full at step %d: left incomplete: %+v", at, object)
		}
	}
	if len(seen.Debris) > 0 {
		t.Errorf("disk full at step %d: left %v", at, seen.Debris)
	}
	must(t, op(p))
	must(t, p.Close())
	return hit
}

// fullDisk provides a Step that fails once with ENOSPC.
type fullDisk struct {
	mu   sync.Mutex
	left int // number of steps up to and including the one that fails; 0 if none fails
	hit  bool
}

// failAtStep makes the given step fail with ENOSPC, counting steps from now. It reports whether the
// failure from the previous failAtStep call was triggered.
func (f *fullDisk) failAtStep(at int) (hit bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	hit, f.hit, f.left = f.hit, false, at
	return hit
}

func (f *fullDisk) runStepOrFailWithENOSPC(name string, do func() error) error {
	if f.shouldFail() {
		return fmt.Errorf("%s: %w", name, unix.ENOSPC)
	}
	return do()
}

func (f *fullDisk) shouldFail() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.left == 0 {
		return false
	}
	f.left--
	f.hit = f.left == 0
	return f.hit
}
