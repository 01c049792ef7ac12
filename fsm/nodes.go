package fsm

import (
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
)

// RegisterNode records that a node has joined or restarted. It updates the node's addresses, zone,
// labels and command version and marks it up, but keeps its other fields. Every new node
// except the first needs a consumed join token with its ID and name. A new witness replaces the
// former one.
type RegisterNode struct {
	Node cairn.Node
	// Forgot is the number of log entries that the node was missing at startup because its disk was
	// rolled back, or 0.
	Forgot uint64 `since:"3"`
}

// SetNodeState records the leader's decision that a node is up or down.
type SetNodeState struct {
	Node  cairn.NodeID
	State cairn.NodeState
	// Lost is set when an operator declares the node permanently lost. The node stays lost until it
	// rejoins with an empty data directory.
	Lost bool `since:"3"`
}

// ReportDuplicate records that Reporter rejected a second machine that claimed to be Node.
type ReportDuplicate struct {
	Reporter cairn.NodeID
	Node     cairn.NodeID
	Address  string
}

// DrainNode forbids new replicas on a node, or allows them again.
type DrainNode struct {
	Node     cairn.NodeID
	Draining bool
}

// RemoveNode permanently removes a node with its pools and join tokens. It rejects a node that
// hosts replicas unless Force is set. Shares whose only replica was on the node are then lost, and
// an event names each of them.
type RemoveNode struct {
	Node  cairn.NodeID
	Force bool
}

func (*RegisterNode) opCode() Op                  { return OpRegisterNode }
func (c *RegisterNode) idempotencyTarget() string { return "node/" + string(c.Node.ID) }

func (*SetNodeState) opCode() Op                  { return OpSetNodeState }
func (c *SetNodeState) idempotencyTarget() string { return "node/" + string(c.Node) }

func (*ReportDuplicate) opCode() Op                  { return OpReportDuplicate }
func (c *ReportDuplicate) idempotencyTarget() string { return "node/" + string(c.Node) }

func (*DrainNode) opCode() Op                  { return OpDrainNode }
func (c *DrainNode) idempotencyTarget() string { return "node/" + string(c.Node) }

func (*RemoveNode) opCode() Op                  { return OpRemoveNode }
func (c *RemoveNode) idempotencyTarget() string { return "node/" + string(c.Node) }

func (c *RegisterNode) apply(tx *Tx) (string, error) {
	row := c.Node
	if err := checkNode(tx, &row); err != nil {
		return "", err
	}
	row.State, row.Lost, row.DownAt = cairn.NodeUp, false, 0
	old := tx.Node(row.ID)
	if old == nil {
		if former := tx.Witness(); row.IsWitness && former != nil {
			tx.dropNode(former)
		}
		row.Draining, row.IsRetiring, row.JoinedAt = false, false, tx.meta.At
		putRow(tx, tx.nodes, &row)
		tx.emitEvent("node.joined", "", row.Ref(), row.Name, row.Address)
		return string(row.ID), nil
	}
	row.Draining, row.JoinedAt, row.ShareServers = old.Draining, old.JoinedAt, old.ShareServers
	row.MaintenanceUntil, row.IsRetiring = old.MaintenanceUntil, old.IsRetiring
	row.Second, row.Paths, row.RecoveryKey = old.Second, old.Paths, old.RecoveryKey
	if row.Portal == "" { // A node that has just started may not know yet that it can report one.
		row.Portal = old.Portal
	}
	// A node also registers when a pool changes, which says nothing about its links. A registration
	// clears blame, because it marks the node up.
	if !old.Network.IsBlamed && tx.hasVersion(lastingLinkFaultVersion) {
		row.Network = old.Network
	}
	if tx.hasVersion(HealingVersion) {
		row.RegisteredAt = tx.meta.At
	}
	putRow(tx, tx.nodes, &row)
	if old.Address != row.Address && row.Incarnation > old.Incarnation && tx.hasVersion(machinesVersion) {
		tx.emitEvent("node.moved", "", row.Ref(), row.Name, old.Address, row.Address)
	}
	if old.State != cairn.NodeUp {
		tx.emitEvent("node.up", "", row.Ref(), row.Name)
		tx.handleNodeStateChange(&row)
	}
	tx.markSharesResuming(row.ID)
	if c.Forgot > 0 {
		tx.emitEvent("node.rewound", "", row.Ref(), row.Name, c.Forgot)
	}
	return string(row.ID), nil
}

func (c *ReportDuplicate) apply(tx *Tx) (string, error) {
	old := tx.Node(c.Node)
	if old == nil {
		return "", notFoundError(cairn.KindNode, c.Node)
	}
	// Several members report the same copy, and its supervisor may keep restarting it.
	if old.DuplicateAddress != c.Address {
		row := *old
		row.DuplicateAddress = c.Address
		putRow(tx, tx.nodes, &row)
		tx.emitEvent("node.duplicate", "", row.Ref(), c.Address, row.Name, row.Address)
	}
	return string(c.Node), nil
}

func checkNode(tx *Tx, n *cairn.Node) error {
	if err := checkID(cairn.KindNode, n.ID); err != nil {
		return err
	}
	if err := cairn.CheckName("node", n.Name); err != nil {
		return err
	}
	if err := CheckLabels(n.Labels); err != nil {
		return fmt.Errorf("node %s: labels: %w", n.Name, err)
	}
	if err := CheckZone(n.Zone); err != nil {
		return err
	}
	old, named := tx.Node(n.ID), tx.NodeByName(n.Name)
	switch {
	case n.Address == "" || n.CommandVersion == 0:
		return wrapf(cairn.ErrInvalid, "node %s: address and command version are required", n.Name)
	case tx.Cluster() == nil:
		return wrapf(cairn.ErrPrecondition, "node %s: the cluster has not been initialised", n.Name)
	case named != nil && named.ID != n.ID && (!named.IsWitness || !n.IsWitness):
		return wrapf(cairn.ErrExists, "node %s: another member has this name, with identifier %s", n.Name, named.ID)
	case old != nil && old.Name != n.Name:
		return wrapf(cairn.ErrInvalid, "node %s: its name is %s; to rename a node, join it as a new one", n.Name, old.Name)
	case old != nil && old.IsWitness != n.IsWitness:
		return wrapf(cairn.ErrInvalid, "node %s: is %s; to change that, remove it and join it as a new node", n.Name, roleName(old.IsWitness))
	case old != nil && (old.Lost || n.Incarnation < old.Incarnation):
		return wrapf(cairn.ErrDenied, "node %s: was declared lost or replaced; to join again it needs a new token and an empty data directory", n.Name)
	case old == nil && tx.nodes.raw.len() > 0 && !tx.hasConsumedJoinToken(n):
		return wrapf(cairn.ErrDenied, "node %s: no join token was used for identifier %s", n.Name, n.ID)
	}
	return tx.checkNodeTakesNoServiceAddress(n)
}

// hasConsumedJoinToken reports whether a join token with the node's ID, name and role has been consumed.
func (tx *Tx) hasConsumedJoinToken(n *cairn.Node) bool {
	for token := range tx.Tokens() {
		if token.Node == n.ID && token.Name == n.Name && token.IsWitness == n.IsWitness && len(token.UsedBy) > 0 {
			return true
		}
	}
	return false
}

func (c *SetNodeState) apply(tx *Tx) (string, error) {
	old := tx.Node(c.Node)
	switch {
	case old == nil:
		return "", notFoundError(cairn.KindNode, c.Node)
	case c.State != cairn.NodeUp && c.State != cairn.NodeDown:
		return "", wrapf(cairn.ErrInvalid, "node %s: state %q: want up or down", old.Name, c.State)
	case (old.Lost || c.Lost) && c.State == cairn.NodeUp:
		return "", wrapf(cairn.ErrInvalid, "node %s: is lost, and cannot be up", old.Name)
	case old.State == c.State && !c.Lost:
		return string(c.Node), nil
	}
	row := *old
	row.State = c.State
	if c.State == cairn.NodeUp {
		row.DownAt = 0
	} else if old.State == cairn.NodeUp {
		row.DownAt = tx.healthConditionStartTime()
	}
	if c.Lost {
		tx.markNodeLost(&row)
	}
	putRow(tx, tx.nodes, &row)
	if old.State == c.State {
		return string(c.Node), nil
	}
	// Emit a single event for the node. One event per share would evict all other events.
	tx.emitEvent("node."+string(c.State), "", row.Ref(), row.Name)
	tx.handleNodeStateChange(&row)
	if c.State == cairn.NodeUp {
		tx.markSharesResuming(row.ID)
	}
	return string(c.Node), nil
}

// markNodeLost marks the node row as lost and raises its incarnation. The caller writes the row.
func (tx *Tx) markNodeLost(node *cairn.Node) {
	if !node.Lost {
		tx.emitEvent("node.lost", "", node.Ref(), node.Name)
	}
	node.Lost, node.Incarnation = true, max(tx.meta.At, node.Incarnation+1)
	node.Second, node.Paths = cairn.SecondInterfaces{}, cairn.PathFaults{}
}

// handleNodeStateChange updates the replicas, shares and tasks on a node that has gone down or come
// up.
func (tx *Tx) handleNodeStateChange(node *cairn.Node) {
	tx.refreshShareFaults(tx.ReplicasOn(node.ID))
	for _, r := range slices.Collect(tx.ReplicasOn(node.ID)) {
		switch {
		case r.Role == cairn.RoleActive && node.State == cairn.NodeDown:
			down := cairn.Fault{Code: cairn.FaultNodeDown, Message: "node " + node.Name + " is down"}
			tx.failPendingGroupSnapshot(tx.Share(r.Share), down)
			tx.notifyTasksOfNodeDown(r.Share, down)
		case r.Role != cairn.RoleStandby:
		case node.State == cairn.NodeDown:
			tx.handleStandbyDown(r)
		case tx.MirrorSet(r.Share) != nil:
			tx.notifyReplicaReconcilers(r.Share) // The primary reconnects to the mirror.
		case r.Have.InSync:
			// The node is back up. The standby's in-sync report predates the outage, so request a
			// new report.
			tx.updateDesiredState(r, nil)
		}
	}
	tx.stopWaitingFor(slices.Collect(tx.ReplicasOn(node.ID)))
}

// handleStandbyDown marks a standby on a down node as out of sync, fails a promotion to it, and
// lets operations that wait for it continue. It emits no replica event, because the node's event
// covers all its replicas.
func (tx *Tx) handleStandbyDown(r *cairn.Replica) {
	if tx.isPromotionTarget(r) {
		tx.cancelPromotion(tx.Task(r.Share), cairn.TaskFailed,
			cairn.Fault{Code: cairn.FaultNodeDown, At: tx.meta.At, Message: "node " + tx.Node(r.Node).Name + ", which it was to go to, is down"})
	}
	if r = tx.Replica(r.ID); r.State == cairn.ReplicaInSync {
		tx.setStandbySyncState(tx.Share(r.Share), r, cairn.ReplicaOutOfSync)
		tx.recordAbsence(tx.Replica(r.ID))
	} else if r.IsAsync && r.Have.InSync {
		row := *r
		row.Have.InSync = false
		putRow(tx, tx.replicas, &row)
	}
	tx.finishResizeIfComplete(r.Share)
	tx.finishReplicationWait(r.Share)
	tx.mirrored = append(tx.mirrored, r.Share)
}

func (c *DrainNode) apply(tx *Tx) (string, error) {
	old := tx.Node(c.Node)
	switch {
	case old == nil:
		return "", notFoundError(cairn.KindNode, c.Node)
	case old.Draining == c.Draining:
		return string(c.Node), nil
	}
	row := *old
	row.Draining, row.IsRetiring = c.Draining, false
	putRow(tx, tx.nodes, &row)
	if c.Draining {
		tx.emitEvent("node.draining", "", row.Ref(), row.Name)
	} else {
		tx.emitEvent("node.undrained", "", row.Ref(), row.Name)
	}
	return string(c.Node), nil
}

func (c *RemoveNode) apply(tx *Tx) (string, error) {
	node := tx.Node(c.Node)
	if node == nil {
		return "", notFoundError(cairn.KindNode, c.Node)
	}
	if tx.nodes.raw.len() == 1 {
		return "", wrapf(cairn.ErrPrecondition, "node %s: is the last node of the cluster", node.Name)
	}
	if !node.IsWitness && tx.Witness() != nil && tx.nodes.raw.len() == 2 {
		return "", wrapf(cairn.ErrPrecondition, "node %s: is the last storage node of the cluster", node.Name)
	}
	unused := tx.purgeRecycledOnLostReplicas(tx.ReplicasOn(c.Node))
	replicas := slices.Collect(tx.ReplicasOn(c.Node))
	if !unused && !c.Force {
		return "", cairn.CauseNodeNotEmpty.Wrap(wrapf(cairn.ErrInUse, "node %s: has %s; empty it first",
			node.Name, plural(len(replicas), "replica", "replicas")), node.Name)
	}
	for _, r := range replicas {
		share := tx.Share(r.Share)
		switch {
		case share.Active != r.ID || share.Restored != 0 || tx.survivingReplica(r) == nil:
		case share.Status == cairn.StatusCreating:
			return "", wrapf(cairn.ErrPrecondition, "node %s: %s is being created there; delete it first", node.Name, share.Ref())
		case share.Status == cairn.StatusAvailable:
			return "", cairn.CauseNodeIsActive.Wrap(wrapf(cairn.ErrPrecondition, "node %s: has the active replica of %s; promote another replica first",
				node.Name, share.Ref()), share.Ref(), share.Project)
		}
	}
	for _, r := range replicas {
		if err := tx.dropLostReplica(r, node); err != nil {
			return "", err
		}
	}
	tx.dropNode(node)
	return string(c.Node), nil
}

// dropNode removes a node that has no replicas, with its pools and join tokens.
func (tx *Tx) dropNode(node *cairn.Node) {
	for _, p := range slices.Collect(tx.PoolsOf(node.ID)) {
		tx.removePool(p)
	}
	for _, t := range slices.Collect(tx.Tokens()) {
		if t.Node == node.ID {
			removeRow(tx, tx.tokens, string(t.ID))
		}
	}
	tx.dropLoopFailures(node.ID)
	removeRow(tx, tx.nodes, string(node.ID))
	tx.emitEvent("node.removed", "", node.Ref(), node.Name)
}

// dropLostReplica removes a replica whose node or pool is being removed. It also removes the share
// if no other replica can continue it.
func (tx *Tx) dropLostReplica(r *cairn.Replica, node *cairn.Node) error {
	if tx.Replica(r.ID) == nil { // The share was already removed with another replica on this node.
		return nil
	}
	if r.Role == cairn.RoleActive {
		tx.abortRevert(r.Share, cairn.TaskFailed, cairn.Fault{Code: cairn.FaultNodeDown, Message: "node " + node.Name + " was removed"})
	}
	if other := tx.findReplacementReplica(r); other != nil {
		// If the dropped replica is active, make the replacement active. This happens only while
		// the share is being deleted or recovered, but even then a share needs an active replica.
		if share := tx.Share(r.Share); share.Active == r.ID {
			tx.switchActiveReplica(share, other, cairn.Divergence{})
			if share.Restored != 0 && tx.hasVersion(HistoryVersion) {
				tx.raiseEpoch(share.ID, restoreEpochJump) // wasLastActive must not trust this role.
			}
		} else if tx.isPromotionTarget(r) {
			tx.cancelPromotion(tx.Task(share.ID), cairn.TaskFailed, cairn.Fault{
				Code: cairn.FaultNodeDown, At: tx.meta.At, Message: "node " + node.Name + ", which it was to go to, was removed",
			})
		}
		tx.recordMissingZone(tx.Replica(r.ID))
		tx.countMissingAsyncStandby(tx.Replica(r.ID), +1)
		share := tx.Share(r.Share)
		tx.dropReplica(share, tx.Replica(r.ID))
		tx.emitEventForShare(share.ID, "replica.lost", share.Project, r.Ref(), share.Name, node.Name)
		tx.resumeAfterReplicaRemoval(share)
		return nil
	}
	share := *tx.Share(r.Share)
	wasDeleting := share.Status == cairn.StatusDeleting
	if !wasDeleting {
		if err := transitionStatus(share.Ref(), &share.Status, cairn.StatusDeleting); err != nil {
			return err
		}
	}
	if tx.dropShare(&share); wasDeleting { // Otherwise the disk may return, and needs the key.
		tx.dropKeyIfUnused(share.Key)
	}
	if share.Bin.At != 0 {
		return nil
	}
	tx.emitEvent("share.lost", share.Project, share.Ref(), share.Name, share.Size, node.Name)
	return nil
}

// survivingReplica returns another replica of the same share that survives the loss of r, or nil.
func (tx *Tx) survivingReplica(r *cairn.Replica) *cairn.Replica {
	for other := range tx.ReplicasOf(r.Share) {
		if tx.replicaSurvivesLossOf(other, r) {
			return other
		}
	}
	return nil
}

// findReplacementReplica returns a replica with which the share can continue when r is lost, or
// nil.
func (tx *Tx) findReplacementReplica(r *cairn.Replica) *cairn.Replica {
	for other := range tx.ReplicasOf(r.Share) {
		if tx.replicaSurvivesLossOf(other, r) && (tx.Share(r.Share).Active != r.ID || tx.canBecomeActive(other)) {
			return other
		}
	}
	return nil
}

// replicaSurvivesLossOf reports whether the replica "other" remains when replica r is lost. A
// replica on a lost node remains only after RestoreState, when all nodes are expected to rejoin.
func (tx *Tx) replicaSurvivesLossOf(other, r *cairn.Replica) bool {
	return other.ID != r.ID && !other.Want.IsConversionTarget && (!tx.Node(other.Node).Lost || tx.Share(r.Share).Restored != 0)
}
