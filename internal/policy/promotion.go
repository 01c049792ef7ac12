package policy

import (
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy/fitness"
)

// A planned promotion loses nothing, because the active replica takes part. The cluster starts one
// only towards a replica with a better set of defects, so no two rules can undo each other's choice.

// TriggerDraining is the trigger of a drain.
const TriggerDraining = "its node is draining"

const causeNoCandidate = "no replica can take over"

// CanClientsFollow reports whether the clients of a share without a share server would reach it on
// another node.
func CanClientsFollow(v *fsm.View, share *cairn.Share) bool {
	return len(v.PinningHosts(share)) == 0 && (!share.Protocol.Traits().Gated || v.ServiceAddress(share.ID).IsValid())
}

// canMoveUnnoticed reports whether the cluster may move a share whose clients are served.
func canMoveUnnoticed(v *fsm.View, share *cairn.Share) bool {
	return v.Type(share.Type).Failover == cairn.FailoverAuto && share.Server == "" && CanClientsFollow(v, share)
}

// handoverTriggers returns those of the active replica's defects for which the cluster moves the role.
func handoverTriggers(v *fsm.View, share *cairn.Share) fitness.Defects {
	active := v.Replica(share.Active)
	if share.Deleted() || v.Node(active.Node).State != cairn.NodeUp || v.Type(share.Type).Failover != cairn.FailoverAuto || v.RunningPromotion(share.ID) != nil {
		return 0
	}
	triggers := fitness.FailedChecks
	if !CanClientsFollow(v, share) {
		triggers &^= fitness.BlockedPort // The firewall may block only the other nodes.
	}
	if canMoveUnnoticed(v, share) {
		triggers |= fitness.BrokenLink | fitness.NoPath
		if v.Pool(active.Pool).Fault.Healthy() { // A failed pool cannot take part.
			triggers |= fitness.SlowDisk
		}
	}
	return fitness.Rate(v, active) & triggers
}

// improvements returns the standbys that are better than the active replica, and lack one of its
// defects in triggers.
func improvements(v *fsm.View, share *cairn.Share, standbys []Candidate, triggers fitness.Defects) []Candidate {
	own := fitness.Rate(v, v.Replica(share.Active))
	return filter(standbys, func(c Candidate) bool { return c.IsInSync() && c.improvesOn(own, triggers) })
}

func (c Candidate) improvesOn(own, triggers fitness.Defects) bool {
	return c.canBePromoted() && c.defects < own && triggers&^c.defects != 0
}

// canBePromoted is false if a promotion would pause clients for a node that is unreachable or exits.
func (c Candidate) canBePromoted() bool {
	return c.Grade() < fitness.Unfit && !c.isCutOff && c.defects&(fitness.NoPath|fitness.Blamed|fitness.Stopping) == 0
}

// NeedsHandover reports whether the active replica cannot serve a share that may move, or serves it
// worse than a standby could.
func NeedsHandover(v *fsm.View, share *cairn.Share) bool {
	triggers := handoverTriggers(v, share)
	return triggers&fitness.FailedChecks != 0 || triggers != 0 && len(improvements(v, share, Candidates(v, share), triggers)) > 0
}

// HandOver chooses a standby for a share that NeedsHandover. isConfirmed is true once it has needed
// that for ConfirmTime.
func (p Roles) HandOver(share *cairn.Share, standbys []Candidate, isConfirmed bool) Choice {
	v, active, triggers := p.View, p.View.Replica(share.Active), handoverTriggers(p.View, share)
	c, n, node := Choice{isHandover: v.CommandVersion() >= fsm.RoleFailuresVersion}, optional, v.Node(active.Node).Name
	switch {
	case triggers&fitness.FailedChecks != 0:
		// A standby with the same failure would not help, whatever else it does better.
		c.Trigger, n, triggers = "node "+node+" cannot serve it", urgent, triggers&fitness.FailedChecks
	case triggers&fitness.NoPath != 0:
		c.Trigger, n, triggers = "a host has no path to node "+node, urgent, fitness.NoPath
	case triggers&fitness.BrokenLink != 0:
		c.Trigger = "node " + node + " cannot reach a standby"
	default:
		c.Trigger = "its disk on node " + node + " is slow"
	}
	better := filter(improvements(v, share, standbys, triggers), func(s Candidate) bool {
		isFaster := p.Latency[s.Row.Pool].IsFarBelow(p.Latency[active.Pool].Typical)
		// A node of an earlier release reports no failures, so it is not known to be fitter.
		return s.Node.CommandVersion >= fsm.ServiceChecksVersion && (isFaster || triggers&^s.defects != fitness.SlowDisk)
	})
	switch server := v.ShareServer(share.Server); {
	case !isConfirmed:
		return c.waits("", "the other nodes may have the same fault")
	case len(better) == 0:
		return c.waits(causeNoCandidate, causeNoCandidate+": "+Describe(standbys, "is not known to do better"))
	case server != nil && FirstShareOfServer(v, server) != share.ID:
		// One promotion takes all shares of the server along, so they also have one budget.
		return c.waits("", "it moves with share server "+server.Name)
	}
	return p.chooseWithinBudget(c, share, better, n)
}

// FirstShareOfServer returns the share whose plan moves the server with all its shares.
func FirstShareOfServer(v *fsm.View, server *cairn.ShareServer) cairn.ShareID {
	for s := range v.LiveSharesOfServer(server) {
		if !v.IsStranded(s) {
			return s.ID
		}
	}
	return ""
}

// CanDrainTo reports whether a drain of the active replica's node would promote the standby, once that
// is in sync. The drain need not have started.
func CanDrainTo(v *fsm.View, c Candidate) bool {
	own := fitness.Rate(v, v.Replica(v.Share(c.Row.Share).Active))
	return c.improvesOn(own|fitness.Draining, fitness.Draining)
}

// Drain chooses a standby for a share whose node is draining. Its lag does not matter, because the
// promotion first brings it up to date.
func (p Roles) Drain(share *cairn.Share, standbys []Candidate) Choice {
	c := Choice{Trigger: TriggerDraining, isDrain: p.View.CommandVersion() >= fsm.DisplacementVersion}
	ready := improvements(p.View, share, standbys, fitness.Draining)
	if len(ready) == 0 {
		return c.waits(causeNoCandidate, causeNoCandidate+": "+Describe(standbys, "is also draining"))
	}
	if left := p.historyOf(share).reboundDelay(p.View.Replica(share.Active)); left > 0 {
		return c.waits("", "it has just had to return to this node; the next attempt is in "+left.Round(time.Second).String())
	}
	return p.chooseWithinBudget(c, share, ready, requested)
}

// IsFit reports whether a standby is in sync, and has no defect that would move the role again.
func (c Candidate) IsFit() bool { return c.IsReady() && c.defects == 0 }

// Improve chooses among the standbys for a promotion that clients do not need, such as one that makes
// their reads local.
func (p Roles) Improve(share *cairn.Share, standbys []Candidate) Choice {
	fit := filter(standbys, Candidate.IsFit)
	if len(fit) > 0 {
		return p.chooseWithinBudget(Choice{}, share, fit, optional)
	}
	described := slices.Clone(standbys)
	for i, s := range described {
		if cause, _ := fitness.Explain(p.View, s.Row, s.defects); s.Obstacle == "" && cause != "" {
			described[i].Obstacle = "is avoided: " + cause
		}
	}
	return Choice{}.waits(causeNoCandidate, causeNoCandidate+": "+Describe(described, "is ready"))
}

// LeaveDamagedPrimary chooses a standby for a primary that must become a mirror to be rebuilt.
func (p Roles) LeaveDamagedPrimary(share *cairn.Share) Choice {
	if !canMoveUnnoticed(p.View, share) {
		return Choice{}
	}
	return p.Improve(share, Candidates(p.View, share))
}

// NodeForGroup returns the node with the mildest defects that has an active or ready replica of every
// share in the group, or nil. It skips a node that is draining, or already serves them all.
func NodeForGroup(v *fsm.View, g *cairn.Group) (best *cairn.Node) {
	var least fitness.Defects
	for node := range v.Nodes() {
		hasAll, servesAll, defects := node.State == cairn.NodeUp && !node.Draining, true, fitness.Defects(0)
		for share := range v.Members(g.ID) {
			r := v.ReplicaOn(share, node.ID)
			if hasAll = hasAll && r != nil && (r.ID == share.Active || NewCandidate(v, r).IsReady()); hasAll {
				servesAll, defects = servesAll && r.ID == share.Active, defects|fitness.Rate(v, r)
			}
		}
		if hasAll && !servesAll && (best == nil || defects < least) {
			best, least = node, defects
		}
	}
	return best
}
