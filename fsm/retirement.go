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
