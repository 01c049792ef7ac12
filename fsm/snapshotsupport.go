package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// checkSnapshotsSupported returns an error if no snapshot of the share can be taken.
func (tx *Tx) checkSnapshotsSupported(s *cairn.Share) error {
	if err := tx.checkCapability(s, cairn.CapSnapshot); err != nil {
		return err
	}
	return tx.checkCanQuiesce(s)
}

func (tx *Tx) checkCanQuiesce(s *cairn.Share) error {
	if !tx.hasVersion(unsupportedVersion) {
		return nil
	}
	return tx.CheckCanQuiesce(s)
}

// CanSnapshotWhileServed reports whether the pool can take consistent snapshots of a replica that
// it serves directly over the protocol.
func CanSnapshotWhileServed(pool *cairn.Pool, protocol cairn.Protocol) bool {
	traits := protocol.Traits()
	return protocol == "" || traits.Holds || traits.Disconnects || slices.Contains(pool.Capabilities, cairn.CapLiveSnapshot)
}

// CheckCanQuiesce rejects a share whose pool needs writes to pause for a snapshot, but whose
// protocol cannot pause them.
func (v *View) CheckCanQuiesce(s *cairn.Share) error {
	pool := v.Pool(v.Replica(s.Active).Pool)
	if s.IsOnVolume || CanSnapshotWhileServed(pool, s.Protocol) {
		return nil
	}
	if s.Protocol.Traits().PortNames {
		return v.checkHostsCanPause(s, "a snapshot on a pool with driver "+pool.Driver)
	}
	reject := func(advice string) error {
		return wrapf(cairn.ErrNotSupported, "%s: pool %s with driver %s cannot create snapshots while clients of %s write; %s",
			s.Ref(), v.poolLabel(pool), pool.Driver, s.Protocol, advice)
	}
	if !v.hasVersion(VolumeSharesVersion) {
		return reject("move it to a pool with another driver")
	}
	return cairn.CauseNeedsConversion.Wrap(reject("moves and replicas need them too, so first change its type to "+cairn.LocalShareType+" or "+cairn.MirroredShareType), s.Ref(), s.Project)
}

// fullPoolSnapshotsVersion is the command version from which a requested snapshot does not wait for
// space.
const fullPoolSnapshotsVersion = 11

// failImpossibleSnapshot deletes a new snapshot that the active replica's driver does not support,
// or that its pool has no space for, and reports whether it did.
func (r *report) failImpossibleSnapshot(snap *cairn.Snapshot, i *cairn.SnapshotInstance) bool {
	if !r.hasVersion(unsupportedVersion) || !OperationOf(cairn.TaskSnapshot).IsPermanent(i.Fault.Code) || i.Have == cairn.Present ||
		snap.Status != cairn.StatusCreating || r.share.Active != r.replica.ID || i.Fault.Code == cairn.FaultNoSpace && r.waitsForSpace(snap) {
		return false
	}
	r.rejectSnapshot(snap, i.Fault)
	r.stageDesiredStateChange(nil)
	return true
}

// waitsForSpace reports whether a new snapshot is retried on a full pool. Without a task, as in a
// schedule, only its fault shows the failure. An adoption must never end in a deletion.
func (tx *Tx) waitsForSpace(snap *cairn.Snapshot) bool {
	restore := tx.restoreAwaitingSnapshot(snap.Share)
	isRequested := tx.runningSnapshotTask(snap) != nil || restore != nil && restore.Snapshot == snap.ID
	return !tx.hasVersion(fullPoolSnapshotsVersion) || !isRequested || snap.Scheduled || tx.SnapshotOrigin(snap.ID) != ""
}

// failSnapshotsThatBlockMirrors deletes the new snapshots that a mirror cannot take, if hosts wait
// for mirrors. A mirror is admitted only with all snapshots.
func (tx *Tx) failSnapshotsThatBlockMirrors(share *cairn.Share) {
	if tx.MirrorSet(share.ID).HasEnoughCopies() || !tx.hasVersion(TaskFailuresVersion) {
		return
	}
	for _, r := range slices.Collect(tx.ReplicasOf(share.ID)) {
		if r.ID == share.Active || r.IsAsync {
			continue
		}
		for _, i := range slices.Collect(tx.InstancesOn(r.ID)) {
			if i.Have == cairn.Present || i.Fault.Healthy() {
				continue
			}
			if snap := tx.Snapshot(i.Snapshot); snap != nil && snap.Status == cairn.StatusCreating {
				tx.rejectSnapshot(snap, tx.faultOnNode(r, i.Fault))
				tx.updateAllDesiredStates(share.ID, nil)
			}
		}
	}
}

// rejectSnapshot fails and deletes a new snapshot. The caller must increment the replicas'
// generation.
func (tx *Tx) rejectSnapshot(snap *cairn.Snapshot, why cairn.Fault) {
	tx.emitEvent("snapshot.failed/rejected", snap.Project, snap.Ref(), snap.Name, tx.Share(snap.Share).Name, why.Message)
	tx.failSnapshotTask(snap, why.Code, "cannot be created: "+why.Message)
	tx.startSnapshotRemoval(snap, cairn.Absent)
}
