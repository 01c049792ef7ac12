package fsm

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/policy/fitness"
)

// Health conditions are pure functions of a view, so the API, the console and the metrics agree. No
// command reads them, so their rules and texts can change without a command version.

// poolCritical is the usage level, in percent, at which writes to a pool are about to fail.
const poolCritical = 95

// ShareConditions returns the health problems of a share or volume, worst first.
func (v *View) ShareConditions(s *cairn.Share) []cairn.Condition {
	// A share in the recycle bin reports no health conditions, unless locks promise its data.
	if s.Bin.Closed && !s.Bin.HasLocks && s.Status != cairn.StatusDeleting {
		return nil
	}
	var all []cairn.Condition
	if !s.Fault.Healthy() {
		all = append(all, v.faultCondition(s))
	}
	if !s.Deleted() {
		if s.IsIncomplete() {
			all = append(all, cairn.Condition{Health: cairn.HealthDegraded, Reason: cairn.ReasonIncomplete, Since: s.Incomplete.Since, Message: describeIncomplete(s)})
		}
		all = append(all, v.serviceConditions(s)...)
		all = append(all, v.conversionConditions(s)...)
		all = append(all, v.encryptionConditions(s)...)
		all = append(all, v.refillConditions(s)...)
		all = append(all, v.copiesConditions(s)...)
		all = append(all, v.damageConditions(s)...)
		all = append(all, v.orphanConditions(s)...)
		all = append(all, fencedHostConditions(s)...)
		all = append(all, v.scrubConditions(s)...)
		all = append(all, v.verificationConditions(s)...)
		all = append(all, v.missedScheduleConditions(s)...)
		all = append(all, v.addressConditions(s)...)
		all = append(all, v.pathConditions(s)...)
		all = append(all, v.resumptionConditions(s)...)
		all = append(all, v.standbyConditions(s)...)
		all = append(all, v.missingReplicaConditions(s)...)
		// While a rebuilt cluster waits for its nodes, each has a condition, and the restore has one.
		if slices.ContainsFunc(all, func(c cairn.Condition) bool { return c.Reason == cairn.ReasonRestoring }) {
			all = slices.DeleteFunc(all, func(c cairn.Condition) bool { return c.Origin.State == cairn.OriginLost })
		}
		if server := v.serverOf(s); server != nil && !server.Fault.Healthy() && s.Fault.Healthy() {
			all = append(all, cairn.Condition{
				Health: cairn.HealthDegraded, Reason: cairn.ReasonServerFault, Since: server.Fault.At,
				Message: "share server " + server.Name + ": " + server.Fault.Message,
			})
		}
	}
	for snap := range scanIndex(v.snapshots, snapshotsFaulty, string(s.ID)+"\x00") {
		all = append(all, cairn.Condition{
			Health: cairn.HealthDegraded, Reason: cairn.ReasonSnapshotFault, Since: snap.Fault.At,
			Message: "snapshot " + snap.Name + ": " + snap.Fault.Message,
		})
		break // Report only one snapshot: thousands may have the same fault.
	}
	return v.appendLoopFailureConditions(s.Ref(), s.Project, all)
}

// faultCondition returns the health condition for the fault of a share's active replica.
func (v *View) faultCondition(s *cairn.Share) cairn.Condition {
	c := cairn.Condition{Health: cairn.HealthUnavailable, Reason: cairn.ReasonReplicaFault, Message: s.Fault.Message, Since: s.Fault.At}
	switch s.Fault.Code {
	case cairn.FaultNodeDown:
		c.Reason, c.Origin = cairn.ReasonNodeDown, v.originOfOutage(v.Replica(s.Active))
	case cairn.FaultPool:
		c.Reason, c.Origin = cairn.ReasonPoolFault, v.originOfOutage(v.Replica(s.Active))
	case cairn.FaultKey:
		c.Reason = cairn.ReasonKeyUnavailable
	case cairn.FaultNoSpace, cairn.FaultInUse, cairn.FaultDataLoss, cairn.FaultUnsupport, cairn.FaultNoRevert:
		if active := v.Replica(s.Active); active != nil && len(active.Have.Locations) > 0 {
			c.Health = cairn.HealthDegraded // A change failed, but clients are still served.
		}
	}
	// A deleted share has no clients, so its fault counts only as degraded.
	if s.Deleted() {
		c.Health = cairn.HealthDegraded
	}
	return c
}

// originOfOutage returns the node of a replica if that is down, or its pool if that has a fault.
func (v *View) originOfOutage(r *cairn.Replica) cairn.Origin {
	switch {
	case r == nil:
	case v.Node(r.Node).State == cairn.NodeDown:
		return originOfDownNode(v.Node(r.Node))
	case !v.Pool(r.Pool).Fault.Healthy():
		return cairn.Origin{State: cairn.OriginFailed, Name: v.poolRef(v.Pool(r.Pool)).Name}
	}
	return cairn.Origin{}
}

func originOfDownNode(n *cairn.Node) cairn.Origin {
	switch {
	case n.Lost:
		return cairn.Origin{State: cairn.OriginLost, Name: n.Name}
	case n.MaintenanceUntil != 0:
		return cairn.Origin{State: cairn.OriginMaintenance, Name: n.Name}
	}
	return cairn.Origin{State: cairn.OriginDown, Name: n.Name}
}

// copiesConditions returns a condition if a synchronous volume makes its hosts wait for mirrors or
// for space.
func (v *View) copiesConditions(s *cairn.Share) []cairn.Condition {
	if !v.expectsMirrors(s) {
		return nil
	}
	set := v.MirrorSet(s.ID)
	if set.HasEnoughCopies() {
		if v.isPrimaryOutOfSpace(s) {
			cause := "its pool is full"
			if len(set.Members) > 1 {
				cause = "too many pools of its replicas are full"
			}
			return []cairn.Condition{{
				Health: cairn.HealthUnavailable, Reason: cairn.ReasonPoolFull, Since: v.Pool(v.Replica(s.Active).Pool).FilledAt,
				Message: fmt.Sprintf("%s cannot write new data: %s", s.ClientNoun(), cause),
			}}
		}
		return nil
	}
	return []cairn.Condition{{
		Health: cairn.HealthUnavailable, Reason: cairn.ReasonTooFewCopies, Since: set.BlockedAt,
		Message: fmt.Sprintf("%s wait: %s in sync, and %s is %d", s.ClientNoun(), plural(len(set.Members), "replica is", "replicas are"), cairn.SpecMinCopies, set.MinCopies),
	}}
}

func (v *View) isPrimaryOutOfSpace(s *cairn.Share) bool {
	active := v.Replica(s.Active)
	return active != nil && active.Have.LacksSpace
}

// expectsMirrors reports whether s is a synchronous volume whose mirrors should be in sync. They are
// not while it is created or reverted.
func (v *View) expectsMirrors(s *cairn.Share) bool {
	return v.MirrorSet(s.ID) != nil && s.Status == cairn.StatusAvailable && v.RunningRevert(s.ID) == nil
}

// standbyConditions returns a condition for each standby that could not take over.
func (v *View) standbyConditions(s *cairn.Share) (all []cairn.Condition) {
	// The share survives another failure if it has usable standbys on enough other nodes.
	noun, usable, needed := "standby", make(map[cairn.NodeID]bool), int64(1)
	if set := v.MirrorSet(s.ID); set != nil {
		noun, needed = "mirror", set.MinCopies
	}
	awaited := v.describeAwaitedReplicas(s)
	for r := range v.ReplicasOf(s.ID) {
		if r.Role != cairn.RoleStandby || r.Want.Presence != cairn.Present || r.Want.IsConversionTarget {
			continue
		}
		node, pool := v.Node(r.Node), v.Pool(r.Pool)
		c := cairn.Condition{Health: cairn.HealthAtRisk, Reason: cairn.ReasonStandbyFault, Origin: v.originOfOutage(r)}
		standby := "the " + noun + " in pool " + v.poolRef(pool).Name
		if r.IsAsync {
			standby = "the standby in pool " + v.poolRef(pool).Name
		}
		switch move := v.Move(s.ID); {
		case node.State == cairn.NodeDown:
			c.Reason, c.Since = cairn.ReasonStandbyDown, node.DownAt
			c.Message = standby + " is unreachable: node " + node.Name + " is down"
		case !pool.Fault.Healthy():
			c.Message, c.Since = standby+": "+pool.Fault.Message, pool.Fault.At
		case !r.Have.Fault.Healthy():
			c.Message, c.Since = standby+": "+r.Have.Fault.Message, r.Have.Fault.At
		case awaited != "" && !r.IsAsync:
			c.Reason, c.Since = cairn.ReasonStandbyStale, s.Fault.At
			c.Message = standby + " waits for " + awaited + ": it may lack acknowledged writes, and must not serve older data"
		case r.State == cairn.ReplicaInSync:
			cause, since := fitness.Explain(v, r, fitness.Rate(v, r)&reportedDefects(pool))
			if cause == "" {
				usable[r.Node] = true
				continue
			}
			c.Message, c.Since, c.IsStandbyIntact = standby+" could not be served: "+cause, since, true
		case r.DisplayState() == cairn.ReplicaInSync:
			continue
		case move.Running() && move.To == r.ID && !move.Lost:
			// The target of a move is an extra replica, so its lag is not a health problem.
			continue
		case r.OutOfSyncAt != 0 && v.expectsMirrors(s):
			c.Reason, c.Message, c.Since = cairn.ReasonStandbyOutOfSync, standby+" was ejected and has not caught up", r.OutOfSyncAt
		default:
			// The standby is catching up. If it cannot, the replication loop reports the failure.
			c.Health, c.Reason = cairn.HealthDegraded, cairn.ReasonStandbyOutOfSync
			c.Message, c.Since = standby+" is not in sync yet", cmp.Or(r.OutOfSyncAt, r.CreatedAt)
		}
		c.Message += v.describeRepairDelay(s, r)
		all = append(all, c)
	}
	if active := v.Replica(s.Active); active != nil {
		delete(usable, active.Node)
	}
	for i := range all {
		if int64(len(usable)) >= needed {
			all[i].Health = cairn.HealthDegraded
		}
	}
	return all
}

// reportedDefects returns the defects of a standby in the pool that are conditions of its share, and
// that possiblyUnhealthyIDs finds. The node and the pool have conditions for the others.
func reportedDefects(p *cairn.Pool) fitness.Defects {
	if p.HasLostFeatures {
		return fitness.CannotServe
	}
	return fitness.FailedChecks
}

// PoolConditions returns the health problems of a pool, worst first.
func (v *View) PoolConditions(p *cairn.Pool) []cairn.Condition {
	var all []cairn.Condition
	switch node := v.Node(p.Node); {
	case node.State == cairn.NodeDown:
		all = append(all, nodeDownCondition(node))
	case !p.Fault.Healthy():
		all = append(all, cairn.Condition{Health: cairn.HealthUnavailable, Reason: cairn.ReasonPoolFault, Message: p.Fault.Message, Since: p.Fault.At})
	case p.Filled > 0:
		c := cairn.Condition{
			Health: cairn.HealthDegraded, Reason: cairn.ReasonPoolFull, Since: p.FilledAt,
			Message: fmt.Sprintf("the pool has reached %d%% of its capacity", p.Filled) + v.describeLocksIn(p.ID),
		}
		if p.Filled >= poolCritical {
			c.Health = cairn.HealthAtRisk
		}
		all = append(all, c)
	}
	all = append(all, v.slowPoolConditions(p)...)
	conditions := v.appendLoopFailureConditions(v.poolRef(p), "", all)
	if p.Fault.Code == cairn.FaultDisk {
		return conditions[:1] // The failed disk explains the loops that failed before it was noticed.
	}
	return conditions
}

// NodeConditions returns the health problems of a node, worst first.
func (v *View) NodeConditions(n *cairn.Node) []cairn.Condition {
	var all []cairn.Condition
	if n.State == cairn.NodeDown {
		down := nodeDownCondition(n)
		// The node's last reported failure, such as a full system disk, may explain the outage.
		if f := v.LoopFailure(n.ID, cairn.LoopID{Loop: cairn.LoopState}); f != nil {
			down.Message += "; last report: " + f.Message
		}
		if n.MaintenanceUntil != 0 {
			down.Message += "; it is in maintenance until " + time.Unix(0, n.MaintenanceUntil).UTC().Format(time.RFC3339)
		}
		all = append(all, down)
	}
	if n.Network.IsBlamed {
		all = append(all, cairn.Condition{
			Health: cairn.HealthDegraded, Reason: cairn.ReasonNodeUnreachable, Since: n.Network.Since,
			Message: fmt.Sprintf("node %s at %s has lost its connections to nodes that still reach each other (%s)", n.Name, n.Address, v.joinNodeNames(n.Network.Peers)),
		})
	}
	return v.appendLoopFailureConditions(n.Ref(), "", append(all, cutOffConditions(n)...))
}

func nodeDownCondition(n *cairn.Node) cairn.Condition {
	return cairn.Condition{
		Health: cairn.HealthUnavailable, Reason: cairn.ReasonNodeDown, Message: "node " + n.Name + " is down", Since: n.DownAt,
		IsWitness: n.IsWitness, Origin: originOfDownNode(n),
	}
}

// appendLoopFailureConditions appends a condition for each failing background loop of the resource.
// It then sets the resource and project of all conditions and sorts them, worst first.
func (v *View) appendLoopFailureConditions(ref cairn.Ref, project cairn.ProjectID, all []cairn.Condition) []cairn.Condition {
	for f := range scanIndex(v.failures, failuresByOwner, ref.ID+"\x00") {
		node := v.Node(f.Node)
		// The last report of a down node may be outdated, and pathConditions covers missing paths.
		if node.State == cairn.NodeDown || f.ID.Loop == cairn.LoopPath {
			continue
		}
		c := cairn.Condition{
			Health: f.ID.Loop.Health(), Reason: f.ID.Loop.Reason(), Since: f.Since, LastSuccess: f.LastSuccess,
			Message: fmt.Sprintf("%s fails on node %s: %s", f.ID.Loop, node.Name, f.Message),
		}
		if c.Reason == cairn.ReasonShareFull {
			if f.ID.Loop == cairn.LoopSpace && v.LoopFailure(f.Node, cairn.LoopID{Loop: cairn.LoopLastSpace, Instance: f.ID.Instance}) != nil {
				continue
			}
			c.Message, c.LastSuccess = f.Message, 0
		}
		all = append(all, c)
	}
	for i := range all {
		all[i].Resource, all[i].Project = ref, project
	}
	slices.SortStableFunc(all, func(a, b cairn.Condition) int { return b.Health.Severity() - a.Health.Severity() })
	return all
}

// Conditions yields the conditions of all nodes, pools, share servers, groups, shares and volumes.
// The pools and share servers of a node that is down are left out. It reads indexes, so healthy
// shares cost nothing.
func (v *View) Conditions() iter.Seq[cairn.Condition] {
	return func(yield func(cairn.Condition) bool) {
		emit := func(conditions []cairn.Condition) bool {
			return !slices.ContainsFunc(conditions, func(c cairn.Condition) bool { return !yield(c) })
		}
		if !emit(v.ownershipConditions()) || !emit(v.secondNetworkConditions()) {
			return
		}
		for n := range v.NodesByName() {
			if !emit(v.NodeConditions(n)) || !emit(v.linkConditions(n)) {
				return
			}
			for p := range v.PoolsOf(n.ID) {
				if n.State != cairn.NodeDown && !emit(v.PoolConditions(p)) {
					return
				}
			}
		}
		for server := range v.ShareServers("") {
			if v.Node(server.Node).State != cairn.NodeDown && !emit(v.ShareServerConditions(server)) {
				return
			}
		}
		if !emit(v.repositoryConditions()) {
			return
		}
		for _, id := range v.possiblyUnhealthyIDs() {
			if s := v.Share(cairn.ShareID(id)); s != nil && !emit(v.ShareConditions(s)) {
				return
			}
			if g := v.Group(cairn.GroupID(id)); g != nil && !emit(v.appendLoopFailureConditions(g.Ref(), g.Project, nil)) {
				return
			}
		}
	}
}

// possiblyUnhealthyIDs returns the sorted IDs of all shares and groups that may have a health
// condition.
func (v *View) possiblyUnhealthyIDs() (ids []string) {
	ids = slices.Concat(v.sharesThatMayLackAddress(), v.sharesThatMayLackPaths(), v.sharesThatMayMissSchedules())
	for s := range v.SharesBeingCreated() {
		ids = append(ids, string(s.ID))
	}
	for s := range scanIndex(v.shares, sharesFaulty, "") {
		ids = append(ids, string(s.ID))
	}
	for r := range scanIndex(v.replicas, replicasOutOfSync, "") {
		ids = append(ids, string(r.Share))
	}
	for _, r := range v.ReplicasThatCannotServe() {
		ids = append(ids, string(r.Share))
	}
	for set := range scanRows(v.mirrorSets, "") {
		if !set.HasEnoughCopies() || set.Scrub.Differences.Bytes > 0 || len(set.Scrub.Damage) > 0 || set.Encryption.IsPending() || v.isPrimaryOutOfSpace(v.Share(set.Share)) {
			ids = append(ids, string(set.Share))
		}
	}
	for s := range scanIndex(v.snapshots, snapshotsFaulty, "") {
		ids = append(ids, string(s.Share))
	}
	for f := range scanRows(v.failures, "") {
		ids = append(ids, f.Owner)
	}
	for server := range v.ShareServers("") {
		if !server.Fault.Healthy() {
			for s := range v.LiveSharesOfServer(server) {
				ids = append(ids, string(s.ID))
			}
		}
	}
	for p := range v.Pools() {
		// Include all shares in a faulty pool: their standbys still count as in sync until the node
		// reports otherwise.
		if !p.Fault.Healthy() || p.HasLostFeatures {
			for r := range v.ReplicasIn(p.ID) {
				ids = append(ids, string(r.Share))
			}
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// poolRef returns a reference to a pool, named "node/pool" as users specify it.
func (v *View) poolRef(p *cairn.Pool) cairn.Ref {
	return cairn.Ref{Kind: cairn.KindPool, ID: string(p.ID), Name: v.poolLabel(p)}
}

// healthConditionStartTime returns the start time to record for a health condition that this
// command causes. It returns 0 before healthVersion.
func (tx *Tx) healthConditionStartTime() int64 {
	if !tx.hasVersion(healthVersion) {
		return 0
	}
	return tx.meta.At
}

// shareIndexKeyIfFaulty returns the key for an index of faulty rows by share, or "" if the row has
// no fault.
func shareIndexKeyIfFaulty(f cairn.Fault, share cairn.ShareID) string {
	if f.Healthy() {
		return ""
	}
	return string(share) + "\x00"
}

func shareIndexKeyIfUnhealthy(s *cairn.Share) string {
	if s.IsIncomplete() || s.LacksReplicasSince != 0 || s.ReducedAt != 0 || s.ResumingSince != 0 || len(s.Orphans) > 0 || len(s.FencedHosts) > 0 {
		return string(s.ID) + "\x00"
	}
	return shareIndexKeyIfFaulty(s.Fault, s.ID)
}

func shareIndexKeyIfOutOfSync(r *cairn.Replica) string {
	if r.State != cairn.ReplicaOutOfSync && r.Verification.Difference == "" && r.Verification.Obstacle == "" {
		return ""
	}
	return string(r.Share) + "\x00"
}
