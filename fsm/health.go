package fsm

import (
	"cmp"
	"fmt"
	"iter"
	"slices"

	"github.com/cairn-storage/cairn"
)

// Conditions are pure functions of a view, so the API, the console and the metrics agree. No
// command reads them: their rules and texts can change without a command version.

// poolCritical is the fill level, in percent, from which writes to a pool are about to fail.
const poolCritical = 95

// ShareConditions returns why a share or volume is not healthy, worst first.
func (v *View) ShareConditions(s *cairn.Share) []cairn.Condition {
	if s.Bin.Closed && s.Status != cairn.StatusDeleting { // nothing is expected of the recycle bin
		return nil
	}
	var all []cairn.Condition
	if !s.Fault.Healthy() {
		all = append(all, v.faultCondition(s))
	}
	if !s.Deleted() {
		all = append(all, v.standbyConditions(s)...)
	}
	for snap := range v.snapshots.by(snapshotsFaulty, string(s.ID)+"\x00") {
		all = append(all, cairn.Condition{
			Health: cairn.HealthDegraded, Reason: cairn.ReasonSnapshotFault, Since: snap.Fault.At,
			Message: "snapshot " + snap.Name + ": " + snap.Fault.Message,
		})
		break // one example: a share can have thousands with the same cause
	}
	return v.withLoops(s.Ref(), s.Project, all)
}

// faultCondition rates the fault of a share's active replica.
func (v *View) faultCondition(s *cairn.Share) cairn.Condition {
	c := cairn.Condition{Health: cairn.HealthUnavailable, Reason: cairn.ReasonReplicaFault, Message: s.Fault.Message, Since: s.Fault.At}
	switch s.Fault.Code {
	case cairn.FaultNodeDown:
		c.Reason = cairn.ReasonNodeDown
	case cairn.FaultPool:
		c.Reason = cairn.ReasonPoolFault
	case cairn.FaultNoSpace, cairn.FaultInUse, cairn.FaultDataLoss, cairn.FaultUnsupport, cairn.FaultNoRevert:
		if active := v.Replica(s.Active); active != nil && len(active.Have.Locations) > 0 {
			c.Health = cairn.HealthDegraded // a change failed, but clients are served
		}
	}
	if s.Deleted() { // no client waits for it
		c.Health = cairn.HealthDegraded
	}
	return c
}

// standbyConditions returns a condition for each standby that could not take over.
func (v *View) standbyConditions(s *cairn.Share) (all []cairn.Condition) {
	protected := false
	for r := range v.ReplicasOf(s.ID) {
		if r.Role != cairn.RoleStandby || r.Want.Presence != cairn.Present {
			continue
		}
		node, pool := v.Node(r.Node), v.Pool(r.Pool)
		c := cairn.Condition{Health: cairn.HealthAtRisk, Reason: cairn.ReasonStandbyFault}
		standby := "the standby in pool " + v.poolRef(pool).Name
		switch move := v.Move(s.ID); {
		case node.State == cairn.NodeDown:
			c.Reason, c.Since = cairn.ReasonStandbyDown, node.DownAt
			c.Message = standby + " is unreachable: node " + node.Name + " is down"
		case !pool.Fault.Healthy():
			c.Message, c.Since = standby+": "+pool.Fault.Message, pool.Fault.At
		case !r.Have.Fault.Healthy():
			c.Message, c.Since = standby+": "+r.Have.Fault.Message, r.Have.Fault.At
		case r.State == cairn.ReplicaInSync:
			protected = true
			continue
		case move.Running() && move.To == r.ID && !move.Lost: // an additional replica
			continue
		default: // the replication loop reports it if the standby cannot catch up
			c.Health, c.Reason = cairn.HealthDegraded, cairn.ReasonStandbyOutOfSync
			c.Message, c.Since = standby+" is not in sync yet", cmp.Or(r.OutOfSyncAt, r.CreatedAt)
		}
		all = append(all, c)
	}
	for i := range all {
		if protected {
			all[i].Health = cairn.HealthDegraded
		}
	}
	return all
}

// PoolConditions returns why a pool is not healthy, worst first.
func (v *View) PoolConditions(p *cairn.Pool) []cairn.Condition {
	var all []cairn.Condition
	switch node := v.Node(p.Node); {
	case node.State == cairn.NodeDown:
		all = append(all, downCondition(node))
	case !p.Fault.Healthy():
		all = append(all, cairn.Condition{Health: cairn.HealthUnavailable, Reason: cairn.ReasonPoolFault, Message: p.Fault.Message, Since: p.Fault.At})
	case p.Filled > 0:
		c := cairn.Condition{
			Health: cairn.HealthDegraded, Reason: cairn.ReasonPoolFull, Since: p.FilledAt,
			Message: fmt.Sprintf("the pool has reached %d%% of its capacity", p.Filled),
		}
		if p.Filled >= poolCritical {
			c.Health = cairn.HealthAtRisk
		}
		all = append(all, c)
	}
	return v.withLoops(v.poolRef(p), "", all)
}

// NodeConditions returns why a node is not healthy, worst first.
func (v *View) NodeConditions(n *cairn.Node) []cairn.Condition {
	var all []cairn.Condition
	if n.State == cairn.NodeDown {
		down := downCondition(n)
		if f := v.LoopFailure(n.ID, cairn.LoopID{Loop: cairn.LoopState}); f != nil { // such as a full system disk
			down.Message += "; last report: " + f.Message
		}
		all = append(all, down)
	}
	return v.withLoops(n.Ref(), "", all)
}

func downCondition(n *cairn.Node) cairn.Condition {
	return cairn.Condition{Health: cairn.HealthUnavailable, Reason: cairn.ReasonNodeDown, Message: "node " + n.Name + " is down", Since: n.DownAt}
}

// withLoops adds the failing loops of a resource to its conditions, names the resource in each,
// and sorts them.
func (v *View) withLoops(ref cairn.Ref, project cairn.ProjectID, all []cairn.Condition) []cairn.Condition {
	for f := range v.failures.by(failuresByOwner, ref.ID+"\x00") {
		node := v.Node(f.Node)
		if node.State == cairn.NodeDown { // its last report may be outdated
			continue
		}
		all = append(all, cairn.Condition{
			Health: f.ID.Loop.Health(), Reason: f.ID.Loop.Reason(), Since: f.Since, LastSuccess: f.LastSuccess,
			Message: fmt.Sprintf("%s fails on node %s: %s", f.ID.Loop, node.Name, f.Message),
		})
	}
	for i := range all {
		all[i].Resource, all[i].Project = ref, project
	}
	slices.SortStableFunc(all, func(a, b cairn.Condition) int { return b.Health.Severity() - a.Health.Severity() })
	return all
}

// Conditions yields the conditions of all nodes, pools, groups, shares and volumes. The pools of a
// node that is down are left out. It reads indexes, so healthy shares cost nothing.
func (v *View) Conditions() iter.Seq[cairn.Condition] {
	return func(yield func(cairn.Condition) bool) {
		emit := func(conditions []cairn.Condition) bool {
			return !slices.ContainsFunc(conditions, func(c cairn.Condition) bool { return !yield(c) })
		}
		for n := range v.NodesByName() {
			if !emit(v.NodeConditions(n)) {
				return
			}
			for p := range v.PoolsOf(n.ID) {
				if n.State != cairn.NodeDown && !emit(v.PoolConditions(p)) {
					return
				}
			}
		}
		for _, id := range v.suspects() {
			if s := v.Share(cairn.ShareID(id)); s != nil && !emit(v.ShareConditions(s)) {
				return
			}
			if g := v.Group(cairn.GroupID(id)); g != nil && !emit(v.withLoops(g.Ref(), g.Project, nil)) {
				return
			}
		}
	}
}

// suspects returns the sorted IDs of all shares and groups that may have a condition.
func (v *View) suspects() (ids []string) {
	for s := range v.shares.by(sharesFaulty, "") {
		ids = append(ids, string(s.ID))
	}
	for r := range v.replicas.by(replicasOutOfSync, "") {
		ids = append(ids, string(r.Share))
	}
	for s := range v.snapshots.by(snapshotsFaulty, "") {
		ids = append(ids, string(s.Share))
	}
	for f := range v.failures.all("") {
		ids = append(ids, f.Owner)
	}
	for p := range v.Pools() {
		if !p.Fault.Healthy() { // its standbys count as in sync until their actors report
			for r := range v.ReplicasIn(p.ID) {
				ids = append(ids, string(r.Share))
			}
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// poolRef points to a pool by the name that commands accept.
func (v *View) poolRef(p *cairn.Pool) cairn.Ref {
	return cairn.Ref{Kind: cairn.KindPool, ID: string(p.ID), Name: v.poolLabel(p)}
}

// conditionStart returns the time to record for a condition that begins with this command.
func (tx *Tx) conditionStart() int64 {
	if !tx.knows(healthVersion) {
		return 0
	}
	return tx.meta.At
}

// faultyKey indexes only the rows that have a fault.
func faultyKey(f cairn.Fault, share cairn.ShareID) string {
	if f.Healthy() {
		return ""
	}
	return string(share) + "\x00"
}

func outOfSyncKey(r *cairn.Replica) string {
	if r.State != cairn.ReplicaOutOfSync {
		return ""
	}
	return string(r.Share) + "\x00"
}
