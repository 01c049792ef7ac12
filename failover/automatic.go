package failover

import (
	"context"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/handover"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
)

// reason explains why a share is not failing over.
type reason = handover.Reason

// strandedShare is a share that needs a failover. Its active replica is on a node that is down, or
// in a missing or failed pool on a node that is up.
type strandedShare struct {
	share     *cairn.Share
	from      *cairn.Replica
	node      *cairn.Node
	standbys  []policy.Candidate
	poolFault cairn.FaultCode // empty if the node is down
}

// sharesNeedingFailover returns the shares that need a failover. It considers only the committed
// state of nodes and pools.
func sharesNeedingFailover(view *fsm.View) (out []strandedShare) {
	add := func(node *cairn.Node, from *cairn.Replica, poolFault cairn.FaultCode) {
		share := view.Share(from.Share)
		if share.Active != from.ID {
			return
		}
		standbys := slices.DeleteFunc(policy.Candidates(view, share), func(s policy.Candidate) bool { return !view.HasDataToFailOver(share, s.Row.ID) })
		if len(standbys) > 0 {
			out = append(out, strandedShare{share, from, node, standbys, poolFault})
		}
	}
	for node := range view.Nodes() {
		if node.State == cairn.NodeDown {
			for from := range view.ReplicasOn(node.ID) {
				add(node, from, cairn.FaultNone)
			}
		}
	}
	for pool := range view.Pools() {
		if node := view.Node(pool.Node); (pool.Fault.Code == cairn.FaultPool || pool.Fault.Code == cairn.FaultDisk) && node.State != cairn.NodeDown {
			for from := range view.ReplicasIn(pool.ID) {
				add(node, from, pool.Fault.Code)
			}
		}
	}
	return out
}

// lastPossibleWriteTime returns the latest time at which the active replica may have accepted a
// write. It also returns a reason if the failover must wait.
func (t *term) lastPossibleWriteTime(view *fsm.View, s *strandedShare) (time.Time, reason) {
	if s.poolFault == cairn.FaultDisk && view.CommandVersion() < fsm.FailedPoolVersion {
		return time.Now(), reason{Cause: "some nodes have to be upgraded first", Text: "its pool has failed, and other replicas take over when all nodes are upgraded"}
	}
	if s.poolFault != cairn.FaultPool {
		return t.outages.lastPossibleWriteTime(s.node.ID), reason{}
	}
	since, lost := t.outages.missingSince(s.from.Pool)
	switch {
	case view.CommandVersion() < fsm.MissingPoolVersion:
		return since, reason{Cause: "some nodes have to be upgraded first", Text: "its pool is missing, and other replicas take over when all nodes are upgraded"}
	case !lost:
		return since, reason{Text: "its pool is missing, and may still reappear"}
	}
	return since, reason{}
}

// decision is a failover that is ready to be proposed.
type decision struct {
	failover fsm.Failover
	attempt  handover.Attempt
}

// failOverShares decides and proposes a failover for each share whose active replica is
// unavailable. It adds an entry to reasons for each share that cannot fail over.
func (t *term) failOverShares(ctx context.Context, view *fsm.View, reasons map[cairn.ShareID]reason) {
	shares := slices.Concat(sharesNeedingFailover(view), t.sharesStuckInSlowPools(view), t.sharesStuckInReverts(view))
	querySyncStates(ctx, t.Config, standbysToQuery(view, shares))
	var due []strandedShare
	var outages []policy.Outage
	for _, s := range shares {
		if last, why := t.lastPossibleWriteTime(view, &s); why != (reason{}) {
			reasons[s.share.ID] = why
		} else {
			due, outages = append(due, s), append(outages, policy.Outage{Share: s.share, Standbys: s.standbys, LastWrite: last})
		}
	}
	var decided []decision
	for i, choice := range t.roles(view).FailOver(outages) {
		s, to := due[i], choice.To
		if to == nil {
			reasons[s.share.ID] = reason{Cause: choice.Cause, Text: choice.Text}
			continue
		}
		next := decision{choice.Failover(s.from), handover.Attempt{
			Share: s.share, Task: view.Task(s.share.ID), Type: view.Type(s.share.Type), From: s.from, To: to.Row, FromNode: s.node, ToNode: to.Node, SyncPoint: to.SyncPoint,
		}}
		next.failover.Missing, next.failover.IsFenced = s.poolFault == cairn.FaultPool, s.poolFault == cairn.FaultDisk
		next.failover.Back.Base = view.GroupFailoverTarget(s.share)
		if old := t.reasons.Get(s.share.ID); old.Rejected.Equal(next.attempt) {
			reasons[s.share.ID] = old
			continue
		}
		if next.failover.IsFenced && !t.ensureFenced(ctx, s.node.ID) {
			reasons[s.share.ID] = reason{Text: "its pool has failed, and the lease of node " + s.node.Name + " must expire first"}
			continue
		}
		decided = append(decided, next)
	}
	t.proposeFailovers(ctx, decided, reasons)
}

// standbysToQuery returns the standbys that could take over automatically. A synchronous volume needs
// no query: the rows show which replicas have all flushed writes, and the new primary hands over if
// another one has more.
func standbysToQuery(view *fsm.View, shares []strandedShare) (out []*policy.Candidate) {
	for _, s := range shares {
		if view.Type(s.share.Type).Failover != cairn.FailoverAuto || view.MirrorSet(s.share.ID) != nil {
			continue
		}
		for i := range s.standbys {
			if policy.CanFailOverTo(view, s.standbys[i]) {
				out = append(out, &s.standbys[i])
			}
		}
	}
	return out
}

// proposeFailovers proposes the decisions in batches. It stops after a batch whose outcome is
// unknown, and the next round reads that outcome.
func (t *term) proposeFailovers(ctx context.Context, decided []decision, reasons map[cairn.ShareID]reason) {
	start, done := time.Now(), 0
	for len(decided) > 0 {
		batch := decided[:min(maxFailoversPerCommand, len(decided))]
		// failpoint: taking-over
		result, err := t.propose(ctx, newFailoverCommand(batch))
		// failpoint: taken-over
		if err == nil {
			err = result.Err
		}
		if err != nil {
			for _, d := range decided {
				reasons[d.failover.Share] = handover.UnknownOutcomeReason(err)
			}
			break
		}
		decided = decided[len(batch):]
		for i, rejection := range result.Each {
			if rejection != nil {
				reasons[batch[i].failover.Share] = batch[i].attempt.RejectionReason(rejection)
			} else {
				done++
			}
		}
	}
	t.failedOver.Add(uint64(done))
	if done > 0 {
		t.Logger.Warn("failover: standbys took over", "shares", done, "commit", time.Since(start).Round(time.Millisecond))
	}
}

func newFailoverCommand(batch []decision) *fsm.FailoverShares {
	c := &fsm.FailoverShares{Failovers: make([]fsm.Failover, len(batch))}
	for i := range batch {
		c.Failovers[i] = batch[i].failover
		c.Failovers[i].Keep = replica.NewDivergedSnapshotID()
		if c.Failovers[i].Back.Base != "" {
			c.Failovers[i].Back.Snapshot = replica.NewDivergedSnapshotID()
		}
	}
	return c
}
