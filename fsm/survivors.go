package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// The rows show a dead node as up for seconds, and lost data as present for a minute. So the
// proposer of a command that discards a replica first queries the nodes of those that remain.

// Survivor is a replica that must confirm its data before another one is discarded.
type Survivor struct {
	Replica *cairn.Replica
	// Snapshots lists the snapshots that it should have in common with the discarded replicas.
	Snapshots []cairn.SnapshotID
}

// Survivors returns the replicas that must confirm their data before c is proposed. It returns none
// if c discards no data, or is forced. Force does not apply to a working replica of locked snapshots.
func (v *View) Survivors(c Command) (survivors []Survivor) {
	switch c := c.(type) {
	case *RemoveReplica:
		if r := v.Replica(c.Replica); r != nil && (!c.Force || v.hasLockedSnapshots(r.Share) && !v.IsLost(r)) {
			return v.survivorsOf(r.Share, r)
		}
	case *FinishVerification:
		return v.Survivors(v.commandAfterVerification(v.TaskByID(c.Task)))
	case *RetypeShare:
		if t := v.FindTypeForCreation(c.Type); t != nil && t.Replication != cairn.ReplicationSync && v.MirrorSet(c.Share) != nil && !v.Share(c.Share).IsOnVolume {
			return v.survivorsOf(c.Share, slices.Collect(v.ReplicasOf(c.Share))...)
		}
	case *AdvanceMove:
		if s := v.Share(c.Share); s != nil && c.Move == "" && v.RetiringThirdReplica(s) != nil {
			return v.survivorsOf(c.Share, v.RetiringThirdReplica(s))
		}
		if move := v.Move(c.Share); move.Running() && v.StepOf(move) == MoveRemoves {
			return v.survivorsOf(c.Share, v.Replica(move.From))
		}
		if s := v.Share(c.Share); s != nil && v.SurplusStandby(s) != nil {
			return v.survivorsOf(c.Share, v.SurplusStandby(s))
		}
	case *StopTask:
		if task := getRow(v.running, string(c.Task)); task != nil && v.serverOfTask(task) != nil {
			return v.Survivors(&CancelShareServerMove{v.serverOfTask(task).ID})
		}
		if move := v.Move(c.Share); move.Running() && move.ID == c.Task {
			return v.survivorsOf(c.Share, v.Replica(move.To))
		}
	case *CancelShareServerMove:
		if server := v.ShareServer(c.ID); server != nil {
			for s := range v.SharesOfServer(server) {
				survivors = append(survivors, v.Survivors(&StopTask{Share: s.ID, Task: memberMoveID(server.Move.ID, s.ID)})...)
			}
		}
	}
	return survivors
}

// survivorsOf returns the replicas on which a share relies without the given standbys: the active
// one, the mirrors that are in sync, the one that replaces a standby in a move, and those with the
// same diverged snapshots.
func (v *View) survivorsOf(id cairn.ShareID, discarded ...*cairn.Replica) (survivors []Survivor) {
	share, move := v.Share(id), v.Move(id)
	discarded = slices.DeleteFunc(discarded, func(r *cairn.Replica) bool {
		return r.ID == share.Active || r.Want.Presence != cairn.Present || r.Have.Presence != cairn.Present
	})
	if len(discarded) == 0 || share.Status != cairn.StatusAvailable {
		return nil
	}
	isDiscarded := func(id cairn.ReplicaID) bool {
		return slices.ContainsFunc(discarded, func(r *cairn.Replica) bool { return r.ID == id })
	}
	surplus := v.SurplusStandby(share)
	// An idle mirror stays in sync after its pool has failed, and would block the removal for ever.
	set := v.MirrorSet(id)
	works := func(r *cairn.Replica) bool {
		return r.State != cairn.ReplicaOutOfSync && !v.IsLost(r) && !isDiscarded(r.ID)
	}
	hasEnough := set != nil && v.countNodes(id, works) >= max(set.MinCopies, set.TargetCopies)
	for r := range v.ReplicasOf(id) {
		isMember := set != nil && r.State == cairn.ReplicaInSync && (works(r) || !hasEnough)
		// Any other replica may be the one that has replaced a surplus standby.
		isReplacement := move.Running() && r.ID == move.To && isDiscarded(move.From) ||
			surplus != nil && isDiscarded(surplus.ID) && !isDiscarded(r.ID) && r.Want.Presence == cairn.Present
		diverged := v.commonDivergedSnapshots(r, discarded)
		if r.ID == share.Active || isReplacement || (isMember || len(diverged) > 0) && !isDiscarded(r.ID) {
			survivors = append(survivors, Survivor{r, append(v.commonSnapshots(r, discarded), diverged...)})
		}
	}
	// A known loss must not block the removal for ever if another survivor confirms the snapshot.
	for n, s := range survivors {
		survivors[n].Snapshots = slices.DeleteFunc(s.Snapshots, func(id cairn.SnapshotID) bool {
			return isMissing(v.Instance(id, s.Replica.ID)) && slices.ContainsFunc(survivors, func(other Survivor) bool {
				return !isMissing(v.Instance(id, other.Replica.ID)) && slices.Contains(other.Snapshots, id)
			})
		})
	}
	return survivors
}

// commonDivergedSnapshots is like commonSnapshots for the diverged ones, unless r is lost.
func (v *View) commonDivergedSnapshots(r *cairn.Replica, others []*cairn.Replica) (common []cairn.SnapshotID) {
	for snap := range v.DivergedSnapshotsOf(r.Share) {
		has := func(r *cairn.Replica) bool {
			i := v.Instance(snap.ID, r.ID)
			return i != nil && i.Want == cairn.Present && i.Have == cairn.Present
		}
		if has(r) && !v.IsLost(r) && slices.ContainsFunc(others, has) {
			common = append(common, snap.ID)
		}
	}
	return common
}

// commonSnapshots returns the snapshots that the rows show on r and on any of the others.
func (v *View) commonSnapshots(r *cairn.Replica, others []*cairn.Replica) (common []cairn.SnapshotID) {
	for i := range v.InstancesOn(r.ID) {
		has := func(r *cairn.Replica) bool { return v.replicaHasUsableSnapshot(r.ID, i.Snapshot) }
		if has(r) && slices.ContainsFunc(others, has) {
			common = append(common, i.Snapshot)
		}
	}
	return common
}
