// Package handover holds the logic that failovers and drains share: which standbys can become
// active, and why a share is waiting. It makes no decisions itself.
package handover

import (
	"fmt"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// Standby is a standby replica that is a candidate for promotion.
type Standby struct {
	Row      *cairn.Replica
	Node     *cairn.Node
	QueryErr error  // Error from querying the standby's node, if the query failed.
	Obstacle string // Obstacle explains why the standby cannot serve the share now. It is "" if no problem is known.
}

// Standbys returns the replicas of a share that are not active.
func Standbys(view *fsm.View, share *cairn.Share) (out []Standby) {
	for row := range view.ReplicasOf(share.ID) {
		if row.ID != share.Active {
			s := Standby{Row: row, Node: view.Node(row.Node)}
			if err := view.CheckPoolCanExport(row); err != nil {
				s.Obstacle = "cannot be served: " + err.Error()
			}
			out = append(out, s)
		}
	}
	return out
}

// IsComplete reports whether the replica's data exists in a working pool on a node that is up.
func (s Standby) IsComplete() bool {
	have := s.Row.Have
	return s.Node.State == cairn.NodeUp && s.Row.Want.Presence == cairn.Present && have.Presence == cairn.Present &&
		have.Fault.Code != cairn.FaultMissing && have.Fault.Code != cairn.FaultPool
}

// IsReady reports whether the replica may become active without force.
func (s Standby) IsReady() bool {
	return s.IsComplete() && s.Row.State == cairn.ReplicaInSync && s.Obstacle == ""
}

// DescribeState explains why the standby cannot become active. If the standby is ready, it returns
// "node <name> " followed by fallback.
func (s Standby) DescribeState(fallback string) string {
	switch {
	case s.Node.State != cairn.NodeUp:
		return fmt.Sprintf("node %s is %s", s.Node.Name, s.Node.State)
	case s.Row.Want.Presence != cairn.Present:
		return "the replica on node " + s.Node.Name + " is being removed"
	case s.Row.Have.Presence != cairn.Present:
		return "the replica on node " + s.Node.Name + " has never been complete"
	case s.Row.Have.Fault.Code == cairn.FaultMissing:
		return "the replica on node " + s.Node.Name + " " + s.Row.Have.Fault.Message
	case s.Row.Have.Fault.Code == cairn.FaultPool:
		return "the pool of the replica on node " + s.Node.Name + " is missing"
	case !s.Row.Corrupt.Healthy():
		return "the replica on node " + s.Node.Name + " is corrupt"
	case s.Obstacle != "":
		return "the replica on node " + s.Node.Name + " " + s.Obstacle
	case s.Row.State != cairn.ReplicaInSync:
		return fmt.Sprintf("the replica on node %s is %s", s.Node.Name, s.Row.State)
	case s.QueryErr != nil:
		return fmt.Sprintf("node %s does not respond: %v", s.Node.Name, s.QueryErr)
	}
	return "node " + s.Node.Name + " " + fallback
}

// DescribeStandbys joins the DescribeState texts of all standbys.
func DescribeStandbys[S interface{ DescribeState(string) string }](standbys []S, fallback string) string {
	var texts []string
	for _, s := range standbys {
		texts = append(texts, s.DescribeState(fallback))
	}
	return strings.Join(texts, "; ")
}
