package fsm

import (
	"iter"
	"slices"

	"github.com/cairn-storage/cairn"
)

// ReportLoops reports which background loops of a node have begun to fail and which have
// recovered. It is idempotent. A failure that is already recorded gets the new message and keeps
// its start time.
type ReportLoops struct {
	Node      cairn.NodeID
	Failing   []cairn.LoopFailure
	Recovered []cairn.LoopID
}

func (*ReportLoops) opCode() Op                  { return OpReportLoops }
func (c *ReportLoops) idempotencyTarget() string { return "node/" + string(c.Node) }

func (c *ReportLoops) apply(tx *Tx) (string, error) {
	node := tx.Node(c.Node)
	if node == nil {
		return "", notFoundError(cairn.KindNode, c.Node)
	}
	for _, id := range c.Recovered {
		old := getRow(tx.failures, loopFailureKey(c.Node, id))
		if old == nil {
			continue
		}
		removeRow(tx, tx.failures, loopFailureKey(c.Node, id))
		if s := tx.Share(cairn.ShareID(old.Owner)); id.Loop == cairn.LoopBackup && s != nil && tx.BackupPlanOf(s) == (cairn.BackupPlan{}) {
			continue // The loop stopped because its schedule was removed, so emit no recovery event.
		}
		if ref, project, ok := tx.ResourceByID(old.Owner); ok && hasEvents(id.Loop) {
			tx.emitEvent("loop.recovered", project, ref, ref, id.Loop, node.Name)
		}
	}
	for _, row := range c.Failing {
		if row.Node != c.Node {
			return "", wrapf(cairn.ErrDenied, "node %s: reports for node %s", c.Node, row.Node)
		}
		ref, project, ok := tx.ResourceByID(row.Owner)
		if !ok { // Ignore the failure: the loop's resource was deleted after the node observed it.
			continue
		}
		row.Message = truncateMessage(row.Message)
		if old := getRow(tx.failures, loopFailureKey(c.Node, row.ID)); old != nil {
			row.Since, row.LastSuccess = old.Since, old.LastSuccess
		} else if hasEvents(row.ID.Loop) {
			tx.emitEvent("loop.failing", project, ref, ref, row.ID.Loop, node.Name, row.Message)
		}
		putRow(tx, tx.failures, &row)
	}
	return string(c.Node), nil
}

// hasEvents is false for cairn.LoopPath, which also fails on spare nodes that no host needs yet.
func hasEvents(loop cairn.Loop) bool { return loop != cairn.LoopPath }

// dropLoopFailures removes the recorded loop failures of a node that will never report again.
func (tx *Tx) dropLoopFailures(node cairn.NodeID) {
	for _, f := range slices.Collect(tx.LoopFailuresOn(node)) {
		removeRow(tx, tx.failures, loopFailureKey(f.Node, f.ID))
	}
}

func loopFailureKey(node cairn.NodeID, id cairn.LoopID) string {
	return string(node) + "/" + string(id.Loop) + "/" + id.Instance
}

// LoopFailuresOn yields the failures of background loops that a node has reported.
func (v *View) LoopFailuresOn(node cairn.NodeID) iter.Seq[*cairn.LoopFailure] {
	return scanRows(v.failures, string(node)+"/")
}

// LoopFailure returns the recorded failure of a node's loop.
func (v *View) LoopFailure(node cairn.NodeID, id cairn.LoopID) *cairn.LoopFailure {
	return getRow(v.failures, loopFailureKey(node, id))
}

// ResourceByID returns the share, group, share server, pool or node with the ID, and its project.
func (v *View) ResourceByID(id string) (ref cairn.Ref, project cairn.ProjectID, ok bool) {
	if s := v.Share(cairn.ShareID(id)); s != nil {
		return s.Ref(), s.Project, true
	}
	if g := v.Group(cairn.GroupID(id)); g != nil {
		return g.Ref(), g.Project, true
	}
	if s := v.ShareServer(cairn.ShareServerID(id)); s != nil {
		return s.Ref(), s.Project, true
	}
	if p := v.Pool(cairn.PoolID(id)); p != nil {
		return v.poolRef(p), "", true
	}
	if n := v.Node(cairn.NodeID(id)); n != nil {
		return n.Ref(), "", true
	}
	return cairn.Ref{}, "", false
}
