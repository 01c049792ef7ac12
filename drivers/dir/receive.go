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

// Receive builds a snapshot in a work directory, from the base's files and the stream, and then
// renames it into place. Received snapshots share unchanged files through hard links, which is safe
// because snapshots are never written to. A newly created replica has the snapshot's data. The data
// of an existing replica is unchanged until Revert makes it equal to the snapshot.
func (p *Pool) Receive(ctx context.Context, spec drivers.ReceiveSpec, r io.Reader) error {
	return runWithReplicaLockNoResult(ctx, p, spec.ID, "receive", func(o *op) error {
		for _, snap := range []cairn.SnapshotID{spec.Snapshot, spec.Base} {
			if snap != "" || snap == spec.Snapshot {
				if err := cairn.CheckName("snapshot", string(snap)); err != nil {
					return err
				}
			}
		}
		f, err := o.findReplica()
		if err == nil && f.isReady() {
			return o.receiveIncremental(&f, spec, r)
		}
		if err != nil && !errors.Is(err, cairn.ErrNotFound) {
			return err
		}
		if spec.Base != "" {
			return fmt.Errorf("base %s: the replica does not exist: %w", spec.Base, cairn.ErrPrecondition)
		}
		want := newMarker(spec.CreateSpec, stateReady)
		want.Order = []cairn.SnapshotID{spec.Snapshot}
		_, err = o.ensureReplica(spec.CreateSpec, &want, func(data string) error {
			snapshot := filepath.Join(filepath.Dir(data), "snapshots", string(spec.Snapshot))
			// Without reflinks the stream needs space twice: for the snapshot, and for its copy in
			// the data directory.
			if !o.reflink {
				if err := o.budget.Check(pooldir.Cost{Bytes: 2 * o.streamSpaceNeeded(spec).Bytes}); err != nil {
					return err
				}
			}
			if err := o.unpackStream(&want, spec, "", snapshot, r); err != nil {
				return err
			}
			if want.LeftOut+want.Unmade != "" {
				if err := o.writeMarker(filepath.Dir(data), want); err != nil {
					return err
				}
			}
			return o.copyDurably(snapshot, data, want.Project)
		})
		return err
	})
}

func (o *op) receiveIncremental(f *replicaState, spec drivers.ReceiveSpec, r io.Reader) error {
	if err := o.acceptEpoch(f, spec.Epoch); err != nil {
		return err
	}
	switch err := o.checkSnapshotExists(o.id, spec.Snapshot); {
	case err == nil:
		return nil
	case !errors.Is(err, cairn.ErrNotFound):
		return err
	case spec.Base == "":
		return fmt.Errorf("full stream for an existing replica: %w", cairn.ErrExists)
	}
	switch err := o.checkSnapshotExists(o.id, spec.Base); {
	case errors.Is(err, cairn.ErrNotFound):
		return fmt.Errorf("base %s: does not exist on this pool: %w", spec.Base, cairn.ErrPrecondition)
	case err != nil:
		return fmt.Errorf("base: %w", err)
	}
	// Remove the full copy that an interrupted revert left. A standby has one if its promotion
	// failed during the revert and another replica became active.
	if _, err := os.Lstat(o.revertDir()); !errors.Is(err, fs.ErrNotExist) {
		if err := o.cleanUpRevert(*f); err != nil {
			return err
		}
	}
	// Remove unfinished uploads, which a disk failure may have left while the replica was active.
	// No exporter serves a standby, so nothing else would remove them.
	if err := o.removeContents(filepath.Join(o.replicaDir(o.id), "staging")); err != nil {
		return err
	}
	work := o.snapshotWorkDir(o.id, spec.Snapshot)
	err := o.removeTree(work)
	if err == nil {
		err = o.unpackStream(&f.marker, spec, o.snapshotDir(o.id, spec.Base), work, r)
	}
	if err == nil {
		err = o.recordNewestSnapshot(f, spec.Snapshot)
	}
	if err == nil {
		err = o.rename("COMMIT place snapshot", work, o.snapshotDir(o.id, spec.Snapshot))
	}
	if err != nil {
		return o.cleanUpAfterError(err, func() error { return o.removeTree(work) })
	}
	return nil
}

// Partial always returns an empty token, because this driver restarts an interrupted stream from
// the beginning.
func (p *Pool) Partial(context.Context, cairn.ReplicaID) (string, cairn.SnapshotID, error) {
	return "", "", nil
}

// Abandon only records the epoch, as every modifying call does. The next Receive removes any
// partial data.
func (p *Pool) Abandon(ctx context.Context, id cairn.ReplicaID, epoch uint64) error {
	return runWithReplicaLockNoResult(ctx, p, id, "abandon", func(o *op) error {
		f, err := o.findReplica()
		if errors.Is(err, cairn.ErrNotFound) {
			return nil
		}
		if err != nil {
			return err
		}
		return o.acceptEpoch(&f, epoch)
	})
}

// streamSpaceNeeded returns the disk space that a stream needs according to its sender, or zero if
// that estimate is unreliable. Estimates from other drivers are unreliable. So are those of
// incremental streams on a file system with reflinks, because they count each changed file in full.
func (o *op) streamSpaceNeeded(spec drivers.ReceiveSpec) pooldir.Cost {
	if spec.Exchange || o.reflink && spec.Base != "" {
		return pooldir.Cost{}
	}
	return pooldir.Cost{Bytes: min(max(spec.Estimate, 0), math.MaxInt64/4)}
}

// unpackStream durably builds a directory tree from the base snapshot and a stream, within the
// space budget. It records in m the files that could not be transferred.
func (o *op) unpackStream(m *marker, spec drivers.ReceiveSpec, base, to string, r io.Reader) error {
	err := o.runCopyWithinSpaceBudget(o.streamSpaceNeeded(spec), func(o *op) error { return o.applyStream(m, spec, base, to, o.budget.Limit(r)) })
	if err != nil {
		return err
	}
	return o.syncFileSystem()
}

func (o *op) applyStream(m *marker, spec drivers.ReceiveSpec, base, to string, r io.Reader) error {
	stream, err := archive.Open(r, archive.Label{Tree: string(spec.Snapshot), Base: string(spec.Base)})
	if err != nil {
		return err
	}
	if err := o.createDirLinkedToBase(base, to); err != nil {
		return err
	}
	top, err := o.openTree(to)
	if err != nil {
		return err
	}
	defer top.Release()
	missing, err := stream.Apply(o.ctx, top, o.runModifyingStep)
	if err != nil {
		return err
	}
	m.LeftOut, m.Unmade = missing.LeftOut, missing.Unmade
	return nil
}

// createDirLinkedToBase creates the directory that a stream is applied to, with hard links to the
// files of the base.
func (o *op) createDirLinkedToBase(base, to string) error {
	if err := o.runModifyingStep("make directory", func() error { return mkdirInQuotaProject(to, 0o700, 0) }); err != nil || base == "" {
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
	l := &hardLinker{op: o, cursor: tree.NewCursor(top)}
	defer l.cursor.Close()
	return tree.Walk(o.ctx, from, l)
}

// hardLinker is a tree.Visitor that replicates a tree with hard links to its files.
type hardLinker struct {
	*op
	cursor  *tree.Cursor
	entered bool
}

// Visit implements tree.Visitor.
func (l *hardLinker) Visit(n *tree.Node) (into bool, err error) {
	if tree.IsDir(&n.Stat) {
		return true, nil
	}
	return false, l.runModifyingStep("link file", func() error {
		if err := unix.Linkat(n.Dir.FD(), n.Name, l.cursor.Dir().FD(), n.Name, 0); err != nil {
			return fmt.Errorf("link %s: %w", tree.Short(n.Path()), err)
		}
		return nil
	})
}

// Enter implements tree.Visitor.
func (l *hardLinker) Enter(name string, _ *tree.Dir, _ []string) error {
	if !l.entered { // The top directory already exists.
		l.entered = true
		return nil
	}
	if err := l.runModifyingStep("link directory", func() error { return l.cursor.Dir().Mkdir(name) }); err != nil {
		return err
	}
	return l.cursor.Down(name)
}

// Leave implements tree.Visitor.
func (l *hardLinker) Leave(*tree.Node) error { return l.cursor.Up() }
