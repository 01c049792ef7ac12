package fsm

import "github.com/cairn-storage/cairn"

// CleanStopVersion is the command version from which a stopping node hands its shares over.
const CleanStopVersion = 10

// ReportStopping records that a node's server is about to exit.
type ReportStopping struct {
	Node cairn.NodeID
	// RegisteredAt must equal that of the node, so that a delayed report cannot mark the next process.
	RegisteredAt int64
}

// HandOverShare is a stopping node's request for the planned promotion of a share that it serves.
type HandOverShare struct {
	Node      cairn.NodeID
	Promotion PromoteShare
}

func (*ReportStopping) opCode() Op                  { return OpReportStopping }
func (c *ReportStopping) idempotencyTarget() string { return "node/" + string(c.Node) }

func (*HandOverShare) opCode() Op                  { return OpHandOverShare }
func (c *HandOverShare) idempotencyTarget() string { return c.Promotion.idempotencyTarget() }

func (c *ReportStopping) apply(tx *Tx) (string, error) {
	switch old := tx.Node(c.Node); {
	case old == nil:
		return "", notFoundError(cairn.KindNode, c.Node)
	case old.RegisteredAt != c.RegisteredAt:
		return "", wrapf(cairn.ErrStale, "node %s: has registered again", old.Name)
	case !old.IsStopping:
		row := *old
		row.IsStopping = true
		putRow(tx, tx.nodes, &row)
		tx.emitEvent("node.stopping", "", row.Ref(), row.Name)
	}
	return string(c.Node), nil
}

func (c *HandOverShare) apply(tx *Tx) (string, error) {
	switch share, to := tx.Share(c.Promotion.Share), tx.Replica(c.Promotion.Replica); {
	case share == nil || to == nil: // The promotion returns the error.
	case tx.Replica(share.Active).Node != c.Node || !tx.Node(c.Node).IsStopping:
		return "", wrapf(cairn.ErrStale, "%s: node %s does not serve it, or is not stopping", share.Ref(), c.Node)
	case tx.Node(to.Node).IsStopping:
		return "", wrapf(cairn.ErrPrecondition, "%s: node %s is stopping too", share.Ref(), tx.Node(to.Node).Name)
	}
	task, err := c.Promotion.apply(tx)
	if err == nil {
		tx.setDisplaced(c.Promotion.Share, true)
	}
	return task, err
}
