package fsm

import (
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
)

// RegisterNode announces a node, or that it came back: addresses, zone, labels and command version are taken over, its
// state becomes up, and Draining and JoinedAt stay. A new node needs a consumed join token of its ID and name, unless it is
// the first of the cluster.
type RegisterNode struct {
	Node cairn.Node
	// Forgot is how many log entries the node had lost when it started, because its disk went back in time; 0 if it did not.
	Forgot uint64 `since:"3"`
}

// SetNodeState records the leader's decision that a node is up or down.
type SetNodeState struct {
	Node  cairn.NodeID
	State cairn.NodeState
	// Lost is decided by an operator who says that the node is gone for good. It stands until the node joins again with an empty data directory.
	Lost bool `since:"3"`
}

// DrainNode stops, or allows again, new replicas on a node.
type DrainNode struct {
	Node     cairn.NodeID
	Draining bool
}

// RemoveNode forgets a node for good, with its pools and join tokens. A node that hosts replicas is refused unless Force is
// set; then shares whose only copy was there are lost, and an event names each.
type RemoveNode struct {
	Node  cairn.NodeID
	Force bool
}

func (*RegisterNode) op() Op           { return OpRegisterNode }
func (c *RegisterNode) target() string { return "node/" + string(c.Node.ID) }

func (*SetNodeState) op() Op           { return OpSetNodeState }
func (c *SetNodeState) target() string { return "node/" + string(c.Node) }

func (*DrainNode) op() Op           { return OpDrainNode }
func (c *DrainNode) target() string { return "node/" + string(c.Node) }

func (*RemoveNode) op() Op           { return OpRemoveNode }
func (c *RemoveNode) target() string { return "node/" + string(c.Node) }

func (c *RegisterNode) apply(tx *Tx) (string, error) {
	row := c.Node
	if err := checkNode(tx, &row); err != nil {
		return "", err
	}
	row.State, row.Lost, row.DownAt = cairn.NodeUp, false, 0
	old := tx.Node(row.ID)
	if old == nil {
		row.Draining, row.JoinedAt = false, tx.meta.At
		put(tx, tx.nodes, &row)
		tx.event("node.joined", "", row.Ref(), row.Name, row.Address)
		return string(row.ID), nil
	}
	row.Draining, row.JoinedAt = old.Draining, old.JoinedAt
	put(tx, tx.nodes, &row)
	if old.State != cairn.NodeUp {
		tx.event("node.up", "", row.Ref(), row.Name)
		tx.turned(&row)
	}
	if c.Forgot > 0 {
		tx.event("node.rewound", "", row.Ref(), row.Name, c.Forgot)
	}
	return string(row.ID), nil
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
		return cause(cairn.ErrInvalid, "node %s: address and command version are required", n.Name)
	case tx.Cluster() == nil:
		return cause(cairn.ErrPrecondition, "node %s: the cluster has not been initialised", n.Name)
	case named != nil && named.ID != n.ID:
		return cause(cairn.ErrExists, "node %s: another member has this name, with identifier %s", n.Name, named.ID)
	case old != nil && old.Name != n.Name:
		return cause(cairn.ErrInvalid, "node %s: its name is %s; a node is renamed by joining anew", n.Name, old.Name)
	case old != nil && (old.Lost || n.Incarnation < old.Incarnation):
		return cause(cairn.ErrDenied, "node %s: the cluster has gone on without it; to join again it needs a new token and an empty data directory", n.Name)
	case old == nil && tx.nodes.len() > 0 && !tx.mayJoin(n):
		return cause(cairn.ErrDenied, "node %s: no join token was used for identifier %s", n.Name, n.ID)
	}
	return nil
}

// mayJoin reports whether a join token of the node's ID and name was consumed.
func (tx *Tx) mayJoin(n *cairn.Node) bool {
	for token := range tx.Tokens() {
		if token.Node == n.ID && token.Name == n.Name && len(token.UsedBy) > 0 {
			return true
		}
	}
	return false
}

func (c *SetNodeState) apply(tx *Tx) (string, error) {
	old := tx.Node(c.Node)
	switch {
	case old == nil:
		return "", missing(cairn.KindNode, c.Node)
	case c.State != cairn.NodeUp && c.State != cairn.NodeDown:
		return "", cause(cairn.ErrInvalid, "node %s: state %q: want up or down", old.Name, c.State)
	case (old.Lost || c.Lost) && c.State == cairn.NodeUp:
		return "", cause(cairn.ErrInvalid, "node %s: is lost, and cannot be up", old.Name)
	case old.State == c.State && !c.Lost:
		return string(c.Node), nil
	}
	row := *old
	row.State = c.State
	if c.State == cairn.NodeUp {
		row.DownAt = 0
	} else if old.State == cairn.NodeUp {
		row.DownAt = tx.conditionStart()
	}
	if c.Lost {
		tx.giveUp(&row)
	}
	put(tx, tx.nodes, &row)
	if old.State == c.State {
		return string(c.Node), nil
	}
	// One event for the node: one for each share would push everything else out of the journal.
	tx.event("node."+string(c.State), "", row.Ref(), row.Name)
	tx.turned(&row)
	return string(c.Node), nil
}

// giveUp declares a node lost.
func (tx *Tx) giveUp(node *cairn.Node) {
	if !node.Lost {
		tx.event("node.lost", "", node.Ref(), node.Name)
	}
	node.Lost, node.Incarnation = true, max(tx.meta.At, node.Incarnation+1)
}

// turned settles what follows for the replicas of a node from its going down or coming up.
func (tx *Tx) turned(node *cairn.Node) {
	tx.refault(tx.ReplicasOn(node.ID))
	for _, r := range slices.Collect(tx.ReplicasOn(node.ID)) {
		switch {
		case r.Role == cairn.RoleActive && node.State == cairn.NodeDown:
			down := cairn.Fault{Code: cairn.FaultNodeDown, Message: "node " + node.Name + " is down"}
			tx.failCuts(tx.Share(r.Share), down)
			tx.abortRevert(r.Share, cairn.TaskFailed, down)
			tx.failLeases(r.Share, down)
			if tx.promotes(r) {
				tx.rollBack(tx.Task(r.Share), down)
			}
		case r.Role != cairn.RoleStandby:
		case node.State == cairn.NodeDown:
			tx.strand(r)
		case r.Have.InSync: // it said so of a time that is over: it must answer anew
			tx.wantOf(r, nil)
		}
	}
}

// strand: a standby on a node that is down follows nobody. What waits for it goes on without it. There is no event for
// each: that of the node says it.
func (tx *Tx) strand(r *cairn.Replica) {
	if tx.promotes(r) {
		tx.callOff(tx.Task(r.Share), cairn.TaskFailed,
			cairn.Fault{Code: cairn.FaultNodeDown, At: tx.meta.At, Message: "node " + tx.Node(r.Node).Name + ", which it was to go to, is down"})
	}
	if r = tx.Replica(r.ID); r.State == cairn.ReplicaInSync {
		tx.stand(tx.Share(r.Share), r, cairn.ReplicaOutOfSync)
	}
	tx.settleResize(r.Share)
}

func (c *DrainNode) apply(tx *Tx) (string, error) {
	old := tx.Node(c.Node)
	switch {
	case old == nil:
		return "", missing(cairn.KindNode, c.Node)
	case old.Draining == c.Draining:
		return string(c.Node), nil
	}
	row := *old
	row.Draining = c.Draining
	put(tx, tx.nodes, &row)
	if c.Draining {
		tx.event("node.draining", "", row.Ref(), row.Name)
	} else {
		tx.event("node.undrained", "", row.Ref(), row.Name)
	}
	return string(c.Node), nil
}

func (c *RemoveNode) apply(tx *Tx) (string, error) {
	node := tx.Node(c.Node)
	if node == nil {
		return "", missing(cairn.KindNode, c.Node)
	}
	if tx.nodes.len() == 1 {
		return "", cause(cairn.ErrPrecondition, "node %s: is the last node of the cluster", node.Name)
	}
	unused := tx.goneWithBin(tx.ReplicasOn(c.Node))
	replicas := slices.Collect(tx.ReplicasOn(c.Node))
	if !unused && !c.Force {
		return "", cairn.CauseNodeNotEmpty.Wrap(cause(cairn.ErrInUse, "node %s: has %s; empty it first",
			node.Name, plural(len(replicas), "replica", "replicas")), node.Name)
	}
	for _, r := range replicas {
		share := tx.Share(r.Share)
		switch {
		case share.Active != r.ID || share.Restored != 0 || tx.otherThan(r) == nil:
		case share.Status == cairn.StatusCreating:
			return "", cause(cairn.ErrPrecondition, "node %s: %s is being created there; delete it first", node.Name, share.Ref())
		case share.Status == cairn.StatusAvailable:
			return "", cause(cairn.ErrPrecondition, "node %s: has the active replica of %s; promote another replica first", node.Name, share.Ref())
		}
	}
	for _, r := range replicas {
		if err := tx.lose(r, node); err != nil {
			return "", err
		}
	}
	for _, p := range slices.Collect(tx.PoolsOf(c.Node)) {
		remove(tx, tx.pools, string(p.ID))
	}
	for _, t := range slices.Collect(tx.Tokens()) {
		if t.Node == c.Node {
			remove(tx, tx.tokens, string(t.ID))
		}
	}
	tx.dropLoopFailures(c.Node)
	remove(tx, tx.nodes, string(c.Node))
	tx.event("node.removed", "", node.Ref(), node.Name)
	return string(c.Node), nil
}

// lose forgets a replica with its node, and the share if that was its last copy.
func (tx *Tx) lose(r *cairn.Replica, node *cairn.Node) error {
	if tx.Replica(r.ID) == nil { // its share was lost with another replica on this node
		return nil
	}
	if r.Role == cairn.RoleActive {
		tx.abortRevert(r.Share, cairn.TaskFailed, cairn.Fault{Code: cairn.FaultNodeDown, Message: "node " + node.Name + " was removed"})
	}
	if other := tx.heirOf(r); other != nil {
		if share := tx.Share(r.Share); share.Active == r.ID { // the share is being deleted or compared, and always needs an active one
			tx.lead(share, other, cairn.Keep{})
		} else if tx.promotes(r) {
			tx.callOff(tx.Task(share.ID), cairn.TaskFailed, cairn.Fault{
				Code: cairn.FaultNodeDown, At: tx.meta.At, Message: "node " + node.Name + ", which it was to go to, was removed",
			})
		}
		share := tx.Share(r.Share)
		tx.dropReplica(share, tx.Replica(r.ID))
		tx.eventOf(share.ID, "replica.lost", share.Project, r.Ref(), share.Name, node.Name)
		tx.without(share)
		return nil
	}
	share := *tx.Share(r.Share)
	if share.Status != cairn.StatusDeleting {
		if err := become(share.Ref(), &share.Status, cairn.StatusDeleting); err != nil {
			return err
		}
	}
	tx.dropShare(&share)
	if share.Bin.At != 0 {
		return nil
	}
	tx.event("share.lost", share.Project, share.Ref(), share.Name, share.Size, node.Name)
	return nil
}

// otherThan returns another replica of the same share, or nil.
func (tx *Tx) otherThan(r *cairn.Replica) *cairn.Replica {
	for other := range tx.ReplicasOf(r.Share) {
		if tx.outlives(other, r) {
			return other
		}
	}
	return nil
}

// heirOf returns a replica with which the share can continue when r is lost, or nil.
func (tx *Tx) heirOf(r *cairn.Replica) *cairn.Replica {
	for other := range tx.ReplicasOf(r.Share) {
		if tx.outlives(other, r) && (tx.Share(r.Share).Active != r.ID || tx.mayLead(other)) {
			return other
		}
	}
	return nil
}

// outlives reports whether other remains when r is lost. Replicas on lost nodes count only after a restore, from which all nodes come back.
func (tx *Tx) outlives(other, r *cairn.Replica) bool {
	return other.ID != r.ID && (!tx.Node(other.Node).Lost || tx.Share(r.Share).Restored != 0)
}
