package fsm

import "github.com/cairn-storage/cairn"

// The checks in this file accept every share that is not a synchronous volume, so they need no
// command version.

// checkNotMirrored rejects an operation that would bypass a volume's synchronous replication.
func (v *View) checkNotMirrored(share *cairn.Share, advice string) error {
	if v.MirrorSet(share.ID) == nil {
		return nil
	}
	return wrapf(cairn.ErrNotSupported, "%s: is replicated synchronously; %s", share.Ref(), advice)
}

// checkSameMirroring rejects a type that would change how a volume is mirrored. Only a retype in
// place converts a volume.
func (v *View) checkSameMirroring(share *cairn.Share, t *cairn.ShareType) error {
	if v.hasSameMirroring(share, t) {
		return nil
	}
	return wrapf(cairn.ErrPrecondition, "%s: type %s differs in synchronous replication or %s, which only a retype without a move can change", share.Ref(), t.Name, cairn.SpecMinCopies)
}

func (v *View) hasSameMirroring(share *cairn.Share, t *cairn.ShareType) bool {
	set := v.MirrorSet(share.ID)
	if set == nil {
		return t.Replication != cairn.ReplicationSync
	}
	t = v.EffectiveType(share, t)
	minCopies, _ := t.MinCopies() // CreateType and UpdateType have validated it.
	return t.Replication == cairn.ReplicationSync && max(set.MinCopies, set.TargetCopies) == int64(minCopies)
}

// checkCanRemoveMirror rejects the removal of a standby after which the volume could never have
// enough copies, or that checkMirrorIsSpare rejects.
func (v *View) checkCanRemoveMirror(share *cairn.Share, standby *cairn.Replica) error {
	set := v.MirrorSet(share.ID)
	remains := func(r *cairn.Replica) bool { return r.ID != standby.ID && r.Want.Presence == cairn.Present }
	if set != nil && !standby.IsAsync && v.countNodes(share.ID, remains) < max(set.MinCopies, set.TargetCopies) {
		return tooFewCopiesError(share, standby, set)
	}
	if set != nil && v.hasVersion(HealingVersion) && standby.OutOfSyncAt != 0 && v.isUnreachable(standby) && v.mayLackGoodBlocks(set) {
		return wrapf(cairn.ErrInUse, "%s: may have the only good copy of damaged blocks of %s; bring it back, scrub the %s, or remove it by force", standby.Ref(), share.Ref(), share.Ref().Kind)
	}
	return v.checkMirrorIsSpare(share, standby)
}

// checkMirrorIsSpare rejects the removal of a standby that has all writes, unless enough working
// members remain.
func (v *View) checkMirrorIsSpare(share *cairn.Share, standby *cairn.Replica) error {
	set := v.MirrorSet(share.ID)
	remains := func(r *cairn.Replica) bool {
		return r.ID != standby.ID && (r.State == cairn.ReplicaInSync || r.ID == share.Active && share.Fault.Healthy())
	}
	if set.CanTakeOver(standby.ID) && v.countNodes(share.ID, remains) < set.MinCopies {
		return tooFewCopiesError(share, standby, set)
	}
	return nil
}

func tooFewCopiesError(share *cairn.Share, standby *cairn.Replica, set *cairn.MirrorSet) error {
	return wrapf(cairn.ErrPrecondition, "%s: %s needs %s in sync to serve %s; add or repair another one first",
		standby.Ref(), share.Ref(), plural(int(max(set.MinCopies, set.TargetCopies)), "replica", "replicas"), share.ClientNoun())
}

// countNodes returns the number of nodes with a matching replica of the share. The two replicas of a
// move may share a node, and then protect the data like one. Asynchronous standbys do not count.
func (v *View) countNodes(id cairn.ShareID, matches func(*cairn.Replica) bool) int64 {
	nodes := make(map[cairn.NodeID]bool)
	for r := range v.ReplicasOf(id) {
		if !r.IsAsync && matches(r) {
			nodes[r.Node] = true
		}
	}
	return int64(len(nodes))
}

// checkCanCancelExtension rejects the cancellation of an extension that the primary may have
// started, because mirrors never shrink.
func (v *View) checkCanCancelExtension(share *cairn.Share, task *cairn.Task) error {
	if v.MirrorSet(share.ID) == nil || v.Replica(share.Active).Have.Size < task.Size && (v.lacksCopies(share.ID) || !share.Fault.Healthy()) {
		return nil
	}
	return wrapf(cairn.ErrPrecondition, "%s: task %s (%s) may be half done and cannot be cancelled", share.Ref(), task.ID, task.Kind)
}

// checkGroupFailoverPolicy rejects a synchronous volume in a group whose members revert after a
// failover. The volume would not revert, and so would be newer than the others.
func (v *View) checkGroupFailoverPolicy(g *cairn.Group) error {
	if g.Failover != cairn.GroupFailoverSnapshot {
		return nil
	}
	for share := range v.Members(g.ID) {
		if err := v.checkNotMirrored(share, "a failover never reverts it, so group "+g.Name+" needs the failover policy newest"); err != nil {
			return err
		}
	}
	return nil
}
