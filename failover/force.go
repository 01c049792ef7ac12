package failover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
)

// planForcedFailover queries the target standby and returns the forced failover to it, without
// proposing anything. If to is empty, it chooses the freshest standby on a node that is up. The
// result's Window is the time span of writes that would stay behind on the active replica. It
// extends to the present if that replica can still accept writes.
func (c *Controller) planForcedFailover(ctx context.Context, id cairn.ShareID, to cairn.ReplicaID) (fsm.Failover, error) {
	view, err := c.config.Viewer.ReadView(ctx)
	if err != nil {
		return fsm.Failover{}, err
	}
	share := view.Share(id)
	if share == nil {
		return fsm.Failover{}, fmt.Errorf("share or volume %q: %w", id, cairn.ErrNotFound)
	}
	if row := view.Replica(to); share.Restored != 0 && view.CommandVersion() >= fsm.HistoryVersion && (row == nil || row.State != cairn.ReplicaInSync) {
		return planEndOfRecovery(share, row)
	}
	chosen, err := eligibleStandbys(view, share, to)
	if err != nil {
		return fsm.Failover{}, err
	}
	var best *policy.Candidate
	// A replica that has never been a member has at most a sync point.
	set := view.MirrorSet(id)
	isFormerMirror := to != "" && fsm.IsFormerMirror(chosen[0].Row)
	usesSyncPoint := set == nil && !isFormerMirror || to != "" && !set.CanTakeOver(to) && chosen[0].Row.OutOfSyncAt == 0
	if !usesSyncPoint {
		best, err = c.chooseForcedMirror(view, share, chosen, to)
	} else {
		best, err = c.queryFreshestStandby(ctx, view, share, chosen, to)
	}
	if set != nil && usesSyncPoint && errors.Is(err, cairn.ErrPrecondition) {
		err = fmt.Errorf("%s: has never been complete: %w", chosen[0].Row.Ref(), cairn.ErrPrecondition)
	}
	if err != nil {
		return fsm.Failover{}, err
	}
	from := view.Replica(share.Active)
	window := best.LossAt(c.DownSince(from.Node))
	if set.CanTakeOver(best.Row.ID) {
		window = 0
	} else if !usesSyncPoint {
		window = max(0, c.DownSince(from.Node).Sub(time.Unix(0, max(best.Row.OutOfSyncAt, best.Row.CreatedAt))))
	}
	f := policy.Choice{To: best, Loss: window}.Failover(from)
	f.Keep, f.Forced = replica.NewDivergedSnapshotID(), true
	f.Missing = view.Pool(from.Pool).Fault.Code == cairn.FaultPool && view.CommandVersion() >= fsm.MissingPoolVersion
	return f, nil
}

// chooseForcedMirror returns the standby for a forced failover. One that lacks flushed writes must
// be named, because it may also be in the middle of catching up.
func (c *Controller) chooseForcedMirror(view *fsm.View, share *cairn.Share, candidates []policy.Candidate, named cairn.ReplicaID) (*policy.Candidate, error) {
	if named != "" {
		return &candidates[0], nil
	}
	if best := c.config.roles(view).ForcedMirror(view.MirrorSet(share.ID), candidates); best != nil {
		return best, nil
	}
	return nil, fmt.Errorf("%s: no replica on a node that is up has all writes; name one to continue with its older, possibly inconsistent data: %w", share.Ref(), cairn.ErrPrecondition)
}

// planEndOfRecovery lets a recovering share continue with a replica, which may be the active one. The
// age of its data is unknown, so the window is its upper bound.
func planEndOfRecovery(share *cairn.Share, to *cairn.Replica) (fsm.Failover, error) {
	if to == nil {
		return fsm.Failover{}, fmt.Errorf("%s: no replica is known to have all writes since the recovery of the cluster; name the one to continue with: %w", share.Ref(), cairn.ErrPrecondition)
	}
	since := to.CreatedAt
	if point, ok := replica.ParseSyncPoint(to.Have.Synced); ok {
		since = point.At.UnixNano()
	}
	f := policy.Choice{To: &policy.Candidate{Row: to}, Loss: time.Duration(max(0, share.Restored-since))}.Failover(to)
	f.Forced = true
	return f, nil
}

// queryFreshestStandby returns the candidate with the newest sync point, and prefers those that are in
// sync. All that it queries must respond.
func (c *Controller) queryFreshestStandby(ctx context.Context, view *fsm.View, share *cairn.Share, chosen []policy.Candidate, to cairn.ReplicaID) (*policy.Candidate, error) {
	if slices.ContainsFunc(chosen, policy.Candidate.IsInSync) {
		chosen = slices.DeleteFunc(slices.Clone(chosen), func(s policy.Candidate) bool { return !s.IsInSync() })
	}
	queried := make([]*policy.Candidate, len(chosen))
	for i := range chosen {
		queried[i] = &chosen[i]
	}
	querySyncStates(ctx, c.config, queried)
	for _, s := range chosen {
		if s.QueryErr != nil {
			return nil, fmt.Errorf("%s: node %s does not report the lag of its replica (%v)%s: %w",
				share.Ref(), s.Node.Name, s.QueryErr, nameReplicaErrorHint(to), cairn.ErrUnavailable)
		}
	}
	best := c.config.roles(view).ForcedStandby(chosen)
	if best == nil {
		if slices.ContainsFunc(chosen, func(s policy.Candidate) bool { return fsm.IsFormerMirror(s.Row) }) {
			return nil, fmt.Errorf("%s: no standby has been copied since the retype; name a former mirror to continue with its older data: %w", share.Ref(), cairn.ErrPrecondition)
		}
		return nil, fmt.Errorf("%s: no replica has a sync point to start from: %w", share.Ref(), cairn.ErrPrecondition)
	}
	return best, nil
}

// nameReplicaErrorHint returns an error message suffix that advises the operator to name a target
// replica. It returns "" if the operator has named one.
func nameReplicaErrorHint(to cairn.ReplicaID) string {
	if to != "" {
		return ""
	}
	return "; name a replica to continue without that one"
}

// Force promotes a standby at an operator's request. It ignores the failover policy, the standby's
// sync state, and whether the active replica's node is up. It returns the time span of writes that
// stay behind on the old active replica. meta describes the operator's request, as for any command.
//
// The active replica's node may be up and learn of the failover late, so the share could have two
// writers. Force therefore withholds that node's lease first, and the node gets a new lease only
// after it has applied the failover. Until then, the node accepts no writes to any share that could
// have a second writer.
func (c *Controller) Force(ctx context.Context, meta fsm.Meta, share cairn.ShareID, to cairn.ReplicaID) (window time.Duration, err error) {
	first, err := c.planForcedFailover(ctx, share, to)
	if err != nil {
		return 0, err
	}
	view := c.config.Viewer.View()
	node, err := activeNode(view, share)
	if err != nil {
		return 0, err
	}
	ref := view.Share(share).Ref()
	holds, release := func() bool { return true }, func(uint64) {}
	// Withhold the lease only if the pool is present. The node cannot write to a missing pool, and
	// the state machine verifies that the pool is still missing.
	if !first.Missing {
		if holds, release, err = c.config.Leases.Withhold(ctx, node); err != nil {
			return 0, err
		}
	}
	// Plan the failover again, so that the data loss window includes the writes made until the
	// lease expired.
	final, err := c.planForcedFailover(ctx, share, first.Replica)
	if err == nil && (final.Epoch != first.Epoch || final.Missing != first.Missing) {
		err = fmt.Errorf("%s: its active replica has changed in the meantime; check again: %w", ref, cairn.ErrBusy)
	}
	if err == nil && !holds() {
		err = fmt.Errorf("%s: the leader has changed in the meantime; try again: %w", ref, cairn.ErrUnavailable)
	}
	if err != nil {
		release(0)
		return 0, err
	}
	// Do not abandon the proposal if the caller cancels. With an unknown outcome, the command may
	// still commit, so the node's lease would stay withheld for the rest of the term.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), c.config.Timing.Call)
	defer cancel()
	result, err := c.config.Applier.Apply(ctx, meta, &fsm.FailoverShares{Failovers: []fsm.Failover{final}})
	// These errors mean that the command was definitely not committed.
	notCommitted := errors.Is(err, cairn.ErrUnavailable) || errors.Is(err, cairn.ErrUpgrade)
	switch {
	case err == nil:
		release(result.Index)
	case notCommitted && !errors.Is(err, cairn.ErrUnknownOutcome):
		release(0)
	}
	if err != nil {
		return 0, err
	}
	switch {
	case result.Err != nil:
		return 0, result.Err
	case len(result.Each) > 0 && result.Each[0] != nil:
		return 0, result.Each[0]
	}
	c.failoverCount.Add(1)
	return time.Duration(final.Window), nil
}

// activeNode returns the node of a share's active replica.
func activeNode(v *fsm.View, id cairn.ShareID) (cairn.NodeID, error) {
	if share := v.Share(id); share != nil {
		if row := v.Replica(share.Active); row != nil {
			return row.Node, nil
		}
	}
	return "", fmt.Errorf("share or volume %q: %w", id, cairn.ErrNotFound)
}

// eligibleStandbys returns the candidates for a forced failover: the named standby, or all usable
// standbys if to is empty.
func eligibleStandbys(view *fsm.View, share *cairn.Share, to cairn.ReplicaID) (out []policy.Candidate, err error) {
	all := policy.Candidates(view, share)
	for _, s := range all {
		if s.IsComplete() && (to == "" && s.Row.Corrupt.Healthy() || s.Row.ID == to) {
			out = append(out, s)
		}
	}
	row := view.Replica(to)
	switch {
	case len(out) > 0:
		return out, nil
	case to == "" && len(all) == 0:
		return nil, fmt.Errorf("%s: has no other replica: %w", share.Ref(), cairn.ErrPrecondition)
	case to == "":
		lacks := "has no sync point"
		if view.MirrorSet(share.ID) != nil {
			lacks = "has no complete mirror"
		}
		return nil, fmt.Errorf("%s: no replica can take over: %s: %w", share.Ref(), policy.Describe(all, lacks), cairn.ErrPrecondition)
	case row == nil || row.Share != share.ID:
		return nil, fmt.Errorf("%s: has no replica %q: %w", share.Ref(), to, cairn.ErrNotFound)
	case to == share.Active:
		return nil, fmt.Errorf("%s: is the active replica already: %w", row.Ref(), cairn.ErrInvalid)
	}
	s := policy.Candidate{Row: row, Node: view.Node(row.Node)}
	return nil, fmt.Errorf("%s: cannot take over: %s: %w", row.Ref(), s.DescribeState("is ready"), cairn.ErrPrecondition)
}

// DownSince returns when this leader first saw the node as down, which is the latest time at which
// the node may have accepted a write. It returns the current time if the node is up or this node is
// a follower.
func (c *Controller) DownSince(node cairn.NodeID) time.Time {
	if t := c.term.Load(); t != nil {
		return t.outages.lastPossibleWriteTime(node)
	}
	return time.Now()
}
