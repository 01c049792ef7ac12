package share

import (
	"cmp"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/handover"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
)

// creationTimeout is the minimum time for which a new share must have a fault before it is created
// in another pool, because a pool may be short of space only briefly. The timeout grows with the
// share's age.
const creationTimeout = 10 * time.Second

const triggerDraining = policy.TriggerDraining

// Telemetry holds the inputs to a share's plan that only the leader has.
type Telemetry struct {
	// Standbys lists the share's standbys, with the obstacles that their nodes report. It is set
	// only if IsActiveOnDrainingNode or NeedsHandover is true for the share.
	Standbys []handover.Standby
	Fitness  Fitness
	// BudgetWindow is how long a role failure counts against the share's budget. The default is 5 minutes.
	BudgetWindow time.Duration
	// Load is the number of shares that each standby's node serves, including running promotions to
	// it.
	Load map[cairn.NodeID]int
	// GroupNodes has the node to which the leader has promoted a member of each group since the view.
	GroupNodes map[cairn.GroupID]cairn.NodeID
	// Latency has the known latencies of the working pools.
	Latency map[cairn.PoolID]cairn.DiskLatency
	// DownFor is how long the leader has seen each node as down.
	DownFor map[cairn.NodeID]time.Duration
	// LostFor is how long the leader has seen each standby as lost, for any reason.
	LostFor map[cairn.ReplicaID]time.Duration
	// FullFor is how long the leader has seen FindFullReplica return a replica of each share.
	FullFor map[cairn.ShareID]time.Duration
	// FailingFor is how long each pool that keeps failing has done so.
	FailingFor map[cairn.PoolID]time.Duration
	// Nodes is the number of nodes in the cluster.
	Nodes int
	// NeedsSpace is true if the share is the oldest in the recycle bin of a nearly full pool.
	NeedsSpace bool

	// Deprecated: The plan reads the share's role failures from the replicated state.
	Server ServerHistory
	// Deprecated: The plan reads the share's role failures from the replicated state.
	LastTarget cairn.ReplicaID
	// Deprecated: The plan reads the share's role failures from the replicated state.
	Cooldown time.Duration
}

// planPlacement plans at most one purge, relocation, reunion, drain or repair step, for the leader
// to propose. The command for a move or relocation has no target yet, because the leader chooses
// it. A repair may have a second step, which applies only if the first one cannot start.
func (p *planner) planPlacement() {
	switch {
	case isRecycled(p.share) && p.Telemetry.NeedsSpace:
		p.addStep(Purge, &fsm.DeleteShare{ID: p.share.ID, Binned: p.share.Bin.At, NeedsSpace: p.view.CommandVersion() >= fsm.EvictionVersion})
	case p.share.Deleted():
	default:
		for _, plan := range []func(){p.planCreationInOtherPool, p.planReunion, p.planHandover, p.planDrain, p.planRepair} {
			if plan(); len(p.Steps) > 0 {
				return
			}
		}
	}
}

// planCreationInOtherPool plans to retry a failed share creation in another pool.
func (p *planner) planCreationInOtherPool() {
	age, failing := p.Now.Sub(time.Unix(0, p.share.CreatedAt)), p.Now.Sub(time.Unix(0, p.share.Fault.At))
	if fsm.IsRefill(p.view.Task(p.share.ID)) { // The share is much older than this creation.
		age = p.Now.Sub(time.Unix(0, p.view.Replica(p.share.Active).CreatedAt))
	}
	from := p.share.Active
	if mirror := p.view.FailedMirrorOfCreation(p.share); mirror != nil {
		from, failing = mirror.ID, p.Now.Sub(time.Unix(0, mirror.CreatedAt))
	} else if !p.view.CanRetryInAnotherPool(p.share) {
		return
	}
	if failing >= max(creationTimeout, age/2) && p.view.CommandVersion() >= fsm.Version(&fsm.PlaceElsewhere{}) {
		p.addStep(Relocate, &fsm.PlaceElsewhere{
			Share: p.share.ID, Task: cairn.TaskID(p.NewID()), From: from, To: fsm.Placement{ID: cairn.ReplicaID(p.NewID())},
		})
	}
}

// IsActiveOnDrainingNode reports whether the share's active replica is on a draining node and no
// promotion is running yet. It returns false if that node is down, because the share then fails
// over instead.
func IsActiveOnDrainingNode(view *fsm.View, share *cairn.Share) bool {
	if share.Deleted() {
		return false
	}
	node := view.Node(view.Replica(share.Active).Node)
	return node.Draining && node.State == cairn.NodeUp && view.RunningPromotion(share.ID) == nil
}

// planDrain plans to take a share off a draining node, by promoting a standby or, if there is none,
// by moving the replica.
func (p *planner) planDrain() {
	if !IsActiveOnDrainingNode(p.view, p.share) {
		return
	}
	if p.view.IsStranded(p.share) && p.share.Server != "" {
		return // The share leaves the node when it is reunited with its server.
	}
	if hosts := p.view.PinningHosts(p.share); len(hosts) > 0 {
		p.setWaitReason(triggerDraining, "a host cannot follow", "host "+hosts[0]+" cannot follow it to another node: detach it")
		return
	}
	if p.view.HasSiblings(p.share) {
		p.planServerDrain()
		return
	}
	from, t := p.view.Replica(p.share.Active), p.Telemetry
	hasStandby := slices.ContainsFunc(t.Standbys, func(s handover.Standby) bool { return s.Row.Want.Presence == cairn.Present })
	if move := p.view.Move(p.share.ID); !hasStandby || move.Running() && move.From == from.ID {
		p.planMoveOffNode(Evacuate, from, triggerDraining)
		return
	}
	if !p.recordWaitReasonIfBusy(triggerDraining) {
		p.addPromotion(Drain, p.roles().Drain(p.share, p.candidates()))
	}
}

// planMoveOffNode plans a move of a replica that must leave its node, or records why the move has
// to wait.
func (p *planner) planMoveOffNode(action Action, from *cairn.Replica, trigger string) {
	if !p.recordDelay(trigger, policy.MoveDelay(p.view, from, action != Evacuate, p.Now)) {
		p.addMove(action, from, trigger)
	}
}

// recordWaitReasonIfBusy reports whether the share cannot start a task now, and if so records the
// reason.
func (p *planner) recordWaitReasonIfBusy(trigger string) bool {
	return p.recordDelay(trigger, policy.TaskDelay(p.view, p.share, trigger != triggerDraining))
}

// setWaitReason records why the share has to wait, unless a reason is already recorded.
func (p *planner) setWaitReason(trigger, cause, text string) {
	p.WaitReason = cmp.Or(p.WaitReason, handover.NewWaitReason(trigger, cause, text))
}
