package policy

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy/fitness"
)

// A share on a volume hands over by itself, and leaves its server behind. The cause is usually in
// the node that it has left, so the server and its other shares move instead.

// TriggerStranded is the trigger of a reunion.
const TriggerStranded = "its share server is on another node"

// Reunion is the step that brings a share and its server together again.
type Reunion struct {
	Choice
	// MoveServer, if set, takes the server to the share without its other shares.
	MoveServer *fsm.ReuniteShareServer
	// NeedsCopy is set if the share has no replica on the server's node, and must move there.
	NeedsCopy bool
}

// serverSite describes what a node could do for the shares of a server.
type serverSite struct {
	node cairn.NodeID
	// servable counts the shares that the node could serve, and active those that need no promotion.
	servable, active int
	defects          fitness.Defects // of the servable replicas
	losesShare       bool            // A share that works on the server's node could not follow.
	wasTried         bool            // A promotion to the node has recently failed.
	hasBrokenShare   bool            // A share fails on the server's node.
	canPromoteAll    bool            // The state machine would accept the promotion of standby.
	stranded         *cairn.Replica  // a servable active replica, or nil
	standby          *cairn.Replica  // a standby that is ready, or nil
}

// MoveServerToShare takes the server of a stranded share to a node that can serve more of its shares.
// It reports false if the server stays. Each move serves more shares or abandons a replica, so the
// moves end.
func (p Roles) MoveServerToShare(share *cairn.Share) (Reunion, bool) {
	server := p.View.ShareServer(share.Server)
	if !share.IsOnVolume || server.Failover != cairn.FailoverAuto {
		return Reunion{}, false
	}
	shares := slices.Collect(p.View.LiveSharesOfServer(server))
	current, best := p.describeSite(shares, server.Node), (*serverSite)(nil)
	for r := range p.View.ReplicasOf(share.ID) {
		site := p.describeSite(shares, r.Node)
		isReachable := (site.canPromoteAll || site.stranded != nil) && !site.wasTried
		if isReachable && !site.losesShare && site.servable > current.servable && (best == nil || compareSites(site, best) > 0) {
			best = site
		}
	}
	// Shares may join their server concurrently, but not while it leaves.
	isInTheWay := func(s *cairn.Share) bool {
		task := p.View.RunningPromotion(s.ID)
		return task != nil && task.Replica != s.Active && (best != nil || task.Server != "")
	}
	step := Reunion{Choice: Choice{Trigger: TriggerStranded}}
	switch {
	case slices.ContainsFunc(shares, isInTheWay):
		step.Choice = step.waits("", fmt.Sprintf("the shares of share server %s are changing roles", server.Name))
	case best == nil:
		return step, false
	case best.canPromoteAll && (!best.hasBrokenShare || best.stranded == nil):
		step.To = new(NewCandidate(p.View, best.standby))
	default: // An atomic promotion would wait for the share that cannot take part.
		step.MoveServer = &fsm.ReuniteShareServer{Replica: best.stranded.ID, Epoch: best.stranded.Epoch}
	}
	return step, true
}

// compareSites returns a positive number if a is the better node for the server.
func compareSites(a, b *serverSite) int {
	return cmp.Or(a.servable-b.servable, cmp.Compare(b.defects, a.defects), a.active-b.active, cmp.Compare(b.node, a.node))
}

func (p Roles) describeSite(shares []*cairn.Share, node cairn.NodeID) *serverSite {
	site := &serverSite{node: node, canPromoteAll: true}
	for _, s := range shares {
		r, isWithServer := p.View.ReplicaOn(s, node), !p.View.IsStranded(s)
		isActive, isReady, isAbandoned := r != nil && r.ID == s.Active, r != nil && p.isReadyToServe(s, r), false
		if history := p.historyOf(s); r != nil {
			site.wasTried = site.wasTried || !isActive && history.count(r.ID, cairn.RoleNotTaken) > 0
			isAbandoned = history.count(r.ID, cairn.RoleHandedOver) > 0 && (!isActive || !isWithServer)
		}
		isLocked := !isActive && p.View.CheckLocks(s.ID, cairn.TaskPromote) != nil
		site.canPromoteAll = site.canPromoteAll && (isActive || isReady && !isLocked)
		// A finishing promotion only waits for the export, so its share can soon follow.
		isBusy := isLocked && p.View.RunningPromotion(s.ID) == nil
		switch {
		case s.Status != cairn.StatusAvailable:
		case isWithServer && !s.Fault.Healthy() && p.Now.Sub(time.Unix(0, s.Fault.At)) >= brokenShareTime:
			site.hasBrokenShare = true // It counts on no node, because the fault may follow it.
		case !isReady || isAbandoned || isBusy:
			site.losesShare = site.losesShare || isWithServer
		default:
			site.servable++
			site.defects |= fitness.Rate(p.View, r)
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
func (p Roles) isReadyToServe(s *cairn.Share, r *cairn.Replica) bool {
	active := p.View.Replica(s.Active)
	if p.View.Node(active.Node).State != cairn.NodeUp || fitness.Rate(p.View, r)&fitness.CannotServe != 0 {
		return false
	}
	canHandOver := s.Fault.Code != cairn.FaultPool && s.Fault.Code != cairn.FaultMissing
	return r.ID == active.ID || canHandOver && NewCandidate(p.View, r).IsReady()
}

// MoveShareToServer returns a stranded share to the node of its server.
func (p Roles) MoveShareToServer(share *cairn.Share) Reunion {
	server, c := p.View.ShareServer(share.Server), Choice{Trigger: TriggerStranded}
	row := p.View.ReplicaOn(share, server.Node)
	if row == nil {
		return Reunion{Choice: c, NeedsCopy: true}
	}
	to, first := NewCandidate(p.View, row), p.View.Share(FirstShareOfServer(p.View, server))
	if to.IsInSync() && to.canBePromoted() {
		return Reunion{Choice: p.chooseWithinBudget(c, share, []Candidate{to}, urgent)}
	}
	// The share cannot go to the server, so the server comes to the share.
	if !share.IsOnVolume && to.defects&fitness.UnusablePool != 0 && first != nil {
		if sibling := p.View.ReplicaOn(first, p.View.Replica(share.Active).Node); sibling != nil {
			return Reunion{Choice: p.chooseWithinBudget(c, first, []Candidate{NewCandidate(p.View, sibling)}, requested)}
		}
	}
	return Reunion{Choice: c.waits(causeNoCandidate, fmt.Sprintf("its replica on node %s cannot take over yet", to.Node.Name))}
}
