// Package handover holds the logic that failovers, drains, promotions and their dry runs share:
// which standbys can become active, and why a share is waiting. It makes no decisions itself.
package handover

import (
	"fmt"
	"slices"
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

	isLastResort bool // Some clients could use the standby despite its obstacle.
}

// NewStandby returns a standby with the obstacle that the replicated state shows, if any.
func NewStandby(view *fsm.View, row *cairn.Replica) Standby {
	s := Standby{Row: row, Node: view.Node(row.Node)}
	if err := view.CheckPoolCanExport(row); err != nil {
		s.Obstacle = "cannot be served: " + err.Error()
	} else if f := view.ServiceFailure(row); f != nil {
		share := view.Share(row.Share)
		isLink := f.ID.Loop == cairn.LoopLink
		// If the active replica's node lacks the link too, a change of roles costs nothing.
		if !isLink || view.LoopFailure(view.Replica(share.Active).Node, f.ID) == nil {
			// Hosts can reach an NBD volume through any node, and a firewall may block only nodes.
			s.isLastResort = isLink && !share.Protocol.Traits().Gated || f.ID.Loop == cairn.LoopPort
			s.Obstacle = "cannot be served: " + f.Message
		}
	}
	switch active := view.Replica(view.Share(row.Share).Active); {
	case s.Obstacle != "":
	case s.Node.IsStopping && s.Node.State == cairn.NodeUp:
		s.Obstacle, s.isLastResort = "cannot be served: the node is stopping", true
	case s.Node.Network.IsBlamed:
		s.Obstacle, s.isLastResort = "is not reached by several nodes", true
	case active != nil && view.Node(active.Node).State == cairn.NodeUp && view.IsLinkBroken(active.Node, row.Node):
		// A planned promotion would block writes while it waits for the standby.
		s.Obstacle, s.isLastResort = "cannot reach node "+view.Node(active.Node).Name, true
	}
	return s
}

// Standbys returns the replicas of a share that are not active.
func Standbys(view *fsm.View, share *cairn.Share) (out []Standby) {
	for row := range view.ReplicasOf(share.ID) {
		if row.ID != share.Active {
			out = append(out, NewStandby(view, row))
		}
	}
	return out
}

// FailoverStandbys is like Standbys, for a share that has lost its active replica. If no standby is
// ready, it accepts those that could serve some clients.
func FailoverStandbys(view *fsm.View, share *cairn.Share) []Standby {
	all := Standbys(view, share)
	if !slices.ContainsFunc(all, Standby.IsReady) {
		for i := range all {
			if all[i].isLastResort {
				all[i].Obstacle = ""
			}
		}
	}
	return all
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
