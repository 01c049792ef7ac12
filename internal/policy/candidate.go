package policy

import (
	"fmt"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy/fitness"
)

// Candidate is a standby, with what is known about its fitness and its data.
type Candidate struct {
	Row      *cairn.Replica
	Node     *cairn.Node
	QueryErr error  // Error from querying the standby's node, if the query failed.
	Obstacle string // Obstacle explains why the standby cannot serve the share now. It is "" if no problem is known.
	// SyncPoint is the newest sync point that the node has reported, or "". The standby has all
	// writes until AsOf.
	SyncPoint cairn.SnapshotID
	AsOf      time.Time

	defects   fitness.Defects
	grade     fitness.Grade
	isCutOff  bool // The active replica's node is up, and does not reach the standby.
	dataClass int  // The chooser prefers a lower class.
}

// NewCandidate rates a standby by the replicated state.
func NewCandidate(v *fsm.View, row *cairn.Replica) Candidate {
	c := Candidate{Row: row, Node: v.Node(row.Node), defects: fitness.Rate(v, row), isCutOff: v.IsCutOff(row)}
	active, counted := v.Replica(v.Share(row.Share).Active), withoutSharedLink(v, row, c.defects)
	if c.grade = counted.Grade(); c.grade >= fitness.LastResort {
		cause, _ := fitness.Explain(v, row, counted)
		c.Obstacle = "cannot be served: " + cause
	} else if c.isCutOff {
		c.Obstacle, c.grade = "cannot reach node "+v.Node(active.Node).Name, fitness.LastResort
	}
	return c
}

// CannotServeOn reports whether a node's failed checks would make a new standby of the share unfit.
func CannotServeOn(v *fsm.View, share *cairn.Share, node cairn.NodeID) bool {
	row := &cairn.Replica{Share: share.ID, Node: node}
	return withoutSharedLink(v, row, fitness.FailedCheck(v, row)).Grade() == fitness.Unfit
}

// withoutSharedLink omits a link that the active replica's node lacks too, because a change of roles
// then costs nothing.
func withoutSharedLink(v *fsm.View, row *cairn.Replica, d fitness.Defects) fitness.Defects {
	link := d & (fitness.NoLink | fitness.NoAddress)
	if link != 0 && v.LoopFailure(v.Replica(v.Share(row.Share).Active).Node, v.ServiceFailure(row).ID) != nil {
		return d &^ link
	}
	return d
}

// Candidates returns the replicas of a share that are not active.
func Candidates(v *fsm.View, share *cairn.Share) (all []Candidate) {
	for row := range v.ReplicasOf(share.ID) {
		if row.ID != share.Active {
			all = append(all, NewCandidate(v, row))
		}
	}
	return all
}

// AddObstacle makes the standby unfit, for a reason that the replicated state lacks. It ignores "".
func (c *Candidate) AddObstacle(obstacle string) {
	if obstacle != "" && c.grade != fitness.Unfit {
		c.Obstacle, c.grade = obstacle, fitness.Unfit
	}
}

// Grade says when the standby may become active, if its data allows that.
func (c Candidate) Grade() fitness.Grade {
	if c.Obstacle != "" && c.grade < fitness.LastResort {
		return fitness.Unfit // A caller of package handover has set the field.
	}
	return c.grade
}

// IsComplete reports whether the replica's data exists in a working pool on a node that is up.
func (c Candidate) IsComplete() bool {
	have := c.Row.Have
	return c.Node.State == cairn.NodeUp && c.Row.Want.Presence == cairn.Present && have.Presence == cairn.Present &&
		have.Fault.Code != cairn.FaultMissing && have.Fault.Code != cairn.FaultPool
}

// IsInSync reports whether the replica's data allows it to become active without force.
func (c Candidate) IsInSync() bool { return c.IsComplete() && c.Row.State == cairn.ReplicaInSync }

// IsReady reports whether the replica is in sync, and could serve all clients.
func (c Candidate) IsReady() bool { return c.IsInSync() && c.Obstacle == "" }

// DescribeState explains why the standby cannot become active. If the standby is ready, it returns
// "node <name> " followed by fallback.
func (c Candidate) DescribeState(fallback string) string {
	switch {
	case c.Node.State != cairn.NodeUp:
		return fmt.Sprintf("node %s is %s", c.Node.Name, c.Node.State)
	case c.Row.Want.Presence != cairn.Present:
		return "the replica on node " + c.Node.Name + " is being removed"
	case c.Row.Have.Presence != cairn.Present:
		return "the replica on node " + c.Node.Name + " has never been complete"
	case c.Row.Have.Fault.Code == cairn.FaultMissing:
		return "the replica on node " + c.Node.Name + " " + c.Row.Have.Fault.Message
	case c.Row.Have.Fault.Code == cairn.FaultPool:
		return "the pool of the replica on node " + c.Node.Name + " is missing"
	case !c.Row.Corrupt.Healthy():
		return "the replica on node " + c.Node.Name + " is corrupt"
	case c.Obstacle != "":
		return "the replica on node " + c.Node.Name + " " + c.Obstacle
	case c.Row.State != cairn.ReplicaInSync:
		return fmt.Sprintf("the replica on node %s is %s", c.Node.Name, c.Row.State)
	case c.QueryErr != nil:
		return fmt.Sprintf("node %s does not respond: %v", c.Node.Name, c.QueryErr)
	}
	return "node " + c.Node.Name + " " + fallback
}

// Describe joins the DescribeState texts of all standbys.
func Describe[S interface{ DescribeState(string) string }](standbys []S, fallback string) string {
	var texts []string
	for _, s := range standbys {
		texts = append(texts, s.DescribeState(fallback))
	}
	return strings.Join(texts, "; ")
}
