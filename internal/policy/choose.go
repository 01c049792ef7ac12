package policy

import (
	"cmp"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy/fitness"
)

// Roles decides where shares are served. Only View and Now are required.
type Roles struct {
	View *fsm.View
	Now  time.Time
	// Scale is the cluster's timeout scale. Window replaces the scaled BudgetWindow.
	Scale  int
	Window time.Duration
	// Load is the number of shares that each node serves, including running promotions to it.
	Load map[cairn.NodeID]int
	// GroupNodes has the node to which a member of each group goes, where View does not show that yet.
	GroupNodes map[cairn.GroupID]cairn.NodeID
	// Latency has the known latencies of the working pools.
	Latency map[cairn.PoolID]cairn.DiskLatency
	// Downtime returns for how long between two times no client can have written to a pool.
	Downtime func(pool cairn.PoolID, from, to time.Time) time.Duration
}

func (p Roles) scaled(d time.Duration) time.Duration { return d * time.Duration(max(1, p.Scale)) }

// Choice is the standby that gets the active role, or else why the role stays where it is.
type Choice struct {
	To *Candidate
	// Trigger explains why the role should move, such as "its node is draining".
	Trigger string
	// Cause groups the waiting shares in the log, and is "" for a normal wait. Text has the details.
	Cause, Text string
	// Loss is the time span of writes that a failover leaves behind. It excludes Downtime.
	Loss, Downtime time.Duration

	isHandover bool // A fault of the active replica is the trigger.
	isDrain    bool
}

func (c Choice) waits(cause, text string) Choice {
	c.To, c.Cause, c.Text = nil, cause, text
	return c
}

// Promotion returns the command for the planned promotion of To.
func (c Choice) Promotion(task cairn.TaskID) *fsm.PromoteShare {
	return &fsm.PromoteShare{Share: c.To.Row.Share, Replica: c.To.Row.ID, Task: task, IsHandover: c.isHandover, IsDrain: c.isDrain}
}

// Rank sorts the candidates of one share, the best first. It is the only chooser: its callers differ
// in the candidates that they accept. Data comes before a defect that a planned promotion can correct.
func (p Roles) Rank(candidates []Candidate) []Candidate {
	if len(candidates) < 2 {
		return candidates
	}
	return p.rank(p.View.Share(candidates[0].Row.Share), candidates)
}

// rank is Rank for a caller that has the share's row, whose decoding costs more than the sort.
func (p Roles) rank(share *cairn.Share, candidates []Candidate) []Candidate {
	history, groupNode := p.historyOf(share), p.groupNode(share)
	return slices.SortedFunc(slices.Values(candidates), func(a, b Candidate) int {
		return cmp.Or(history.compareMerit(a, b), p.compareNodes(a.Node.ID, b.Node.ID, groupNode), cmp.Compare(a.Row.ID, b.Row.ID))
	})
}

// compareMerit orders two candidates by their fitness, data and failures. Only if it returns 0 may
// their nodes decide.
func (h history) compareMerit(a, b Candidate) int {
	return cmp.Or(
		cmp.Compare(max(a.Grade(), fitness.Avoid), max(b.Grade(), fitness.Avoid)),
		cmp.Compare(a.dataClass, b.dataClass),
		cmp.Compare(a.defects, b.defects),
		cmp.Compare(h.lastFailure(a.Row.ID), h.lastFailure(b.Row.ID)))
}

// best returns the first candidate of Rank, or nil.
func (p Roles) best(candidates []Candidate) *Candidate {
	if len(candidates) == 0 {
		return nil
	}
	return &p.Rank(candidates)[0]
}

// filter returns a copy of the candidates that are accepted.
func filter(candidates []Candidate, accepts func(Candidate) bool) []Candidate {
	return slices.DeleteFunc(slices.Clone(candidates), func(c Candidate) bool { return !accepts(c) })
}
