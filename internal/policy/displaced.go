package policy

import (
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// A volume is displaced if a fault, a drain or a clean stop has moved its role. An automatic rebalance
// promotes only such volumes, and thereby ends their displacement. So it moves no role that an operator
// has placed, and each outage causes at most one more promotion of a volume.

// SteadyPools returns the pools that work, on nodes that have no fault and are not about to leave.
func SteadyPools(v *fsm.View) (pools []*cairn.Pool) {
	isUnsteady := make(map[cairn.NodeID]bool)
	for node := range v.Nodes() {
		if node.State != cairn.NodeUp || node.Draining || node.IsStopping || node.MaintenanceUntil != 0 || len(node.Network.Peers) > 0 {
			isUnsteady[node.ID] = true
		}
		if node.State == cairn.NodeUp && !node.Network.IsBlamed {
			for _, peer := range node.Network.Peers { // Only one end of a broken link lists it.
				isUnsteady[peer] = true
			}
		}
	}
	for pool := range v.Pools() {
		if !isUnsteady[pool.Node] && pool.Fault.Healthy() && !pool.IsSlow() {
			pools = append(pools, pool)
		}
	}
	return pools
}

// CanStartRebalance reports whether the leader may start an automatic rebalance. A fault that has
// failed one promotion would also pause the hosts of the next volumes in vain.
func (p Roles) CanStartRebalance() bool {
	cooldown := p.window() * (rebalanceCooldown / BudgetWindow)
	isRecent := func(t *cairn.Task) bool { return p.Now.Sub(time.Unix(0, t.EndedAt)).Abs() < cooldown }
	return p.View.CommandVersion() >= fsm.DisplacementVersion && p.View.Rebalance() == nil && !slices.ContainsFunc(p.View.UnfinishedRebalances(), isRecent)
}

// ReturnTargets returns the standbys that an automatic rebalance may promote. steadySince has the time
// from which each pool has been among the SteadyPools.
func (p Roles) ReturnTargets(share *cairn.Share, steadySince map[cairn.PoolID]time.Time) (targets []*cairn.Replica) {
	if !share.IsDisplaced || !canReturnUnnoticed(p.View, share) {
		return nil
	}
	h, mirrors := p.historyOf(share), filter(Candidates(p.View, share), func(c Candidate) bool { return !c.Row.IsAsync })
	// A change of the primary would interrupt a mirror that is catching up.
	if slices.ContainsFunc(mirrors, func(c Candidate) bool { return !c.IsInSync() }) || h.cooldown(p.View) > 0 || h.exhaustedFor() > 0 {
		return nil
	}
	for _, c := range mirrors {
		since, isSteady := steadySince[c.Row.Pool]
		steadyFor := min(p.Now.Sub(since), p.Now.Sub(time.Unix(0, c.Row.OutOfSyncAt)).Abs())
		isInZone := len(share.Zones) == 0 || slices.Contains(share.Zones, c.Node.Zone)
		if isSteady && steadyFor >= h.returnDelay(c.Row.ID) && c.IsFit() && isInZone {
			targets = append(targets, c.Row)
		}
	}
	return targets
}

// AbandonedPrimary returns the replica that has handed its role over although its clients cannot
// follow, once it can serve them again. Otherwise it returns nil. With manual failover, a primary
// hands over after a power failure, because its mirrors have better data.
func (p Roles) AbandonedPrimary(share *cairn.Share) *cairn.Replica {
	v := p.View
	former, at := v.FormerPrimary(share)
	if former == nil || p.Now.Sub(time.Unix(0, at)).Abs() >= p.window()*(abandonedClientsWait/BudgetWindow) {
		return nil
	}
	isManual := v.Type(share.Type).Failover != cairn.FailoverAuto && share.Server == ""
	isBusy := share.Deleted() || len(v.RunningTasksOf(share.ID)) > 0
	if !isManual || isBusy || CanClientsFollow(v, share) || !NewCandidate(v, former).IsFit() || p.historyOf(share).retryDelay(former.ID) > 0 {
		return nil
	}
	return former
}

// returnDelay returns how long a replica must have been steady. It soon exceeds the time between the
// failures of a node that keeps failing.
func (h history) returnDelay(id cairn.ReplicaID) time.Duration {
	delay := h.window / relapseFactor
	for _, f := range h.all {
		if f.Replica == id && h.age(f) < h.window*(relapseWindow/BudgetWindow) {
			delay *= relapseFactor
		}
	}
	return max(h.window, delay)
}

// canReturnUnnoticed reports whether a promotion would only pause the volume's hosts, and would undo
// no user's choice of a node. File shares never qualify: SMB closes their open files, and NFS opens none
// during its grace period.
func canReturnUnnoticed(v *fsm.View, s *cairn.Share) bool {
	t := v.Type(s.Type)
	if t.Failover != cairn.FailoverAuto || t.Specs[cairn.SpecRebalance] == cairn.RebalanceManual || v.MirrorSet(s.ID) == nil {
		return false
	}
	if s.Pinned || s.Group != "" || len(v.RunningTasksOf(s.ID)) > 0 {
		return false
	}
	hosts, node := slices.Collect(v.AllRulesOf(s.ID)), v.Node(v.Replica(s.Active).Node)
	switch {
	case slices.ContainsFunc(hosts, func(h *cairn.AccessRule) bool { return h.Who == node.Name }):
		return false // The host would lose its local reads.
	case s.Protocol.Traits().Pins:
		// tgt loses the SCSI reservations with which one host may have fenced another.
		return len(hosts) == 0 || len(hosts) == 1 && CanClientsFollow(v, s)
	}
	// Only Cairn's own NBD client is known to reconnect. QEMU may pause its guest, and nbd-client fails.
	return t.Specs[cairn.SpecRebalance] == cairn.RebalanceAttached || !slices.ContainsFunc(hosts, func(h *cairn.AccessRule) bool { return !h.ReplaysWrites })
}
