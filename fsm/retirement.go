package fsm

import "github.com/cairn-storage/cairn"

// RetirementVersion is the command version from which nodes and pools can be retired, and a share
// records that it has given up a replica.
const RetirementVersion = 10

// Retire drains a node or freezes a pool, and makes the leader move all its replicas elsewhere.
// Undoing the drain or thawing the pool ends that. Exactly one field is set.
type Retire struct {
	Node cairn.NodeID
	Pool cairn.PoolID
}

func (*Retire) opCode() Op { return OpRetire }
func (c *Retire) idempotencyTarget() string {
	if c.Pool != "" {
		return "pool/" + string(c.Pool)
	}
	return "node/" + string(c.Node)
}

func (c *Retire) apply(tx *Tx) (string, error) {
	switch {
	case (c.Node == "") == (c.Pool == ""):
		return "", wrapf(cairn.ErrInvalid, "retirement: want either a node or a pool")
	case c.Pool != "":
		return string(c.Pool), c.retirePool(tx)
	}
	return string(c.Node), c.retireNode(tx)
}

func (c *Retire) retireNode(tx *Tx) error {
	old := tx.Node(c.Node)
	if old == nil {
		return notFoundError(cairn.KindNode, c.Node)
	}
	if row := *old; !row.IsRetiring {
		row.Draining, row.IsRetiring = true, true
		putRow(tx, tx.nodes, &row)
		tx.emitEvent("node.draining/retiring", "", row.Ref(), row.Name)
	}
	return nil
}

func (c *Retire) retirePool(tx *Tx) error {
	old := tx.Pool(c.Pool)
	if old == nil {
		return notFoundError(cairn.KindPool, c.Pool)
	}
	if row := *old; !row.IsRetiring {
		row.Frozen, row.IsRetiring = true, true
		putRow(tx, tx.pools, &row)
		tx.emitEvent("pool.frozen/retiring", "", row.Ref(), tx.poolLabel(&row))
	}
	return nil
}

func (v *View) isRetiring(r *cairn.Replica) bool {
	return v.Node(r.Node).IsRetiring || v.Pool(r.Pool).IsRetiring
}

// isRetiringWithSiblings reports whether a move takes a retiring replica to another node, while its
// share fails over only with the others of its server.
func (v *View) isRetiringWithSiblings(m *cairn.Move) bool {
	share, from, to := v.Share(m.Share), v.Replica(m.From), v.Replica(m.To)
	return v.isRetiring(from) && from.Node != to.Node && m.Type == "" && v.takesServerAlong(share, to.Node) && !v.isPartOfServerMove(share, m.ID)
}

// AwaitedSibling returns a share whose standby has yet to leave the same node as that of a running
// move, or nil. The move retains its old standby until then, so that one node can always take over all
// shares of their server. No share waits for one whose copy is complete, so there is no cycle.
func (v *View) AwaitedSibling(m *cairn.Move) *cairn.Share {
	isUsable := func(r *cairn.Replica) bool {
		return r != nil && r.State == cairn.ReplicaInSync && r.Want.Presence == cairn.Present && !v.IsLost(r)
	}
	from := v.Replica(m.From)
	if m.Lost || !isUsable(from) || !v.isRetiringWithSiblings(m) || v.StepOf(m) != MoveRemoves {
		return nil
	}
	for other := range v.LiveSharesOfServer(v.serverOf(v.Share(m.Share))) {
		r, move := v.ReplicaOn(other, from.Node), v.Move(other.ID)
		if !isUsable(r) || !v.isRetiring(r) || r.IsReplaced || isUsable(v.ReplicaOn(other, v.Replica(m.To).Node)) {
			continue
		}
		if !move.Running() || v.StepOf(move) == MoveCopies {
			return other
		}
	}
	return nil
}
