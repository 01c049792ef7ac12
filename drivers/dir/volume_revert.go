package dir

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/internal/cow"
	"github.com/cairn-storage/cairn/drivers/pooldir"
)

// intent makes an in-place change of a volume atomic. While it is pending, the live data is
// undefined, and must be made equal to a snapshot before anything uses it. For a revert that
// completes the change. For a receive it undoes the change.
type intent struct {
	Snapshot cairn.SnapshotID `json:"snapshot"`
	Size     int64            `json:"size"` // the size that the volume must have
	// Unless is the snapshot that is being received. Its commit ends the intent in the same step.
	Unless cairn.SnapshotID `json:"unless,omitempty"`
}

func (o *op) intentFile() string { return filepath.Join(o.replicaDir(o.id), "intent") }

// readIntent returns the replica's intent, or nil, and whether that is pending.
func (o *op) readIntent(m marker) (in *intent, isPending bool, err error) {
	if !m.Volume || !m.Shared {
		return nil, false, nil
	}
	if in, err = readOptionalJSON[intent](o.intentFile()); in == nil || in.Unless == "" {
		return in, in != nil, err
	}
	if err = o.checkSnapshotExists(o.id, in.Unless); errors.Is(err, cairn.ErrNotFound) {
		return in, true, nil
	}
	return in, false, err
}

func (o *op) writeIntent(in intent) error {
	o.unsyncedIntents.Store(o.id, true)
	return replaceMarkerFile(o, "intent", o.intentFile(), in)
}

// removeIntent must succeed before a client writes. An intent that returned after a power failure
// would erase the client's data.
func (o *op) removeIntent() error {
	o.unsyncedIntents.Store(o.id, true)
	return o.runModifyingStep("remove intent", func() error {
		if err := os.Remove(o.intentFile()); err != nil {
			return err
		}
		return pooldir.Sync(o.replicaDir(o.id))
	})
}

// finishIntent carries out a pending intent, and removes any intent. Each call that uses or changes
// the live data must start with it.
func (o *op) finishIntent(m marker) error {
	if !m.Volume || !m.Shared {
		return nil
	}
	// An earlier call may have written or removed the intent, or committed its snapshot, and then
	// failed to sync that.
	if _, ok := o.unsyncedIntents.Load(o.id); ok {
		home := o.replicaDir(o.id)
		if err := pooldir.Sync(home, filepath.Join(home, "snapshots")); err != nil {
			return err
		}
		o.unsyncedIntents.Delete(o.id)
	}
	in, isPending, err := o.readIntent(m)
	if err != nil || in == nil {
		return err
	}
	if isPending {
		if err = o.checkNotTruncated(m, in.Snapshot); err == nil {
			err = o.withRevertPlan(in.Snapshot, func(plan *cow.Revert) error { return plan.Apply(o.ctx, in.Size) })
		}
	}
	if err != nil {
		return fmt.Errorf("finish an interrupted change, by restoring snapshot %s: %w", in.Snapshot, err)
	}
	return o.removeIntent()
}

// finishIntentOn finishes an intent that depends on a snapshot, before that is deleted.
func (o *op) finishIntentOn(m marker, snap cairn.SnapshotID) error {
	in, _, err := o.readIntent(m)
	if err != nil || in == nil || in.Snapshot != snap && in.Unless != snap {
		return err
	}
	return o.finishIntent(m)
}

// withRevertPlan calls use with the plan for making the live volume equal to a snapshot.
func (o *op) withRevertPlan(snap cairn.SnapshotID, use func(*cow.Revert) error) error {
	v, err := o.volume()
	if err != nil {
		return err
	}
	target, err := o.openSnapshot(snap)
	if err != nil {
		return err
	}
	defer target.Close()
	plan, err := v.PlanRevert(o.ctx, target)
	if err != nil {
		return err
	}
	return use(plan)
}

// revertInPlace overwrites the blocks of a volume that differ from a snapshot. All space is
// allocated before the intent commits the revert, so a full disk leaves the data unchanged.
func (o *op) revertInPlace(f *replicaState, snap cairn.SnapshotID) error {
	if o.reflink { // Reflinks cannot reserve the space for their metadata.
		if err := o.budget.Check(pooldir.Cost{}); err != nil {
			return err
		}
	}
	err := o.withRevertPlan(snap, func(plan *cow.Revert) (err error) {
		if plan.Space == 0 { // Such a revert must work on a pool that has used up its headroom.
			err = plan.Reserve(o.ctx)
		} else {
			err = o.runCopyWithinSpaceBudget(pooldir.Cost{Bytes: plan.Space}, func(o *op) error { return plan.Reserve(o.ctx) })
		}
		if err != nil {
			return err
		}
		f.Size = max(f.Size, plan.TargetSize()) // A received full copy can be larger.
		if err := o.writeIntent(intent{Snapshot: snap, Size: f.Size}); err != nil {
			return err
		}
		return plan.Apply(o.ctx, f.Size)
	})
	if err != nil {
		return err
	}
	if err := o.removeIntent(); err != nil {
		return err
	}
	// Remove the copy of a revert that was interrupted before the volume had layers.
	if err := o.removeTree(o.revertDir()); err != nil {
		return err
	}
	f.Reverted = snap
	return o.writeMarker(o.replicaDir(o.id), f.marker)
}

// inPlaceRevertSize returns the space that revertInPlace needs.
func (o *op) inPlaceRevertSize(snap cairn.SnapshotID) (size int64, err error) {
	err = o.withRevertPlan(snap, func(plan *cow.Revert) error {
		size = plan.Space
		return nil
	})
	return size, err
}
