package dir

import (
	"errors"
	"io/fs"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/image"
	"github.com/cairn-storage/cairn/drivers/pooldir"
	"github.com/cairn-storage/cairn/drivers/tree"
)

const (
	// Writes are paused once at most maxPausedChanges entries are left to apply, or after
	// maxEarlyPasses passes if clients keep changing more than that.
	maxPausedChanges = 32
	maxEarlyPasses   = 4
)

// takeSnapshot builds a snapshot in its work directory, and commits it.
func (o *op) takeSnapshot(f *replicaState, spec drivers.CaptureSpec) error {
	if err := o.finishIntent(f.marker); err != nil {
		return err
	}
	switch {
	case o.mayLayer(f.Volume, spec.Exclusive):
		return o.takeLayeredSnapshot(f, spec.Snapshot, f.Size, spec.Pause)
	case f.Volume || !spec.Exclusive || o.directWrites:
		return o.takeFullCopy(f, spec)
	}
	return o.takeIncrementalSnapshot(f, spec)
}

// takeFullCopy copies all data while writes are paused. It assumes nothing about who writes.
func (o *op) takeFullCopy(f *replicaState, spec drivers.CaptureSpec) error {
	work := o.snapshotWorkDir(o.id, spec.Snapshot)
	if err := errors.Join(o.updateSpares(""), o.removeTree(work), o.setLinked(f, f.Linked && o.mayLink(f.marker))); err != nil {
		return err
	}
	var x index
	err := whilePaused(spec, func() (err error) {
		if x, err = o.buildFileVersionIndex(spec.Snapshot, o.dataDir()); err != nil {
			return err
		}
		return o.copyTreeWithinSpaceBudget(o.dataDir(), work, 0)
	})
	if err != nil {
		return err
	}
	o.indexes.putIndex(o.id, x)
	o.journals.remove(o.id)
	if !f.Volume || !spec.Exclusive {
		return o.commitSnapshot(f, spec.Snapshot)
	}
	// The hosts of a mirrored volume are still waiting, so leave the other files of the pool alone.
	if err := o.runModifyingStep("sync volume", func() error { return pooldir.Sync(image.Path(o.dataDir()), image.Path(work), work) }); err != nil {
		return err
	}
	return o.placeSnapshot(f, spec.Snapshot)
}

// whilePaused calls capture while writes are paused.
func whilePaused(spec drivers.CaptureSpec, capture func() error) error {
	resume, err := spec.Pause()
	if err != nil {
		return err
	}
	return errors.Join(capture(), resume())
}

// commitSnapshot makes the complete snapshot in the work directory durable, and then ready.
func (o *op) commitSnapshot(f *replicaState, snap cairn.SnapshotID) error {
	if err := o.syncFileSystem(); err != nil {
		return err
	}
	return o.placeSnapshot(f, snap)
}

// placeSnapshot makes the durable snapshot in the work directory ready.
func (o *op) placeSnapshot(f *replicaState, snap cairn.SnapshotID) error {
	if err := o.recordNewestSnapshot(f, snap); err != nil {
		return err
	}
	return o.rename("COMMIT place snapshot", o.snapshotWorkDir(o.id, snap), o.snapshotDir(o.id, snap))
}

// takeIncrementalSnapshot starts with the files of the newest snapshot of a share, and applies the
// changes since then. It does most of that while clients write, and pauses them only to apply what
// they changed meanwhile.
func (o *op) takeIncrementalSnapshot(f *replicaState, spec drivers.CaptureSpec) error {
	c := &capture{op: o, f: f, journal: o.journals.of(o.id), work: o.snapshotWorkDir(o.id, spec.Snapshot), changed: &tree.Scope{}}
	if err := c.begin(); err != nil {
		return err
	}
	if err := c.applyEarly(); err != nil {
		return err
	}
	err := whilePaused(spec, func() error {
		if err := c.takeChanges(); err != nil {
			return err
		}
		return c.apply()
	})
	if err == nil {
		err = c.checkOverwritten(spec.Snapshot)
	}
	if err != nil {
		return err
	}
	c.finish(spec.Snapshot)
	return o.commitSnapshot(f, spec.Snapshot)
}

// capture is the state of one takeIncrementalSnapshot call.
type capture struct {
	*op
	f       *replicaState
	journal *journal
	work    string
	parent  cairn.SnapshotID // the snapshot that work started from, or ""
	todo    *tree.Scope      // where work may differ from the live data
	changed *tree.Scope      // where work differs from parent
}

// begin creates the work directory from the newest snapshot.
func (c *capture) begin() (err error) {
	if c.parent, err = c.newestSnapshot(c.f.marker); err != nil {
		return err
	}
	c.journal.mu.Lock()
	err = c.pollLocked(c.journal, c.f.marker)
	c.todo, c.journal.untaken = c.journal.sinceLocked(c.parent), &tree.Scope{}
	c.journal.mu.Unlock()
	if err != nil && !isConcurrentChange(err) {
		return err
	}
	if err := c.checkOverwritten(); err != nil {
		return err
	}
	if err := c.setLinked(c.f, c.mayLink(c.f.marker)); err != nil {
		return err
	}
	if c.f.distrusts(c.parent) {
		c.parent, c.todo = "", nil
	}
	if c.parent == "" && !c.f.Linked && !c.reflink {
		cost, err := pooldir.CostOf(c.ctx, c.dataDir())
		if err = errors.Join(err, c.budget.Check(cost)); err != nil && !isConcurrentChange(err) {
			return err
		}
	}
	return c.linkTree(c.parent, c.work)
}

// applyEarly applies changes while clients write, until few are left.
func (c *capture) applyEarly() error {
	for range maxEarlyPasses {
		err := c.apply()
		if err == nil || isConcurrentChange(err) {
			err = c.takeChanges()
		}
		if err != nil && !isConcurrentChange(err) {
			return err
		}
		if !c.todo.HasMoreThan(maxPausedChanges) || c.journal.watchError() != nil {
			break
		}
	}
	return nil
}

// isConcurrentChange reports whether a walk failed because clients moved or replaced an entry.
func isConcurrentChange(err error) bool {
	return errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR) || errors.Is(err, unix.ELOOP)
}

// takeChanges adds what clients have changed since the previous call to c.todo.
func (c *capture) takeChanges() error {
	c.journal.mu.Lock()
	defer c.journal.mu.Unlock()
	err := c.pollLocked(c.journal, c.f.marker)
	c.todo, c.journal.untaken = c.todo.Merge(c.journal.untaken), &tree.Scope{}
	return err
}

// apply updates the work directory within c.todo.
func (c *capture) apply() error {
	// A pass over the whole tree may have changed hard links, so streams must compare it too.
	if c.todo == nil {
		c.changed = nil
	}
	err := c.mirrorTree(c.dataDir(), c.work, tree.Mirror{Scope: c.todo, Link: c.f.Linked, Changed: c.changed})
	if err != nil {
		c.todo = c.todo.Merge(c.changed) // Directories that were just created may be incomplete.
		return err
	}
	c.todo = &tree.Scope{}
	return nil
}

// finish records the snapshot in the journal. If the commit then fails, the journal merely knows a
// snapshot that does not exist.
func (c *capture) finish(snap cairn.SnapshotID) {
	j := c.journal
	j.mu.Lock()
	// Each stream lists the sockets and devices that it omits, so it must walk the whole tree.
	if j.live.MayHaveSpecialFiles() {
		c.changed = nil
	}
	j.mu.Unlock()
	j.add(historyEntry{snap: snap, parent: c.parent, changes: c.changed})
	j.mu.Lock()
	defer j.mu.Unlock()
	j.resetLocked(snap, j.untaken)
	j.untaken = nil
}

func (o *op) dataDir() string { return filepath.Join(o.replicaDir(o.id), "data") }
