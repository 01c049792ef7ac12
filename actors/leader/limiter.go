package leader

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/handover"
	"github.com/cairn-storage/cairn/actors/share"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/failover"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
)

const (
	// maxMoves limits concurrent moves, because each move can saturate a disk and the network.
	// maxPromotions limits concurrent promotions, because each one blocks writes to its share.
	// Tasks that operators start count against both limits.
	maxMoves      = 2
	maxPromotions = 8
	// maxUrgentMoves is how many copies for volumes whose hosts wait may run regardless of maxMoves.
	maxUrgentMoves = 2
	// A copy of largeShare bytes can take hours, so it does not count against smaller shares.
	largeShare = 256 << 30
	// maxQueried limits how many standbys the leader asks per round whether they can take over. If
	// an unasked standby turns out to be unable to, its promotion is cancelled immediately.
	maxQueried = 512
	// retryInterval is how often rejected commands are proposed again although their attempts are
	// equal. A rejection can depend on any row, such as an attachment or a running backup.
	retryInterval = 30 * time.Second
)

// limiter starts moves and promotions within their cluster-wide concurrency limits, and chooses
// their target pools.
type limiter struct {
	job
	failover  *failover.Controller
	reasons   handover.Reasons
	plan      rebalancePlan
	handovers handovers
	// isRetryRound is true in one round of each retryInterval, which started at retriedAt.
	isRetryRound bool
	retriedAt    time.Time
	// moves and promotions count the running tasks of each kind. They are recounted in each round,
	// as is the number of shares that each node serves.
	moves, promotions int
	load              map[cairn.NodeID]int
	// groupNodes has the node to which a member of each group was promoted in this round.
	groupNodes map[cairn.GroupID]cairn.NodeID
	// urgentMoves counts the moves of volumes whose hosts wait.
	urgentMoves int
	// These count the large shares among moves and urgentMoves.
	largeMoves, largeUrgentMoves int
	// placed has the shares that got a replica in this round, which its view does not show.
	placed map[cairn.ShareID]bool
	// incoming is the size of the shares that are being copied to each pool.
	incoming map[cairn.PoolID]int64
	// observed is the last report of outages.
	outages  outages
	observed policy.Outages
	// havePoolsChanged is true if a node or pool has changed since the last round.
	havePoolsChanged bool
	steadiness       steadiness
	// plannedAt is when the limiter last looked for displaced volumes.
	plannedAt time.Time
}

func (l *limiter) runPlacementRound(ctx context.Context) {
	l.endExpiredMaintenance(ctx, l.Viewer.View())
	l.reportSlowPools(ctx, l.Viewer.View())
	l.havePoolsChanged = l.watch.havePoolsChanged.Swap(false)
	l.startAutomaticRebalance(ctx, l.Viewer.View())
	if view := l.Viewer.View(); len(l.sharesNeedingPlacement(view)) == 0 && view.Rebalance() == nil {
		l.reasons.Replace(l.Logger, l.name, nil)
	} else if view = l.readView(ctx); view != nil {
		l.countMovesAndPromotions(view)
		reasons := l.proposeStepsWithinLimits(ctx, view)
		if ctx.Err() == nil {
			l.reasons.Replace(l.Logger, l.name, reasons)
		}
		// Advance the rebalance last, so that drains and rebuilds get the free concurrency slots
		// first.
		l.advanceRebalance(ctx, view)
	}
	if l.startScanIntervalIfDue() {
		l.purgeRecycleBinOfFullPools(ctx, l.Viewer.View())
		l.reportPoolUsage(ctx, l.Viewer.View())
	}
}

// sharesNeedingPlacement returns, without duplicates, the shares whose plans may contain a step for
// the limiter.
func (l *limiter) sharesNeedingPlacement(view *fsm.View) (shares []*cairn.Share) {
	seen := make(map[cairn.ShareID]bool)
	add := func(s *cairn.Share, isCandidate bool) {
		if isCandidate && !seen[s.ID] {
			seen[s.ID], shares = true, append(shares, s)
		}
	}
	for _, s := range l.handovers.findShares(view) {
		add(s, true)
	}
	for s := range view.SharesBeingCreated() {
		add(s, view.CanRetryInAnotherPool(s) || view.FailedMirrorOfCreation(s) != nil)
	}
	for s := range view.StrandedShares() {
		add(s, true)
	}
	for _, s := range l.sharesToRepair(view) {
		add(s, true)
	}
	for node := range view.Nodes() {
		if !node.Draining {
			continue
		}
		for row := range view.ReplicasOn(node.ID) {
			s := view.Share(row.Share)
			add(s, s.Active == row.ID && share.IsActiveOnDrainingNode(view, s))
		}
	}
	return shares
}

func (l *limiter) countMovesAndPromotions(view *fsm.View) {
	l.moves, l.promotions, l.load = 0, 0, make(map[cairn.NodeID]int)
	l.urgentMoves, l.placed = 0, make(map[cairn.ShareID]bool)
	l.largeMoves, l.largeUrgentMoves = 0, 0
	l.incoming, l.groupNodes = make(map[cairn.PoolID]int64), make(map[cairn.GroupID]cairn.NodeID)
	for move := range view.Moves("") {
		if move.Running() && !move.Held && view.StepOf(move) == fsm.MoveCopies {
			l.countCopy(view, view.Replica(move.To))
		}
	}
	for _, standby := range view.StandbysBeingFilled() {
		l.countCopy(view, standby)
	}
	for server := range view.ShareServers("") {
		if server.Move.Running() && !server.Move.Held {
			l.moves++
		}
	}
	for _, seen := range l.watch.tasks.RunningTasks() {
		if seen.Task.Kind == cairn.TaskPromote {
			l.promotions++
		}
	}
}

// proposeStepsWithinLimits plans each candidate share and proposes the steps that the concurrency
// limits allow. It returns the reason for each share that has to wait.
func (l *limiter) proposeStepsWithinLimits(ctx context.Context, view *fsm.View) map[cairn.ShareID]handover.Reason {
	shares, reasons := l.sharesNeedingPlacement(view), make(map[cairn.ShareID]handover.Reason)
	if l.isRetryRound = time.Since(l.retriedAt) >= retryInterval; l.isRetryRound {
		l.retriedAt = time.Now()
	}
	standbys := l.queryStandbys(ctx, view, shares)
	in := l.newSharePlanInput(share.ByLimiter)
	in.Telemetry.Load, in.Telemetry.Latency, in.Telemetry.BudgetWindow = l.load, l.poolLatencies(view), l.Timing.Rest
	in.Telemetry.GroupNodes = l.groupNodes
	l.addOutageTelemetry(&in.Telemetry)
	for _, s := range shares {
		in.Telemetry.Standbys = standbys[s.ID]
		in.Telemetry.Fitness = l.handovers.fitness(s, l.Patience)
		plan := share.Plan(view, s, in)
		for _, step := range plan.Steps {
			if (step.Action == share.LeaveFullPool || step.Action == share.Replace) && l.placed[s.ID] {
				break
			}
			why, err := l.proposeStepIfUnderLimit(ctx, view, s, step)
			if err != nil {
				reasons[s.ID] = handover.UnknownOutcomeReason(err)
				// The proposal's outcome is unknown, so stop. The next round learns it from a
				// linearizable read.
				return reasons
			}
			plan.WaitReason = cmp.Or(why, plan.WaitReason)
		}
		if plan.WaitReason != (handover.Reason{}) {
			reasons[s.ID] = plan.WaitReason
		}
	}
	return reasons
}

// queryStandbys returns the standbys of the shares that must leave their node, and records
// the load of the standbys' nodes.
func (l *limiter) queryStandbys(ctx context.Context, view *fsm.View, shares []*cairn.Share) map[cairn.ShareID][]handover.Standby {
	all := make(map[cairn.ShareID][]handover.Standby)
	var queried []*handover.Standby
	for _, s := range shares {
		if !share.IsActiveOnDrainingNode(view, s) && !share.NeedsHandover(view, s) {
			continue
		}
		all[s.ID] = handover.Standbys(view, s)
		for i, standby := range all[s.ID] {
			if _, counted := l.load[standby.Node.ID]; !counted {
				l.load[standby.Node.ID] = countServedShares(view, standby.Node.ID)
			}
			if err := view.CheckServerAvailable(s, standby.Node.ID); err != nil {
				(*policy.Candidate)(&all[s.ID][i]).AddObstacle("cannot be served: " + err.Error())
			} else if len(queried) < maxQueried && needsQuery(view, standby) {
				queried = append(queried, &all[s.ID][i])
			}
		}
	}
	l.failover.QueryObstacles(ctx, queried)
	return all
}

// needsQuery reports whether only the standby's node knows if it can take over. Only pools without
// live snapshots copy data during a promotion.
func needsQuery(view *fsm.View, s handover.Standby) bool {
	return s.IsReady() && !slices.Contains(view.Pool(s.Row.Pool).Capabilities, cairn.CapLiveSnapshot)
}

// countServedShares returns how many shares a node serves, or will serve after the running
// promotions.
func countServedShares(view *fsm.View, node cairn.NodeID) (n int) {
	for row := range view.ReplicasOn(node) {
		task := view.RunningPromotion(row.Share)
		if row.Role == cairn.RoleActive || task != nil && task.Replica == row.ID {
			n++
		}
	}
	return n
}

// proposeStepIfUnderLimit proposes a step if the cluster-wide concurrency limit allows it and a
// suitable target pool exists. Otherwise it returns why the share has to wait.
func (l *limiter) proposeStepIfUnderLimit(ctx context.Context, view *fsm.View, s *cairn.Share, step share.Step) (why handover.Reason, err error) {
	attempt := handover.Attempt{Share: s, Task: view.Task(s.ID), Type: view.Type(s.Type), From: view.Replica(s.Active)}
	var slots *int
	var target cairn.PoolID
	switch c := step.Command.(type) {
	case *fsm.PromoteShare:
		if l.promotions >= maxPromotions {
			return handover.NewWaitReason(step.Trigger, "", fmt.Sprintf("it is waiting for a free slot: at most %d promotions run at a time", maxPromotions)), nil
		}
		slots, attempt.To = &l.promotions, view.Replica(c.Replica)
		attempt.ToNode = view.Node(attempt.To.Node)
	case *fsm.MoveShare:
		if !l.hasCopySlot(view, s) {
			return noMoveSlotReason(step), nil
		}
		slots, attempt.From = &l.moves, view.Replica(c.From)
		switch step.Action {
		case share.Reunite:
			target, err = l.planner().PlaceOn(view, s, view.ShareServer(s.Server).Node)
		case share.Rebuild, share.LeaveFullPool, share.Replace:
			if target, why = l.placeRepair(ctx, view, s, attempt.From, step); target == "" {
				return why, nil
			}
		default:
			target, err = l.Placer.PlaceMove(view, s, attempt.From)
		}
		if err != nil {
			return handover.NewWaitReason(step.Trigger, causeNoRoom, err.Error()), nil
		}
		c.To.Pool = target
	case *fsm.AddReplica:
		if !l.hasCopySlot(view, s) {
			return noMoveSlotReason(step), nil
		}
		if target, why = l.placeRepair(ctx, view, s, view.Replica(c.Replaces), step); target == "" {
			return why, nil
		}
		slots, c.Replica.Pool = &l.moves, target
	case *fsm.StopTask, *fsm.ReuniteShareServer, *fsm.RemoveReplica:
		slots = new(int)
	case *fsm.MoveShareServer:
		return l.moveServer(ctx, view, view.ShareServer(c.ID), step)
	case *fsm.PlaceElsewhere:
		if c.From == s.Active {
			c.To.Pool, err = l.Placer.PlaceNew(view, s)
		} else {
			c.To.Pool, err = l.planner().PlaceRepair(view, s, nil, 0)
		}
		if err != nil {
			// No other pool fits. Return no wait reason, because the share's fault already explains
			// the wait.
			return why, nil
		}
		_, err = l.propose(ctx, c)
		return why, err
	default:
		return why, fmt.Errorf("%s: needs no admission: %w", step.Action, cairn.ErrInvalid)
	}
	if replacesSlowWithSlow(view, step.Command, target) {
		return handover.NewWaitReason(step.Trigger, causeNoRoom, "its disk is slow, and no faster pool fits the replica"), nil
	}
	attempt.FromNode = view.Node(attempt.From.Node)
	if old := l.reasons.Get(s.ID); old.Rejected.Equal(attempt) && !l.isRetryRound {
		return old, nil
	}
	switch rejected, err := l.propose(ctx, step.Command); {
	case err != nil:
		return why, err
	case rejected != nil:
		return attempt.RejectionReason(rejected), nil
	}
	*slots++
	if c, ok := step.Command.(*fsm.PromoteShare); ok && step.Action == share.HandOver && view.Pool(attempt.From.Pool).IsSlow() {
		l.failover.WatchHandover(c)
	}
	if target != "" {
		l.placed[s.ID] = true
		l.countIncoming(view, s, target)
	}
	if attempt.To != nil {
		l.load[attempt.To.Node]++
		if s.Group != "" {
			l.groupNodes[s.Group] = attempt.To.Node
		}
	}
	return why, nil
}

// moveServer starts to move a share server off a draining node. It takes one slot for moves.
func (l *limiter) moveServer(ctx context.Context, view *fsm.View, server *cairn.ShareServer, step share.Step) (why handover.Reason, err error) {
	if l.moves >= maxMoves {
		return noMoveSlotReason(step), nil
	}
	c, rejected := l.planner().MoveServer(view, server, "", "")
	// A rejection depends on the rows of all the server's shares, so they are checked here. Only a
	// race then writes a rejected command to the log.
	for s := range view.LiveSharesOfServer(server) {
		rejected = cmp.Or(rejected, view.CheckLocks(s.ID, cairn.TaskMove))
	}
	if rejected == nil {
		if rejected, err = l.propose(ctx, c); err != nil {
			return why, err
		}
	}
	if rejected != nil {
		return handover.NewWaitReason(step.Trigger, "a share server cannot move", rejected.Error()), nil
	}
	l.moves++
	return why, nil
}

func noMoveSlotReason(step share.Step) handover.Reason {
	return handover.NewWaitReason(step.Trigger, "", fmt.Sprintf("it is waiting for a free slot: at most %d shares and volumes are copied at a time", maxMoves))
}

func (l *limiter) planner() *placement.Planner { return &placement.Planner{Free: l.freeBytes} }
