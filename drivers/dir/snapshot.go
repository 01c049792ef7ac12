package dir

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/pooldir"
)

func (p *Pool) snapshot(id cairn.ReplicaID, snap cairn.SnapshotID) string {
	return filepath.Join(p.home(id), "snapshots", string(snap))
}

func (p *Pool) snapshotWork(id cairn.ReplicaID, snap cairn.SnapshotID) string {
	return filepath.Join(p.home(id), "work", string(snap))
}

// checkSnapshot is cairn.ErrNotFound if the replica, which is there, certainly has no ready snapshot of that ID.
func (p *Pool) checkSnapshot(id cairn.ReplicaID, snap cairn.SnapshotID) error {
	if err := cairn.CheckName("snapshot", string(snap)); err != nil {
		return err
	}
	_, err := os.Lstat(p.snapshot(id, snap))
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("snapshot %s: %w", snap, cairn.ErrNotFound)
	}
	return err
}

// CreateSnapshot copies the data aside and places the copy last. The caller has stopped writers.
func (p *Pool) CreateSnapshot(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) (drivers.SnapshotObject, error) {
	return call(ctx, p, id, "create snapshot", func(o *op) (drivers.SnapshotObject, error) {
		if err := cairn.CheckName("snapshot", string(snap)); err != nil {
			return drivers.SnapshotObject{}, err
		}
		f, err := o.lookReady(epoch)
		if err != nil {
			return drivers.SnapshotObject{}, err
		}
		object := drivers.SnapshotObject{ID: snap, Ready: true, Root: f.root(o.snapshot(id, snap))}
		if err := o.checkSnapshot(id, snap); !errors.Is(err, cairn.ErrNotFound) {
			object.Order = f.orderOf(snap)
			return object, err
		}
		if err := o.cut(&f, snap); err != nil {
			return drivers.SnapshotObject{}, o.undo(err, func() error { return o.removeTree(o.snapshotWork(id, snap)) })
		}
		object.Order = f.orderOf(snap)
		return object, nil
	})
}

// append makes a snapshot that is about to be placed the newest one. Names of snapshots that are gone are dropped.
func (o *op) append(f *found, snap cairn.SnapshotID) error {
	order := []cairn.SnapshotID{}
	for _, old := range f.Order {
		switch err := o.checkSnapshot(o.id, old); {
		case err == nil:
			order = append(order, old)
		case !errors.Is(err, cairn.ErrNotFound):
			return err
		}
	}
	f.Order = append(order, snap)
	return o.writeMark(o.home(o.id), f.mark)
}

// orderOf is the place of a snapshot among the replica's, 0 if nobody has written it down.
func (m *mark) orderOf(snap cairn.SnapshotID) uint64 { return uint64(slices.Index(m.Order, snap) + 1) }

func (o *op) cut(f *found, snap cairn.SnapshotID) error {
	work, data := o.snapshotWork(o.id, snap), filepath.Join(o.home(o.id), "data")
	x, err := o.makeIndex(snap, data)
	if err != nil {
		return err
	}
	if err := o.copyAside(data, work, 0); err != nil {
		return err
	}
	if err := o.append(f, snap); err != nil {
		return err
	}
	o.indexes.keep(o.id, x)
	return o.rename("COMMIT place snapshot", work, o.snapshot(o.id, snap))
}

// copyAside makes a durable copy of a project in a place that holds nothing but remains. A full copy
// starts only if it fits into the budget.
func (o *op) copyAside(src, dst string, p project) error {
	if err := o.removeTree(dst); err != nil {
		return err
	}
	if err := o.copyBudgeted(src, dst, p); err != nil {
		return err
	}
	return o.syncAll()
}

func (o *op) copyBudgeted(src, dst string, p project) error {
	if o.reflink {
		return o.copyTree(src, dst, p)
	}
	cost, err := pooldir.CostOf(o.ctx, src)
	if err != nil {
		return err
	}
	return o.budgeted(cost, func(o *op) error { return o.copyTree(src, dst, p) })
}

// DeleteSnapshot takes the snapshot out of sight in one step, then removes it. Copies made from it do not depend on it;
// cairn.ErrInUse only while one is being made.
func (p *Pool) DeleteSnapshot(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) error {
	return change(ctx, p, id, "delete snapshot", func(o *op) error {
		if err := cairn.CheckName("snapshot", string(snap)); err != nil {
			return err
		}
		f, err := o.look()
		if errors.Is(err, cairn.ErrNotFound) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := o.admit(&f, epoch); err != nil {
			return err
		}
		if !f.placed { // being removed, and its snapshots with it
			return nil
		}
		return o.removeSnapshot(snap)
	})
}

func (o *op) removeSnapshot(snap cairn.SnapshotID) error {
	release, err := o.claims.Remove(o.snapshot(o.id, snap))
	if err != nil {
		return err
	}
	defer release()
	work := o.snapshotWork(o.id, snap)
	if err := o.removeTree(work); err != nil {
		return err
	}
	switch err := o.checkSnapshot(o.id, snap); {
	case errors.Is(err, cairn.ErrNotFound):
	case err != nil:
		return err
	default:
		if err := o.takeAway("COMMIT take snapshot away", o.snapshot(o.id, snap), work); err != nil {
			return err
		}
		if err := o.removeTree(work); err != nil {
			return err
		}
	}
	return o.do("sync removal", func() error { return pooldir.Sync(filepath.Dir(work)) })
}

// Revert exchanges the data with a copy of the snapshot. Every call that succeeds has done so anew: it never concludes
// from an earlier revert to the same snapshot that there is nothing to do, since clients may have written in between.
// What an interrupted one left is removed first.
func (p *Pool) Revert(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) error {
	return change(ctx, p, id, "revert", func(o *op) error {
		f, err := o.lookReady(epoch)
		if err != nil {
			return err
		}
		if err := o.checkSnapshot(id, snap); err != nil {
			return err
		}
		// Both sides belong to the project until the old data is removed.
		err = o.limit(f.Project, unlimited)
		if err == nil {
			err = o.revert(&f, snap)
		}
		if err == nil {
			err = o.endRevert(f)
		}
		if err != nil {
			return o.undo(err, func() error { return o.endRevert(f) })
		}
		return nil
	})
}

// aside is where the copy of a revert is made, and where the old data is then.
func (o *op) aside() string { return filepath.Join(o.home(o.id), "revert") }

func (o *op) revert(f *found, snap cairn.SnapshotID) error {
	home, aside := o.home(o.id), o.aside()
	if err := o.copyAside(o.snapshot(o.id, snap), aside, f.Project); err != nil {
		return err
	}
	if err := o.fill(f.mark, aside); err != nil {
		return err
	}
	err := o.do("COMMIT exchange data", func() error { return pooldir.Exchange(aside, filepath.Join(home, "data")) })
	if err != nil {
		return err
	}
	f.Reverted = snap
	return o.writeMark(home, f.mark)
}

// endRevert removes what a revert has left. The tree goes last: while it is there, this is to be done.
func (o *op) endRevert(f found) error {
	if err := o.limit(f.Project, f.Size); err != nil {
		return err
	}
	if err := o.removeTree(o.aside()); err != nil {
		return err
	}
	return o.do("sync removal", func() error { return pooldir.Sync(o.home(o.id)) })
}

// Clone makes a replica whose data is a copy of a snapshot. The copy does not depend on the snapshot.
func (p *Pool) Clone(ctx context.Context, spec drivers.CreateSpec, source cairn.ReplicaID, snap cairn.SnapshotID) (drivers.Object, error) {
	return call(ctx, p, spec.ID, "clone", func(o *op) (drivers.Object, error) {
		want := marked(spec, stateReady)
		want.Source = snap
		return o.make(spec, &want, func(data string) error {
			release, err := o.claims.Read(o.snapshot(source, snap))
			if err != nil {
				return err
			}
			defer release()
			origin := &op{Pool: p, ctx: ctx, id: source}
			if err := origin.checkSource(snap, want); err != nil {
				return err
			}
			return o.copyAside(p.snapshot(source, snap), data, want.Project)
		})
	})
}

// checkSource makes sure that the snapshot to clone is there and fits.
func (o *op) checkSource(snap cairn.SnapshotID, into mark) error {
	if err := cairn.CheckName("replica", string(o.id)); err != nil {
		return err
	}
	f, err := o.look()
	if err != nil {
		return fmt.Errorf("source replica %s: %w", o.id, err)
	}
	if !f.placed {
		return fmt.Errorf("source replica %s: partly created or partly removed: %w", o.id, cairn.ErrPrecondition)
	}
	if f.Volume != into.Volume {
		return fmt.Errorf("source replica %s: a share cannot be created from a volume, nor a volume from a share: %w", o.id, cairn.ErrPrecondition)
	}
	if err := o.checkSnapshot(o.id, snap); err != nil {
		return fmt.Errorf("source replica %s: %w", o.id, err)
	}
	return o.checkFits(o.snapshot(o.id, snap), into.Size)
}
