package dir

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/archive"
	"github.com/cairn-storage/cairn/drivers/pooldir"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// Receive builds a snapshot aside, out of the base's files and what the stream brings, and places it last. The files that two
// received snapshots have in common are the same on disk: nobody writes to a snapshot. A replica that comes into being has the
// snapshot's data; that of one which is there stays as it is, and Revert makes it equal to the snapshot.
func (p *Pool) Receive(ctx context.Context, spec drivers.ReceiveSpec, r io.Reader) error {
	return change(ctx, p, spec.ID, "receive", func(o *op) error {
		for _, snap := range []cairn.SnapshotID{spec.Snapshot, spec.Base} {
			if snap != "" || snap == spec.Snapshot {
				if err := cairn.CheckName("snapshot", string(snap)); err != nil {
					return err
				}
			}
		}
		f, err := o.look()
		if err == nil && f.ready() {
			return o.receiveInto(&f, spec, r)
		}
		if err != nil && !errors.Is(err, cairn.ErrNotFound) {
			return err
		}
		if spec.Base != "" {
			return fmt.Errorf("base %s: the replica is not there: %w", spec.Base, cairn.ErrPrecondition)
		}
		want := marked(spec.CreateSpec, stateReady)
		want.Order = []cairn.SnapshotID{spec.Snapshot}
		_, err = o.make(spec.CreateSpec, &want, func(data string) error {
			snapshot := filepath.Join(filepath.Dir(data), "snapshots", string(spec.Snapshot))
			if !o.reflink { // the snapshot, and its copy as the data
				if err := o.budget.Check(pooldir.Cost{Bytes: 2 * o.streamCost(spec).Bytes}); err != nil {
					return err
				}
			}
			if err := o.unpack(&want, spec, "", snapshot, r); err != nil {
				return err
			}
			if want.LeftOut+want.Unmade != "" {
				if err := o.writeMark(filepath.Dir(data), want); err != nil {
					return err
				}
			}
			return o.copyAside(snapshot, data, want.Project)
		})
		return err
	})
}

func (o *op) receiveInto(f *found, spec drivers.ReceiveSpec, r io.Reader) error {
	if err := o.admit(f, spec.Epoch); err != nil {
		return err
	}
	switch err := o.checkSnapshot(o.id, spec.Snapshot); {
	case err == nil:
		return nil
	case !errors.Is(err, cairn.ErrNotFound):
		return err
	case spec.Base == "":
		return fmt.Errorf("a stream of everything, for a replica that is there: %w", cairn.ErrExists)
	}
	switch err := o.checkSnapshot(o.id, spec.Base); {
	case errors.Is(err, cairn.ErrNotFound):
		return fmt.Errorf("base %s: is not here: %w", spec.Base, cairn.ErrPrecondition)
	case err != nil:
		return fmt.Errorf("base: %w", err)
	}
	// A replica that was to become active has a whole copy beside its data if its revert was cut off and another one took over.
	if _, err := os.Lstat(o.aside()); !errors.Is(err, fs.ErrNotExist) {
		if err := o.endRevert(*f); err != nil {
			return err
		}
	}
	// When it was served, a disk that failed may have kept what was left of uploads, and its exporter is gone.
	if err := o.removeBelow(filepath.Join(o.home(o.id), "staging")); err != nil {
		return err
	}
	work := o.snapshotWork(o.id, spec.Snapshot)
	err := o.removeTree(work)
	if err == nil {
		err = o.unpack(&f.mark, spec, o.snapshot(o.id, spec.Base), work, r)
	}
	if err == nil {
		err = o.append(f, spec.Snapshot)
	}
	if err == nil {
		err = o.rename("COMMIT place snapshot", work, o.snapshot(o.id, spec.Snapshot))
	}
	if err != nil {
		return o.undo(err, func() error { return o.removeTree(work) })
	}
	return nil
}

// Partial is always empty: a stream that broke off begins anew.
func (p *Pool) Partial(context.Context, cairn.ReplicaID) (string, cairn.SnapshotID, error) {
	return "", "", nil
}

// Abandon has nothing to throw away that the next Receive would not. It keeps the epoch, as every change does.
func (p *Pool) Abandon(ctx context.Context, id cairn.ReplicaID, epoch uint64) error {
	return change(ctx, p, id, "abandon", func(o *op) error {
		f, err := o.look()
		if errors.Is(err, cairn.ErrNotFound) {
			return nil
		}
		if err != nil {
			return err
		}
		return o.admit(&f, epoch)
	})
}

// streamCost is what a stream is known to need. A dir sender counts each changed file in full, which is
// too much where the file shares blocks with the base. Other drivers count in other ways.
func (o *op) streamCost(spec drivers.ReceiveSpec) pooldir.Cost {
	if spec.Exchange || o.reflink && spec.Base != "" {
		return pooldir.Cost{}
	}
	return pooldir.Cost{Bytes: min(max(spec.Estimate, 0), math.MaxInt64/4)}
}

// unpack makes the tree to of the base and a stream, durably and within the budget. The mark gets to know what it lacks.
func (o *op) unpack(m *mark, spec drivers.ReceiveSpec, base, to string, r io.Reader) error {
	err := o.budgeted(o.streamCost(spec), func(o *op) error { return o.applyStream(m, spec, base, to, o.budget.Limit(r)) })
	if err != nil {
		return err
	}
	return o.syncAll()
}

func (o *op) applyStream(m *mark, spec drivers.ReceiveSpec, base, to string, r io.Reader) error {
	stream, err := archive.Open(r, archive.Label{Tree: string(spec.Snapshot), Base: string(spec.Base)})
	if err != nil {
		return err
	}
	if err := o.begin(base, to); err != nil {
		return err
	}
	top, err := o.openTree(to)
	if err != nil {
		return err
	}
	defer top.Release()
	missing, err := stream.Apply(o.ctx, top, o.do)
	if err != nil {
		return err
	}
	m.LeftOut, m.Unmade = missing.LeftOut, missing.Unmade
	return nil
}

// begin makes the tree that a stream changes: a directory with the files of the base.
func (o *op) begin(base, to string) error {
	if err := o.do("make directory", func() error { return makeDir(to, 0o700, 0) }); err != nil || base == "" {
		return err
	}
	from, err := o.openTree(base)
	if err != nil {
		return err
	}
	defer from.Release()
	top, err := o.openTree(to)
	if err != nil {
		return err
	}
	defer top.Release()
	l := &linking{op: o, at: tree.NewCursor(top)}
	defer l.at.Close()
	return tree.Walk(o.ctx, from, l)
}

// linking makes a tree whose files are those of another one.
type linking struct {
	*op
	at      *tree.Cursor
	entered bool
}

// Visit implements tree.Visitor.
func (l *linking) Visit(n *tree.Node) (into bool, err error) {
	if tree.IsDir(&n.Stat) {
		return true, nil
	}
	return false, l.do("link file", func() error {
		if err := unix.Linkat(n.Dir.FD(), n.Name, l.at.Dir().FD(), n.Name, 0); err != nil {
			return fmt.Errorf("link %s: %w", tree.Short(n.Path()), err)
		}
		return nil
	})
}

// Enter implements tree.Visitor.
func (l *linking) Enter(name string, _ *tree.Dir, _ []string) error {
	if !l.entered { // the top is there
		l.entered = true
		return nil
	}
	if err := l.do("link directory", func() error { return l.at.Dir().Mkdir(name) }); err != nil {
		return err
	}
	return l.at.Down(name)
}

// Leave implements tree.Visitor.
func (l *linking) Leave(*tree.Node) error { return l.at.Up() }
