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

// CheckCanQuiesce rejects a share whose pool needs writes to pause for a snapshot, but whose
// protocol cannot pause them.
func (v *View) CheckCanQuiesce(s *cairn.Share) error {
	pool, traits := v.Pool(v.Replica(s.Active).Pool), s.Protocol.Traits()
	if s.Protocol == "" || traits.Holds || traits.Disconnects || slices.Contains(pool.Capabilities, cairn.CapLiveSnapshot) {
		return nil
	}
	return wrapf(cairn.ErrNotSupported, "%s: pool %s with driver %s cannot create snapshots while clients of %s write; move it to a pool with another driver",
		s.Ref(), v.poolLabel(pool), pool.Driver, s.Protocol)
}

// failUnsupportedSnapshot deletes a new snapshot that the active replica's driver does not support,
// and reports whether it did.
func (r *report) failUnsupportedSnapshot(snap *cairn.Snapshot, i *cairn.SnapshotInstance) bool {
	if !r.hasVersion(unsupportedVersion) || !OperationOf(cairn.TaskSnapshot).IsPermanent(i.Fault.Code) || i.Have == cairn.Present ||
		snap.Status != cairn.StatusCreating || r.share.Active != r.replica.ID {
		return false
	}
	r.emitEvent("snapshot.failed/rejected", snap.Project, snap.Ref(), snap.Name, r.share.Name, i.Fault.Message)
	r.failSnapshotTask(snap, cairn.FaultUnsupport, "cannot be created: "+i.Fault.Message)
	r.startSnapshotRemoval(snap, cairn.Absent)
	r.stageDesiredStateChange(nil)
	return true
}
