package replica

import (
	"errors"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// Op is the kind of operation that a Step performs.
type Op string

// The operations that a replica's actor performs.
const (
	OpCreate         Op = "create"
	OpClone          Op = "clone"
	OpCopy           Op = "copy"
	OpPart           Op = "part from"
	OpAdopt          Op = "adopt"
	OpResize         Op = "resize"
	OpRevert         Op = "revert"
	OpCheckRevert    Op = "check snapshot"
	OpPrepare        Op = "prepare to take over from"
	OpSnapshot       Op = "snapshot"
	OpDeleteSnapshot Op = "delete snapshot"
	// OpAdoptSnapshot and OpReleaseSnapshot start and stop managing a snapshot created outside of
	// Cairn.
	OpAdoptSnapshot   Op = "adopt snapshot"
	OpReleaseSnapshot Op = "release snapshot"
	OpExport          Op = "export"
	OpUnexport        Op = "unexport"
	OpDelete          Op = "delete"
	OpRelease         Op = "release"
	OpSeal            Op = "seal"
	OpUnseal          Op = "unseal"
	OpSync            Op = "create a sync point"
	OpPull            Op = "pull"
	OpPrune           Op = "prune sync points"
	OpTune            Op = "tune"
)

// changesData reports whether the operation modifies the pool and so requires a linearizable view.
// Export changes do not, so that shares stay available and revocations take effect while the
// cluster has no quorum.
func (op Op) changesData() bool { return op != OpExport && op != OpUnexport }

// mayRecurAfterSuccess reports whether the operation can be planned again even though it succeeded.
// For example:
//   - A revert leaves no observable trace.
//   - An export may be repeated just to obtain its locations.
//   - New client writes call for another sync point.
//   - Pruning skips a sync point that is being sent.
func (op Op) mayRecurAfterSuccess() bool {
	return op == OpRevert || op == OpCheckRevert || op == OpPrepare || op == OpExport || op == OpSync || op == OpPull || op == OpPrune
}

// Step is one idempotent driver call.
type Step struct {
	Op Op
	// Snapshot is the snapshot that the operation acts on or copies, or "" if it acts on the
	// replica itself.
	Snapshot cairn.SnapshotID
	Object   string             // External snapshot name, for OpAdoptSnapshot and OpReleaseSnapshot.
	Export   drivers.ExportSpec // Desired export, for OpExport.
}

// String describes the step, for example "export" or "revert to snapshot 0190…".
func (s Step) String() string {
	switch {
	case s.Snapshot == "":
		return string(s.Op)
	case s.Op == OpCopy || s.Op == OpPart:
		return fmt.Sprintf("%s snapshot %s", s.Op, s.Snapshot)
	case s.Op == OpCheckRevert:
		return "check the revert to snapshot " + string(s.Snapshot)
	case s.Op == OpRevert:
		return "revert to snapshot " + string(s.Snapshot)
	case s.Op == OpExport || s.Op == OpUnexport:
		return fmt.Sprintf("%s snapshot %s", s.Op, s.Snapshot)
	}
	return fmt.Sprintf("%s %s", s.Op, s.Snapshot)
}

type stepKey struct {
	op       Op
	snapshot cairn.SnapshotID
}

func (s Step) key() stepKey { return stepKey{s.Op, s.Snapshot} }

// planSteps returns the steps that can run now to move the observed state h towards the desired
// state w. The steps are independent of each other; a step that depends on another appears in the
// plan after the next observation. The error explains why no step can reach the desired state.
// planSteps has no side effects.
//
// A requested revert is always planned, even if it may already have run. After a crash between the
// revert and its report we cannot tell whether it ran, and repeating it is safe. A repetition would
// lose data only if a client had written since the first revert. That cannot happen: the share is
// unexported before the first revert, and stays unexported until the state machine has processed
// the report and cleared Want.Revert.
func planSteps(w *Want, h *observation) ([]Step, error) {
	switch w.Replica.Want.Presence {
	case cairn.Absent:
		return planReplicaRemoval(h, OpDelete), nil
	case cairn.Released:
		return planReplicaRemoval(h, OpRelease), nil
	}
	wasPresent := w.Replica.Have.Presence == cairn.Present
	switch {
	case h.Object == nil && w.Replica.Role == cairn.RoleStandby && w.Replica.Want.Keep != (cairn.Divergence{}):
		// The standby was asked to save its data, but its disk was lost. Do not pull yet: the actor
		// must first report that there is no data left to save.
		return planUnexportAll(h), nil
	case !h.isReady() && w.Replica.Role == cairn.RoleStandby:
		// A standby that is missing or incomplete pulls from the active replica, even if it was
		// complete before. The active replica has all data and sends it again.
		return append(planUnexportAll(h), Step{Op: OpPull}), nil
	// Never recreate a lost dataset: clients would see an empty share that looks healthy. The fault
	// clears if the dataset comes back.
	case h.Object == nil && wasPresent:
		return planUnexportAll(h), fmt.Errorf("dataset is gone from the pool; it is not created again, because that would hide the loss: %w", cairn.ErrNotFound)
	case h.Object != nil && h.Object.Epoch > w.Replica.Epoch:
		return nil, fmt.Errorf("object has epoch %d, this node knows %d: %w", h.Object.Epoch, w.Replica.Epoch, cairn.ErrStale)
	case !h.isReady() && wasPresent:
		return planUnexportAll(h), fmt.Errorf("dataset was complete, but no longer is: %w", cairn.ErrCorrupt)
	case !h.isReady() && !h.HasSourceSnapshot && errors.Is(w.Uncut, errSourcePending):
		return nil, nil
	case !h.isReady() && !h.HasSourceSnapshot && w.Uncut != nil:
		return nil, w.Uncut
	case !h.isReady():
		return []Step{planReplicaCreation(w, h)}, nil
	}
	steps := planExports(w, h)
	steps = append(steps, planReadOnlyChange(w, h)...)
	if w.Replica.Want.Keep != (cairn.Divergence{}) {
		return append(steps, planDivergedSnapshot(w, h)...), nil
	}
	if h.NeedsTuning {
		steps = append(steps, Step{Op: OpTune})
	}
	// Delete snapshots before a revert, so that ZFS can roll back instead of replacing the dataset.
	snapshots := planSnapshots(w, h)
	if w.Replica.Want.Revert != "" && !slices.ContainsFunc(snapshots, func(s Step) bool { return s.Op != OpDeleteSnapshot }) {
		steps, snapshots = append(steps, snapshots...), nil
	}
	steps = append(steps, planRevertOrResize(w, h)...)
	steps = append(steps, snapshots...)
	return append(steps, planReplication(w, h)...), nil
}

// planReadOnlyChange plans to make the object read-only (seal it) if it must not be written, so
// that the pool itself rejects writes. It plans to make the object writable again before an export.
func planReadOnlyChange(w *Want, h *observation) []Step {
	_, isServed := h.findExport("")
	switch {
	case w.shouldExport() && h.Object.Sealed:
		return []Step{{Op: OpUnseal}}
	case !w.isWritable() && h.CanSeal && !h.Object.Sealed && !isServed:
		return []Step{{Op: OpSeal}}
	}
	return nil
}

// planDivergedSnapshot plans the snapshot that preserves data which may exist on no other replica.
// For example, an active replica acknowledges writes after its last sync point and is then replaced
// in a failover. It must roll back to follow the new active replica, which would destroy those
// writes.
//
// The snapshot is created only after the replica is unexported and sealed, so that no write can
// follow it. Until the state machine has processed the report and cleared Want.Keep, nothing else
// modifies the data, whatever the replica's role is by then.
func planDivergedSnapshot(w *Want, h *observation) []Step {
	_, isServed := h.findExport("")
	keep := w.Replica.Want.Keep
	if snap := h.findSnapshot(keep.Snapshot); isServed || h.CanSeal && !h.Object.Sealed || !h.HasWritesAfterBase || snap != nil && snap.Ready {
		return nil
	}
	return []Step{{Op: OpSnapshot, Snapshot: keep.Snapshot}}
}

// planReplication plans replication: an active replica creates or prunes sync points, and a standby
// pulls them.
func planReplication(w *Want, h *observation) []Step {
	_, isServed := h.findExport("")
	row := w.Replica
	if row.Role == cairn.RoleActive {
		// Create the final sync point of a promotion only after writes have stopped. A later write
		// would be missing from the new active replica.
		canSnapshot := !row.Want.Sealed || !isServed && (h.Object.Sealed || !h.CanSeal)
		// Always create the first sync point of an epoch, even without writes. Otherwise another
		// replica could appear to be ahead of this one, because of a sync point from before the
		// failover.
		point, _ := ParseSyncPoint(h.SyncPoint)
		if len(w.Standbys) > 0 && row.Want.Revert == "" && canSnapshot && h.SyncDue && (point.Epoch != row.Epoch || h.UnsyncedBytes > 0 || h.StandbyBlocked) {
			return []Step{{Op: OpSync}}
		}
		// Do not prune during a revert, which may need one of these sync points as its target.
		if h.HasUnusedSyncPoints && h.SyncDue && row.Want.Revert == "" {
			return []Step{{Op: OpPrune}}
		}
		return nil
	}
	if isServed || h.CanSeal && !h.Object.Sealed {
		return nil
	}
	// If this standby is being promoted and has the final sync point, revert its live data to that
	// sync point now, before the roles change. The revert may be a full copy, which can fail.
	if last := row.Want.SyncTo; last != "" && last == h.newestSyncPoint() {
		return []Step{{Op: OpPull}, {Op: OpPrepare, Snapshot: last}}
	}
	return []Step{{Op: OpPull}}
}

func planReplicaCreation(w *Want, h *observation) Step {
	switch want := w.Replica.Want; {
	case want.Adopt != "":
		return Step{Op: OpAdopt}
	case h.HasSourceSnapshot:
		return Step{Op: OpPart, Snapshot: want.Source}
	case w.Copied:
		return Step{Op: OpCopy, Snapshot: want.Source}
	case want.Source != "":
		return Step{Op: OpClone}
	}
	return Step{Op: OpCreate}
}

// planReplicaRemoval plans the next stage of removing a replica: first its exports, then its
// snapshots, then its storage object. The last argument is the final operation, which deletes the
// object or releases it from Cairn's management. An absent object needs no step.
func planReplicaRemoval(h *observation, last Op) []Step {
	if steps := planUnexportAll(h); len(steps) > 0 {
		return steps
	}
	if h.Object == nil {
		return nil
	}
	var steps []Step
	for _, s := range h.Object.Snapshots {
		// When Cairn stops managing an object, user snapshots stay. Sync points and temporary
		// snapshots are deleted, because nothing else would clean them up.
		_, isInternal := ParseSyncPoint(s.ID)
		isInternal = isInternal || isTempSnapshot(s.ID)
		// Delete snapshots one by one only if the object is complete. An incomplete or partly
		// deleted object is deleted together with its snapshots.
		if h.Object.Ready && (last == OpDelete || isInternal) {
			steps = append(steps, Step{Op: OpDeleteSnapshot, Snapshot: s.ID})
		}
	}
	if len(steps) > 0 {
		return steps
	}
	return []Step{{Op: last}}
}

func planUnexportAll(h *observation) []Step {
	var steps []Step
	for _, spec := range h.Exports {
		steps = append(steps, Step{Op: OpUnexport, Snapshot: spec.ID.Snapshot})
	}
	return steps
}

// planExports removes unwanted exports, and then creates or updates the wanted ones. These steps
// come first in a plan, so that slow steps cannot delay a change of access. A standby's old exports
// are removed last, because clients may still be reading them, and the guard already rejects them
// after a change of role or epoch.
func planExports(w *Want, h *observation) []Step {
	wanted := wantedExports(w, h)
	if h.Object.Sealed {
		wanted = slices.DeleteFunc(wanted, func(e wantedExport) bool { return e.spec.ID.Snapshot == "" })
	}
	var steps, last []Step
	for _, spec := range h.Exports {
		unexport := Step{Op: OpUnexport, Snapshot: spec.ID.Snapshot}
		switch _, ok := wanted.findBySnapshot(spec.ID.Snapshot); {
		case ok:
		case spec.Standby:
			last = append(last, unexport)
		default:
			steps = append(steps, unexport)
		}
	}
	for _, e := range wanted {
		if spec, ok := h.findExport(e.spec.ID.Snapshot); !ok || !isSameExport(spec, e.spec) || !e.isPublished {
			steps = append(steps, Step{Op: OpExport, Snapshot: e.spec.ID.Snapshot, Export: e.spec})
		}
	}
	return append(steps, last...)
}

// planRevertOrResize plans a requested revert, once the replica is unexported, or else a resize.
func planRevertOrResize(w *Want, h *observation) []Step {
	want := w.Replica.Want
	served, isServed := h.findExport("")
	if want.Revert != "" {
		if isServed {
			return nil
		}
		if want.CheckOnly {
			return []Step{{Op: OpCheckRevert, Snapshot: want.Revert}}
		}
		return []Step{{Op: OpRevert, Snapshot: want.Revert}}
	}
	// A volume cannot shrink after an aborted extension. Its export hides the excess.
	if h.Object.Size == want.Size || w.Share.HasBlockReplicas() && h.Object.Size > want.Size || w.mustDelayExtension {
		return nil
	}
	// An exporter that enforces the size must learn the smaller size first. Otherwise a write could
	// exceed the new size after the pool has checked that the data fits.
	if want.Size < h.Object.Size && isServed && served.EnforceSize && served.Size > want.Size {
		return nil
	}
	return []Step{{Op: OpResize}}
}

// planSnapshots creates new snapshots and removes unwanted ones.
//
// A snapshot that once existed and is missing is a fault. It is never recreated, because it would
// capture a different point in time, and a user who reverted to it would get the wrong data. A
// complete snapshot without a row is retained, because it may be the only copy of its data, for
// example after a restore of the cluster state. Incomplete snapshots and unused temporary snapshots
// without a row are leftovers and are deleted.
func planSnapshots(w *Want, h *observation) []Step {
	var steps []Step
	for _, s := range w.Snapshots {
		if s.isCreated() {
			continue
		}
		_, isServed := h.findExport(s.Snapshot)
		switch object := h.findSnapshot(s.Snapshot); {
		case s.Want == cairn.Absent && h.mayHaveSnapshot(s.Snapshot) && !isServed:
			steps = append(steps, Step{Op: OpDeleteSnapshot, Snapshot: s.Snapshot})
		case s.Want == cairn.Released && object != nil && !isServed:
			steps = append(steps, Step{Op: OpReleaseSnapshot, Snapshot: s.Snapshot, Object: s.Object})
		case w.Replica.Role == cairn.RoleStandby || s.Together:
			// Do not create the snapshot here. A standby receives it from the active replica, and
			// package barrier creates the members of a group snapshot.
		case s.Want == cairn.Present && s.Have != cairn.Present && (object == nil || !object.Ready):
			op := OpSnapshot
			if s.Object != "" {
				op = OpAdoptSnapshot
			}
			steps = append(steps, Step{Op: op, Snapshot: s.Snapshot, Object: s.Object})
		}
	}
	for _, object := range h.Object.Snapshots {
		isLeftover := !object.Ready || isTempSnapshot(object.ID)
		hasRow := func(s WantSnapshot) bool { return s.Snapshot == object.ID }
		if isLeftover && !slices.ContainsFunc(w.Snapshots, hasRow) && !h.SnapshotsInUse[object.ID] && object.ID != w.Replica.Want.Keep.Snapshot {
			steps = append(steps, Step{Op: OpDeleteSnapshot, Snapshot: object.ID})
		}
	}
	return steps
}
