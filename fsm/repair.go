package fsm

import (
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
)

// The leader repairs a share with ordinary commands: AddReplica for a missing replica, and MoveShare
// for a lost one, which is discarded only once its replacement is in sync.

// RebuildAfter returns how long a standby of the type may be lost before it is rebuilt, or 0 if it
// never is. The default of the built-in types is not stored, so it applies to existing clusters too.
func (v *View) RebuildAfter(t *cairn.ShareType) time.Duration {
	if t.RebuildAfter != 0 || !v.hasVersion(HealingVersion) {
		return time.Duration(max(t.RebuildAfter, 0))
	}
	// An operator's type can have the name of a built-in one, and a built-in one can be renamed.
	isOrigin := func(b cairn.ShareType) bool { return t.Description == b.Description && t.Replication == b.Replication }
	if t.Replication == cairn.ReplicationNone && v.OffersReplicas(t) || t.Failover == cairn.FailoverAuto && slices.ContainsFunc(cairn.BuiltInTypes(), isOrigin) {
		return cairn.DefaultRebuildAfter
	}
	return 0
}

// IsLost reports whether a replica's node is down or cut off, its pool has failed or is too full
// or slow for it to catch up, or its data is missing or unreadable. Data that only differs is not
// lost, because the other replicas may be the wrong ones.
func (v *View) IsLost(r *cairn.Replica) bool {
	if v.Node(r.Node).State == cairn.NodeDown || v.IsCutOff(r) {
		return true
	}
	isBroken := slices.Contains([]cairn.FaultCode{cairn.FaultMissing, cairn.FaultPool, cairn.FaultTimeout, cairn.FaultUnknown}, r.Have.Fault.Code)
	return v.hasVersion(HealingVersion) && (!v.Pool(r.Pool).Fault.Healthy() || (isBroken || v.IsOutOfSpace(r) || v.IsTooSlow(r)) && r.Corrupt.Healthy())
}

// IsOutOfSpace reports whether a full pool keeps a standby from getting in sync.
func (v *View) IsOutOfSpace(r *cairn.Replica) bool {
	switch {
	case r.State != cairn.ReplicaOutOfSync:
		return false
	case r.Have.LacksSpace, r.OutOfSyncAt != 0 && v.Pool(r.Pool).Filled >= poolCritical:
		return true
	case r.Have.Fault.Code != cairn.FaultNoSpace:
		return false
	}
	move := v.Move(r.Share)
	isRebuild := move.Running() && move.To == r.ID && (move.Lost || v.IsLost(v.Replica(move.From)))
	return isRebuild || !r.IsAsync && v.MirrorSet(r.Share) != nil
}

// MustRetain reports whether a replica that has been replaced may have data that the others lack.
func (v *View) MustRetain(s *cairn.Share, r *cairn.Replica) bool {
	if v.checkNoUniqueData(s, r) != nil {
		return true
	}
	if !v.hasVersion(HealingVersion) {
		return false
	}
	for i := range v.InstancesOn(r.ID) {
		if snap := v.Snapshot(i.Snapshot); snap != nil && snap.Diverged && i.Want == cairn.Present && !v.hasOtherWorkingCopy(i) {
			return true
		}
	}
	if !r.Corrupt.Healthy() || v.hasDifference(r) { // It only differs from the active replica.
		return true
	}
	set := v.MirrorSet(s.ID)
	if set == nil {
		return v.MayBeNewerThanActive(s, r)
	}
	return v.mayLackGoodBlocks(set)
}

// mayLackGoodBlocks reports whether only an absent mirror may have a good copy of some block. Until a
// scrub has run, damage that was found in a deleted snapshot may also be in the live volume.
func (v *View) mayLackGoodBlocks(set *cairn.MirrorSet) bool {
	isLostData := func(d cairn.Damage) bool { return d.Replica == "" && v.isCurrentDamage(d) }
	return set.Scrub.Differences.Bytes > 0 || slices.ContainsFunc(set.Scrub.Damage, isLostData) || set.Scrub.DamagedAt > set.Scrub.Last.StartedAt
}

// maxDetectionDelay covers the time from the restart of a cluster until it declares nodes down.
const maxDetectionDelay = 2 * time.Minute

// MayBeNewerThanActive reports whether the active replica's node has restarted while the standby was
// away. It may have been restored from an older image, which only the standby can tell.
func (v *View) MayBeNewerThanActive(s *cairn.Share, r *cairn.Replica) bool {
	started := v.Node(v.Replica(s.Active).Node).RegisteredAt
	return r.State == cairn.ReplicaOutOfSync && r.OutOfSyncAt != 0 && r.Have.Fault.Code != cairn.FaultMissing &&
		started > max(r.CreatedAt, r.OutOfSyncAt-int64(maxDetectionDelay))
}

// hasOtherWorkingCopy reports whether a replica that is not lost has the instance's snapshot too.
func (v *View) hasOtherWorkingCopy(instance *cairn.SnapshotInstance) bool {
	for i := range v.InstancesOf(instance.Snapshot) {
		if i.Replica != instance.Replica && i.Want == cairn.Present && i.Have == cairn.Present && i.Fault.Healthy() && !v.IsLost(v.Replica(i.Replica)) {
			return true
		}
	}
	return false
}

// isNeededAgain reports whether the old replica of a rebuild is back, and has become active or makes
// up for another one that was lost meanwhile. Two replicas on one node would protect like one.
func (v *View) isNeededAgain(m *cairn.Move) bool {
	from := v.Replica(m.From)
	// After a failover to a retiring standby, the share cannot leave alone, and its move would keep
	// the share server from moving.
	if from.Role == cairn.RoleActive && v.isRetiringWithSiblings(m) {
		return true
	}
	if !m.Lost || !v.hasVersion(HealingVersion) || from.Node == v.Replica(m.To).Node {
		return false
	}
	return from.Role == cairn.RoleActive || !v.IsLost(from) && slices.ContainsFunc(slices.Collect(v.ReplicasOf(m.Share)), func(r *cairn.Replica) bool {
		return r.Want.Presence == cairn.Present && v.IsLost(r)
	})
}

// SpareCopies returns how many more replicas the share can lose and still serve its clients. It is
// negative if the hosts of a synchronous volume wait.
func (v *View) SpareCopies(s *cairn.Share) int {
	needed := int64(1)
	if set := v.MirrorSet(s.ID); set != nil {
		needed = set.MinCopies
	}
	return v.CountWorkingCopies(s) - int(needed)
}

// CountWorkingCopies returns the number of nodes with a replica that is current and not lost.
func (v *View) CountWorkingCopies(s *cairn.Share) int {
	return int(v.countNodes(s.ID, func(r *cairn.Replica) bool { return r.State != cairn.ReplicaOutOfSync && !v.IsLost(r) }))
}

// TaskNeedsMirror reports whether a volume has too few working copies for its exclusive task. The
// task then must not delay a new mirror, or both would wait forever.
func (v *View) TaskNeedsMirror(s *cairn.Share) bool {
	task := v.Task(s.ID)
	if !task.Running() || !v.hasVersion(HealingVersion) || v.MirrorSet(s.ID) == nil {
		return false
	}
	if v.isRevertCommitted(s) { // It has ejected all mirrors, but those that are not lost return.
		canReturn := func(r *cairn.Replica) bool { return r.Want.Presence == cairn.Present && !v.IsLost(r) }
		return v.countNodes(s.ID, canReturn) < v.MirrorSet(s.ID).MinCopies
	}
	return OperationOf(task.Kind).needsMirrors && task.Step != cairn.StepCreating && v.SpareCopies(s) < 0
}

// MoveDelaysRebuilds reports whether the share's other lost replicas wait for its move. They wait only
// for a rebuild that makes progress, because any other move may need an operator. Mirrors do not wait
// for an asynchronous standby.
func (v *View) MoveDelaysRebuilds(s *cairn.Share) bool {
	move := v.Move(s.ID)
	if !move.Running() || s.DesiredReplicas == 0 {
		return move.Running()
	}
	to := v.Replica(move.To)
	return move.Lost && !to.IsAsync && !v.IsLost(to) && (v.StepOf(move) == MoveCopies || v.CheckMoveCanAdvance(move) == nil)
}

// IsReplacedByMove reports whether r is one end of a running move whose other end is not lost.
func (v *View) IsReplacedByMove(r *cairn.Replica) bool {
	isWorking := func(id cairn.ReplicaID) bool { return v.isRetained(id) && !v.IsLost(v.Replica(id)) }
	move := v.Move(r.Share)
	return move.Running() && (r.ID == move.From && isWorking(move.To) || r.ID == move.To && isWorking(move.From))
}

// describeRepairDelay returns a clause that names the task for which the repair of a lost replica
// waits, or "". lost is nil for a missing replica.
func (v *View) describeRepairDelay(s *cairn.Share, lost *cairn.Replica) string {
	task := v.Task(s.ID)
	switch {
	case lost != nil && (!v.IsLost(lost) || lost.IsReplaced || v.IsReplacedByMove(lost) || v.RebuildAfter(v.Type(s.Type)) == 0):
		return ""
	case task.Running() && !v.TaskNeedsMirror(s):
	case lost != nil && v.MoveDelaysRebuilds(s), v.IsMovingAcrossDrivers(s):
		move := v.Move(s.ID)
		if task = convertMoveToTask(move); v.StepOf(move) == MoveHeld {
			return fmt.Sprintf("; the repair waits until you cut over or cancel task %s (%s)", task.ID, task.Kind)
		}
	default:
		return ""
	}
	return fmt.Sprintf("; the repair waits for task %s (%s)", task.ID, task.Kind)
}

// shareIfStandbyCanBeAdded is shareIfTaskCanStart for a task that adds a standby.
func (v *View) shareIfStandbyCanBeAdded(id cairn.ShareID, kind cairn.TaskKind) (*cairn.Share, error) {
	if s := v.Share(id); s != nil && v.TaskNeedsMirror(s) {
		created := *s
		if s.Status == cairn.StatusCreating { // Only the task still holds the lock of the creation.
			created.Status = cairn.StatusAvailable
		}
		return s, v.checkNonExclusiveLocks(&created, OperationOf(kind).effect)
	}
	return v.shareIfTaskCanStart(id, kind)
}

// SharesToRepair returns the shares that lack replicas, and the lost standbys. It reads indexes, so
// healthy shares cost nothing.
func (v *View) SharesToRepair() (lacking []*cairn.Share, lost []*cairn.Replica) {
	for s := range scanIndex(v.shares, sharesFaulty, "") {
		if s.LacksReplicasSince != 0 {
			lacking = append(lacking, s)
		}
	}
	add := func(r *cairn.Replica) {
		if r.Role == cairn.RoleStandby && r.Want.Presence == cairn.Present && v.IsLost(r) {
			lost = append(lost, r)
		}
	}
	for r := range scanIndex(v.replicas, replicasOutOfSync, "") {
		if r.State == cairn.ReplicaOutOfSync { // The index also has those whose comparison fails.
			add(r)
		}
	}
	for p := range v.Pools() {
		if p.Fault.Healthy() {
			continue
		}
		for r := range v.ReplicasIn(p.ID) {
			if r.State == cairn.ReplicaInSync {
				add(r)
			}
		}
	}
	for _, r := range v.replicasAtNetworkFaults(v.IsCutOff) {
		if r.State == cairn.ReplicaInSync && v.Pool(r.Pool).Fault.Healthy() {
			add(r)
		}
	}
	return lacking, lost
}

// SharesBeingRebuilt returns the shares whose rebuild still copies.
func (v *View) SharesBeingRebuilt() (shares []*cairn.Share) {
	for r := range scanIndex(v.replicas, replicasOutOfSync, "") {
		if move := v.Move(r.Share); move.Running() && move.Lost && move.To == r.ID {
			shares = append(shares, v.Share(r.Share))
		}
	}
	return shares
}

// StandbysBeingFilled returns the standbys that running tasks other than moves bring in sync.
func (v *View) StandbysBeingFilled() (standbys []*cairn.Replica) {
	for task := range scanRows(v.running, "") {
		if r := v.Replica(Receiver(task)); r != nil && r.DisplayState() == cairn.ReplicaOutOfSync {
			standbys = append(standbys, r)
		}
	}
	return standbys
}

// markForRecount makes the command end by comparing the share's replicas with its desired number.
func (tx *Tx) markForRecount(id cairn.ShareID) { tx.recounted = append(tx.recounted, id) }

// recountReplicas updates Share.LacksReplicasSince. It runs after the command, because reports
// overwrite the share's row with their working copy.
func (tx *Tx) recountReplicas() {
	for _, id := range tx.recounted {
		old := tx.Share(id)
		if old == nil || old.DesiredReplicas == 0 {
			continue
		}
		row, missing := *old, max(old.DesiredReplicas-int64(tx.CountReplicas(old)), 0)
		row.MissingAsyncStandbys = min(old.MissingAsyncStandbys, missing)
		offSite := min(len(old.MissingOffSiteZones), int(missing))
		if tx.MirrorSet(id) != nil {
			offSite = min(offSite, int(row.MissingAsyncStandbys))
		}
		row.MissingOffSiteZones = append([]string(nil), old.MissingOffSiteZones[:offSite]...)
		tx.clearReplacedUnlessSurplus(old)
		if missing == 0 {
			row.LacksReplicasSince = 0
		} else if old.LacksReplicasSince == 0 {
			row.LacksReplicasSince = max(tx.meta.At, 1)
		}
		if row.LacksReplicasSince != old.LacksReplicasSince || row.MissingAsyncStandbys != old.MissingAsyncStandbys || offSite != len(old.MissingOffSiteZones) {
			putRow(tx, tx.shares, &row)
		}
	}
	tx.recounted = nil
}

// countMissingAsyncStandby records that an asynchronous standby was lost (+1) or added (-1), so that
// no mirror replaces it.
func (tx *Tx) countMissingAsyncStandby(r *cairn.Replica, change int64) {
	if row := *tx.Share(r.Share); r.IsAsync && r.Want.Presence == cairn.Present && row.DesiredReplicas > 0 {
		row.MissingAsyncStandbys = max(row.MissingAsyncStandbys+change, 0)
		putRow(tx, tx.shares, &row)
	}
}

// missingReplicaConditions returns a condition if a share has fewer replicas than it should.
func (v *View) missingReplicaConditions(s *cairn.Share) []cairn.Condition {
	if s.LacksReplicasSince == 0 || s.Status != cairn.StatusAvailable {
		return nil
	}
	c := cairn.Condition{
		Health: cairn.HealthDegraded, Reason: cairn.ReasonReplicaMissing, Since: s.LacksReplicasSince,
		Message: fmt.Sprintf("has %d of %d replicas", v.CountReplicas(s), s.DesiredReplicas) + v.describeRepairDelay(s, nil),
	}
	if v.SpareCopies(s) <= 0 {
		c.Health = cairn.HealthAtRisk
	}
	return []cairn.Condition{c}
}
