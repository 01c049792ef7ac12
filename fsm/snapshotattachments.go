package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// A host attaches a volume's snapshot through an access rule of that snapshot. Only the active
// replica serves it, so that replica's report proves a detachment.

// SnapshotAttachmentsVersion is the command version from which hosts can attach snapshots.
const SnapshotAttachmentsVersion = 10

// checkCanAttachSnapshot returns an error unless a volume's snapshot can get a new host.
func (tx *Tx) checkCanAttachSnapshot(to ruleTarget) error {
	switch snap := to.snapshot; {
	case !to.share.Protocol.Traits().ExportsSnapshots:
		return wrapf(cairn.ErrNotSupported, "%s: its volume is served over %s, which cannot export a snapshot; create a volume from it instead", snap.Ref(), to.share.Protocol)
	case snap.Diverged:
		return wrapf(cairn.ErrPrecondition, "%s: is diverged, so the active replica lacks it; create a volume from it instead", snap.Ref())
	case snap.Status != cairn.StatusAvailable:
		return wrapf(cairn.ErrPrecondition, "%s: is %s; attach it when it is available", snap.Ref(), snap.Status)
	}
	return nil
}

// SnapshotHosts returns the hosts that have attached a snapshot and are not being detached.
func (v *View) SnapshotHosts(snap *cairn.Snapshot) (hosts []string) {
	for rule := range v.RulesOf(snap.Share, snap.ID) {
		if rule.Kind == cairn.AccessHost && !rule.State.Denied() {
			hosts = append(hosts, rule.Who)
		}
	}
	return hosts
}

func (v *View) checkSnapshotDetached(snap *cairn.Snapshot) error {
	hosts := v.SnapshotHosts(snap)
	if len(hosts) == 0 {
		return nil
	}
	share := v.Share(snap.Share)
	err := wrapf(cairn.ErrInUse, "%s: its snapshot %s is attached to host %s; detach it first", share.Ref(), snap.Name, hosts[0])
	return cairn.CauseSnapshotAttached.Wrap(err, share.Name, snap.Name, hosts[0], share.Project)
}

// checkSnapshotsDetached guards a revert, which closes the replica and may replace its dataset.
func (v *View) checkSnapshotsDetached(s *cairn.Share) error {
	for rule := range v.AllRulesOf(s.ID) {
		if snap := v.Snapshot(rule.Snapshot); snap != nil && rule.Kind == cairn.AccessHost && !rule.State.Denied() {
			return v.checkSnapshotDetached(snap)
		}
	}
	return nil
}

// detachSnapshotHosts ends the attachments of a snapshot that no replica will serve.
func (tx *Tx) detachSnapshotHosts(snap *cairn.Snapshot) {
	for _, rule := range slices.Collect(tx.RulesOf(snap.Share, snap.ID)) {
		if rule.Kind == cairn.AccessHost && !rule.State.Denied() {
			tx.denyRule(ruleTarget{tx.Share(snap.Share), snap}, rule)
		}
	}
}

// snapshotExportProgress is the last step of attaching a snapshot. Its export can fail although the
// replica is healthy and has accepted the rule.
func (v *View) snapshotExportProgress(s *cairn.Share, id cairn.SnapshotID) derivedTaskState {
	instance := v.Instance(id, s.Active)
	if instance == nil {
		return failedTaskState(cairn.FaultMissing, "the active replica lacks the snapshot")
	}
	return runningTaskState(applyingRules, instance.Fault).succeedIf(len(instance.Locations) > 0)
}
