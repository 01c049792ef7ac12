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

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/archive"
	"github.com/cairn-storage/cairn/drivers/pooldir"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// Receive builds a snapshot in a work directory, from the base's files and the stream, and then
// renames it into place. Received snapshots share unchanged files through hard links, which is safe
// because snapshots are never written to. A newly created replica has the snapshot's data. The data
// of an existing replica is unchanged until Revert makes it equal to the snapshot, except that a
// volume with layered snapshots is updated in place.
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
		if o.mayReceiveInPlace(spec.Format == cairn.FormatBlock, spec.Exclusive) {
			return o.receiveFullVolume(spec, r)
		}
		return o.receiveFull(spec, r)
	})
}

// receiveFull creates the replica from a full stream.
func (o *op) receiveFull(spec drivers.ReceiveSpec, r io.Reader) error {
	want := newMarker(spec.CreateSpec, stateReady)
	want.Order = []cairn.SnapshotID{spec.Snapshot}
	_, err := o.ensureReplica(spec.CreateSpec, &want, func(data string) error {
		home := filepath.Dir(data)
		snapshot := filepath.Join(home, "snapshots", string(spec.Snapshot))
		want.Linked = spec.Exclusive && o.mayLink(want)
		want.Shared = want.Linked
		// A copy in the data directory needs the stream's space a second time.
		if !o.reflink && !want.Linked {
			if err := o.budget.Check(pooldir.Cost{Bytes: 2 * o.streamSpaceNeeded(spec).Bytes}); err != nil {
				return err
			}
		}
		if err := o.mkdir("make directory", snapshot); err != nil {
			return err
		}
		if _, err := o.unpackStream(&want, spec, snapshot, r); err != nil {
			return err
		}
		if err := o.recordSnapshotSize(&want, spec.Snapshot, snapshot); err != nil {
			return err
		}
		if want.Linked || want.Volume || want.LeftOut+want.Unmade != "" {
			if err := o.writeMarker(home, want); err != nil {
				return err
			}
		}
		if !want.Linked {
			return o.copyDurably(snapshot, data, want.Project)
		}
		if err := o.mkdir("make data", data); err != nil {
			return err
		}
		if err := o.mirrorTree(snapshot, data, tree.Mirror{Link: true}); err != nil {
			return err
		}
		return o.syncFileSystem()
	})
	return err
}

func (o *op) receiveIncremental(f *replicaState, spec drivers.ReceiveSpec, r io.Reader) error {
	if err := o.acceptEpoch(f, spec.Epoch); err != nil {
		return err
	}
	if err := o.finishIntent(f.marker); err != nil {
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
	if err := o.checkNotTruncated(f.marker, spec.Base); err != nil {
		return fmt.Errorf("base: %v: %w", err, cairn.ErrPrecondition)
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
	if !f.Volume {
		if err := o.removeContents(filepath.Join(o.replicaDir(o.id), "staging")); err != nil {
			return err
		}
	}
	work := o.snapshotWorkDir(o.id, spec.Snapshot)
	receive := o.receiveSnapshot
	if o.mayReceiveInPlace(f.Volume, spec.Exclusive) {
		receive = o.receiveInPlace
	}
	if err := receive(f, spec, r); err != nil {
		return o.cleanUpAfterError(err, func() error { return o.removeTree(work) })
	}
	return nil
}

// receiveSnapshot applies an incremental stream to hard links of the base's files.
func (o *op) receiveSnapshot(f *replicaState, spec drivers.ReceiveSpec, r io.Reader) error {
	if err := o.setLinked(f, (f.Linked || spec.Exclusive) && o.mayLink(f.marker)); err != nil {
		return err
	}
	work := o.snapshotWorkDir(o.id, spec.Snapshot)
	if err := o.startFromBase(f.marker, spec.Base, work); err != nil {
		return err
	}
	changes, err := o.unpackStream(&f.marker, spec, work, r)
	if err != nil {
		return err
	}
	o.journals.of(o.id).add(historyEntry{snap: spec.Snapshot, parent: spec.Base, changes: changes})
	return o.commitSnapshot(f, spec.Snapshot)
}

// startFromBase creates dir with the files of the base, for a stream to be applied to.
func (o *op) startFromBase(m marker, base cairn.SnapshotID, dir string) error {
	if isLayered, err := o.isLayered(m, base); err != nil {
		return err
	} else if !isLayered {
		return o.linkTree(base, dir)
	}
	if err := o.removeTree(dir); err != nil {
		return err
	}
	return o.copyLayeredSnapshot(base, dir, cairn.MaxSize)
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

// unpackStream applies a stream to a directory that holds its base, within the space budget. It
// does not sync. It records in m the files that could not be transferred, and returns where the
// result may differ from the base.
func (o *op) unpackStream(m *marker, spec drivers.ReceiveSpec, to string, r io.Reader) (changes *tree.Scope, err error) {
	err = o.runCopyWithinSpaceBudget(o.streamSpaceNeeded(spec), func(o *op) error {
		stream, err := archive.Open(o.budget.Limit(r), archive.Label{Tree: string(spec.Snapshot), Base: string(spec.Base)})
		if err != nil {
			return err
		}
		top, err := o.openTree(to)
		if err != nil {
			return err
		}
		defer top.Release()
		if spec.Base != "" {
			if stream.Base, err = o.openTree(o.snapshotDir(o.id, spec.Base)); err != nil {
				return err
			}
			defer stream.Base.Release()
		}
		missing, err := stream.Apply(o.ctx, top, o.runModifyingStep)
		if err != nil {
			return err
		}
		m.LeftOut, m.Unmade, changes = missing.LeftOut, missing.Unmade, stream.Applied()
		return nil
	})
	return changes, err
}

// RecordActive implements drivers.RoleRecorder.
func (p *Pool) RecordActive(ctx context.Context, id cairn.ReplicaID, epoch uint64) error {
	return runWithReplicaLockNoResult(ctx, p, id, "record the active role", func(o *op) error {
		f, err := o.findReadyReplica(epoch)
		if err != nil {
			return err
		}
		f.ActiveEpoch = epoch
		return o.writeMarker(o.replicaDir(id), f.marker)
	})
}
