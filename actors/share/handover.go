package share

import (
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/handover"
	"github.com/cairn-storage/cairn/fsm"
)

// Fitness is what the leader remembers about a share whose node cannot serve it.
type Fitness struct {
	// IsConfirmed is true once the other nodes have had the time to report the same fault.
	IsConfirmed bool
	// Backoff is the time until the share may be handed over again.
	Backoff time.Duration
}

// NeedsHandover reports whether the node of the share's active replica is up but cannot serve it,
// cannot reach its standbys or has a slow disk, and the cluster may promote a standby.
func NeedsHandover(view *fsm.View, share *cairn.Share) bool {
	active := view.Replica(share.Active)
	return !share.Deleted() && (mustLeaveNode(view, share) || canAvoidBrokenLink(view, share) || canAvoidSlowPool(view, share)) &&
		view.Node(active.Node).State == cairn.NodeUp && view.Type(share.Type).Failover == cairn.FailoverAuto && view.RunningPromotion(share.ID) == nil
}

// mustLeaveNode reports whether a failed service check justifies a handover. A firewall may block
// only the other nodes, so it does not justify leaving clients behind.
func mustLeaveNode(view *fsm.View, share *cairn.Share) bool {
	f := view.ServiceFailure(view.Replica(share.Active))
	return f != nil && (f.ID.Loop != cairn.LoopPort || CanClientsFollow(view, share))
}

// canAvoidBrokenLink reports whether the active replica does not reach a standby, another one reaches
// them all, and the clients would follow. They are still served, so nothing else justifies a move.
func canAvoidBrokenLink(view *fsm.View, share *cairn.Share) bool {
	if view.ReachesOtherReplicas(view.Replica(share.Active)) || share.Server != "" || !CanClientsFollow(view, share) {
		return false
	}
	return slices.ContainsFunc(handover.Standbys(view, share), func(s handover.Standby) bool { return avoidsBrokenLink(view, s) })
}

// canAvoidSlowPool is like canAvoidBrokenLink, for an active replica in a slow pool. A pool that has
// also failed cannot take part in a planned promotion.
func canAvoidSlowPool(view *fsm.View, share *cairn.Share) bool {
	pool := view.Pool(view.Replica(share.Active).Pool)
	return pool.IsSlow() && pool.Fault.Healthy() && share.Server == "" && CanClientsFollow(view, share) &&
		slices.ContainsFunc(handover.Standbys(view, share), func(s handover.Standby) bool { return avoidsBrokenLink(view, s) })
}

// CanClientsFollow reports whether the clients of a share without a share server would reach it on
// another node.
func CanClientsFollow(view *fsm.View, share *cairn.Share) bool {
	return len(view.PinningHosts(share)) == 0 && (!share.Protocol.Traits().Gated || view.ServiceAddress(share.ID).IsValid())
}

// hasFasterDisk reports whether a standby's disk is known to be much faster than the active one's.
func (p *planner) hasFasterDisk(s handover.Standby) bool {
	latency := p.Telemetry.Latency
	return !p.view.Pool(s.Row.Pool).IsSlow() && latency[s.Row.Pool].IsFarBelow(latency[p.view.Replica(p.share.Active).Pool].Typical)
}

// avoidsBrokenLink reports whether a share would reach all its replicas from the standby's node, and
// could stay there. A drain would move it back to one end of the link.
func avoidsBrokenLink(view *fsm.View, s handover.Standby) bool {
	return s.IsReady() && !s.Row.IsAsync && !s.Node.Draining && view.ReachesOtherReplicas(s.Row)
}

// planHandover plans to promote a standby whose node can serve the share. The old node still has
// the data, so a planned promotion loses nothing.
func (p *planner) planHandover() {
	if !NeedsHandover(p.view, p.share) {
		return
	}
	active, t := p.view.Replica(p.share.Active), p.Telemetry
	trigger := "node " + p.view.Node(active.Node).Name + " cannot serve it"
	isServed := p.view.ServiceFailure(active) == nil
	isOnlySlow := isServed && !canAvoidBrokenLink(p.view, p.share)
	if isOnlySlow {
		trigger = "its disk on node " + p.view.Node(active.Node).Name + " is slow"
	} else if isServed {
		trigger = "node " + p.view.Node(active.Node).Name + " cannot reach a standby"
	}
	// A node of an earlier release reports no failures, so it is not known to be fitter.
	fitter := slices.DeleteFunc(slices.Clone(t.Standbys), func(s handover.Standby) bool {
		return !s.IsReady() || s.Row.IsAsync || p.view.ServiceFailure(s.Row) != nil || s.Node.CommandVersion < fsm.ServiceChecksVersion ||
			isServed && !avoidsBrokenLink(p.view, s) || isOnlySlow && !p.hasFasterDisk(s)
	})
	untried := slices.DeleteFunc(slices.Clone(fitter), func(s handover.Standby) bool { return t.Cooldown > 0 && s.Row.ID == t.LastTarget })
	switch server := p.view.ShareServer(p.share.Server); {
	case !t.Fitness.IsConfirmed:
		p.setWaitReason(trigger, "", "the other nodes may have the same fault")
	case len(fitter) == 0:
		p.setWaitReason(trigger, "no replica can take over", "no replica can take over: "+handover.DescribeStandbys(t.Standbys, "is not known to do better"))
	case server != nil && p.firstShareWithServer(server) != p.share.ID:
		// One promotion takes all shares of the server along, so they also have one backoff.
		p.setWaitReason(trigger, "", "it moves with share server "+server.Name)
	case p.recordWaitReasonIfBusy(trigger):
	case t.Fitness.Backoff > 0:
		p.setWaitReason(trigger, "it has moved too often", fmt.Sprintf("it has moved too often; the next attempt is in %s", t.Fitness.Backoff.Round(time.Second)))
	case len(untried) == 0:
		p.recordWaitReasonIfCoolingDown(trigger)
	default:
		p.addPromotion(HandOver, untried, trigger)
	}
}
