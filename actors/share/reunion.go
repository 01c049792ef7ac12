package share

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/handover"
	"github.com/cairn-storage/cairn/fsm"
)

// A share on a volume hands over by itself, and leaves its server behind. The cause is usually in
// the node that it has left, so the server and its other shares move instead.

// brokenAfter is how long a share must have a fault before its server stops staying for it.
const brokenAfter = 10 * time.Second

// ServerHistory is what the leader remembers about a share server with stranded shares.
type ServerHistory struct {
	// Abandoned has the replicas that gave up the active role although the server was on their node.
	Abandoned map[cairn.ReplicaID]bool
	// Tried has the replicas whose promotion a reunion has started recently, without lasting success.
	Tried map[cairn.ReplicaID]bool
}

// serverSite describes what a node could do for the shares of a server.
type serverSite struct {
	node *cairn.Node
	// servable counts the shares that the node could serve, and active those that need no promotion.
	servable, active int
	isAvoided        bool           // The node is draining, or has a share in a slow pool.
	losesShare       bool           // A share that works on the server's node could not follow.
	wasTried         bool           // A promotion to the node has recently failed.
	hasBrokenShare   bool           // A share fails on the server's node.
	canPromoteAll    bool           // The state machine would accept the promotion of standby.
	stranded         *cairn.Replica // a servable active replica, or nil
	standby          *cairn.Replica // a standby that is ready, or nil
}

// planServerReunion plans to take the server to a node that can serve more of its shares. It reports
// false if the server stays. Each move serves more shares or abandons a replica, so the moves end.
func (p *planner) planServerReunion(server *cairn.ShareServer) bool {
	if server.Failover != cairn.FailoverAuto {
		return false
	}
	shares := slices.Collect(p.view.LiveSharesOfServer(server))
	current, best := p.describeSite(shares, server.Node), (*serverSite)(nil)
	for r := range p.view.ReplicasOf(p.share.ID) {
		site := p.describeSite(shares, r.Node)
		isReachable := (site.canPromoteAll || site.stranded != nil) && !site.wasTried
		if isReachable && !site.losesShare && site.servable > current.servable && (best == nil || compareSites(site, best) > 0) {
			best = site
		}
	}
	// Shares may join their server concurrently, but not while it leaves.
	isInTheWay := func(s *cairn.Share) bool {
		task := p.view.RunningPromotion(s.ID)
		return task != nil && task.Replica != s.Active && (best != nil || task.Server != "")
	}
	step := Step{Action: Reunite, Trigger: triggerStranded}
	switch {
	case slices.ContainsFunc(shares, isInTheWay):
		p.setWaitReason(triggerStranded, "", fmt.Sprintf("the shares of share server %s are changing roles", server.Name))
		return true
	case best == nil:
		return false
	case best.canPromoteAll && (!best.hasBrokenShare || best.stranded == nil):
		step.Command = &fsm.PromoteShare{Share: best.standby.Share, Replica: best.standby.ID, Task: cairn.TaskID(p.NewID())}
	default: // An atomic promotion would wait for the share that cannot take part.
		step.Command = &fsm.ReuniteShareServer{Replica: best.stranded.ID, Epoch: best.stranded.Epoch}
	}
	p.Steps = append(p.Steps, step)
	return true
}

// compareSites returns a positive number if a is the better node for the server.
func compareSites(a, b *serverSite) int {
	if a.servable == b.servable && a.isAvoided != b.isAvoided {
		if a.isAvoided {
			return -1
		}
		return 1
	}
	return cmp.Or(a.servable-b.servable, a.active-b.active, cmp.Compare(b.node.ID, a.node.ID))
}

func (p *planner) describeSite(shares []*cairn.Share, node cairn.NodeID) *serverSite {
	site, history := &serverSite{node: p.view.Node(node), canPromoteAll: true}, p.Telemetry.Server
	site.isAvoided = site.node.Draining
	for _, s := range shares {
		r, isWithServer := p.view.ReplicaOn(s, node), !p.view.IsStranded(s)
		isActive, isReady := r != nil && r.ID == s.Active, r != nil && p.isReadyToServe(s, r)
		isLocked := !isActive && p.view.CheckLocks(s.ID, cairn.TaskPromote) != nil
		site.canPromoteAll = site.canPromoteAll && (isActive || isReady && !isLocked)
		site.wasTried = site.wasTried || r != nil && !isActive && history.Tried[r.ID]
		isAbandoned := r != nil && history.Abandoned[r.ID] && (!isActive || !isWithServer)
		// A finishing promotion only waits for the export, so its share can soon follow.
		isBusy := isLocked && p.view.RunningPromotion(s.ID) == nil
		switch {
		case s.Status != cairn.StatusAvailable:
		case isWithServer && !s.Fault.Healthy() && p.Now.Sub(time.Unix(0, s.Fault.At)) >= brokenAfter:
			site.hasBrokenShare = true // It counts on no node, because the fault may follow it.
		case !isReady || isAbandoned || isBusy:
			site.losesShare = site.losesShare || isWithServer
		default:
			site.servable++
			site.isAvoided = site.isAvoided || p.view.Pool(r.Pool).IsSlow()
			if isActive {
				site.active, site.stranded = site.active+1, r
			}
		}
		if !isActive && isReady {
			site.standby = cmp.Or(site.standby, r)
		}
	}
	site.canPromoteAll = site.canPromoteAll && site.standby != nil
	return site
}

// isReadyToServe reports whether the replica is active or could be promoted, on a node that works.
func (p *planner) isReadyToServe(s *cairn.Share, r *cairn.Replica) bool {
	active := p.view.Replica(s.Active)
	if p.view.Node(active.Node).State != cairn.NodeUp || p.view.ServiceFailure(r) != nil {
		return false
	}
	if r.ID == active.ID {
		return p.view.CheckPoolCanExport(r) == nil
	}
	canHandOver := s.Fault.Code != cairn.FaultPool && s.Fault.Code != cairn.FaultMissing
	return canHandOver && handover.NewStandby(p.view, r).IsReady() && !r.IsAsync && r.Have.Fault.Healthy()
}

// recordWaitReasonIfReturnIsTooSoon is like recordWaitReasonIfCoolingDown, for the promotion of the
// replica on the server's node, which may be nil. A failure on another node does not delay a share
// on a volume.
func (p *planner) recordWaitReasonIfReturnIsTooSoon(to *cairn.Replica) bool {
	switch history := p.Telemetry.Server; {
	case !p.share.IsOnVolume || to == nil || to.ID == p.Telemetry.LastTarget && p.Telemetry.Cooldown > 0:
		return p.recordWaitReasonIfCoolingDown(triggerStranded)
	case history.Abandoned[to.ID] && history.Tried[to.ID]:
		p.setWaitReason(triggerStranded, "it has moved too often", "it has just failed there again, and the server's other shares cannot follow it")
		return true
	}
	return false
}
