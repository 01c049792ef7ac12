package share

import (
	"cmp"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/actors/handover"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/schedule"
)

// Action names the operation that a Step performs. The text appears in errors and in the actor's
// status.
type Action string

// The actions of short steps, which are commands to the state machine. A slot is one unit of a
// cluster-wide concurrency limit.
const (
	TakeSnapshot   Action = "scheduled snapshot"
	ExpireSnapshot Action = "expire snapshot"
	AdvanceMove    Action = "advance move"
	Purge          Action = "purge"
	ExpireTask     Action = "cancel overdue task"
	// Scrub and FinishVerification belong to a removal or retype that verifies the data first.
	Scrub              Action = "scrub"
	FinishVerification Action = "finish verification"
	// Drain promotes a standby to take the share off a draining node. It is subject to a
	// cluster-wide concurrency limit.
	Drain Action = "drain"
	// HandOver promotes a standby because the share's node cannot serve it. It has the same limit.
	HandOver Action = "hand over"
	// Evacuate moves the active replica off a draining node. The leader limits concurrent moves and
	// chooses the pool.
	Evacuate Action = "evacuate"
	// Rebuild replaces a lost standby. The leader limits concurrent moves and chooses the pool.
	Rebuild Action = "rebuild"
	// LeaveFullPool moves a replica whose pool keeps a synchronous volume from writing. The leader
	// places it like a rebuild.
	LeaveFullPool Action = "leave full pool"
	// Replace moves a replica whose pool keeps failing or is being retired. It is placed like a rebuild.
	Replace Action = "replace"
	// Replenish adds a missing replica. It counts as a move, and the leader chooses the pool.
	Replenish Action = "replenish"
	// AbandonMove cancels a needless rebuild, or a move whose new replica is lost.
	AbandonMove Action = "abandon move"
	// Forget removes the record of a standby that a failed pool cannot delete.
	Forget Action = "forget"
	// RemoveThird removes the third replica of a pair from a node that is being retired.
	RemoveThird Action = "remove third replica"
	// Reunite promotes or moves a share to the node of its share server, or the reverse.
	Reunite Action = "reunite"
	// Relocate retries the share's creation in another pool, which the leader chooses.
	Relocate Action = "relocate"
)

// Step is one unit of work for a share. A short step is a command to propose. A long step has no
// command; the Worker for its action runs it.
type Step struct {
	Action  Action
	Command fsm.Command
	// Task is the task that a long-running step works on, or "" if the step has none.
	Task cairn.TaskID
	// Trigger explains why a promotion or move is needed, such as "its node is draining".
	Trigger string
}

// Runner identifies the component that runs a plan. Plan returns only the steps that the runner is
// responsible for.
type Runner int

// The components that run a plan. DESIGN.md lists the steps of each.
const (
	ByShare  Runner = iota // The share's actor.
	ByGroup                // The actor of the share's group.
	ByDeputy               // The leader, in place of an actor that is down or unresponsive.
	// The leader, for steps that have a cluster-wide concurrency limit or need data that only the
	// leader has.
	ByLimiter
)

// Input holds all inputs of Plan other than the replicated state.
type Input struct {
	Runner Runner
	Node   cairn.NodeID // Node that runs the actor. Empty for the leader's jobs.
	Now    time.Time
	NewID  func() string // Generates IDs for the rows that steps create.
	// TaskAge is how long the share's task has been running, measured on the caller's monotonic
	// clock since it first saw the task.
	TaskAge time.Duration
	// Timeout is the timeout of a planned promotion. The default is PromotionTimeout.
	Timeout   time.Duration
	Telemetry Telemetry // Telemetry holds data that only the leader has. It is used only if Runner is ByLimiter.
	CanVerify bool      // See Actor.CanVerify.
}

// Decision is the result of Plan.
type Decision struct {
	Steps []Step // Steps lists the state machine commands to propose, in order.
	Long  []Step // Long-running steps, such as backups, which run concurrently with Steps.
	// WaitReason explains why a replica that must leave its node cannot leave yet.
	WaitReason handover.Reason
	// Outcome holds the delay until the next plan, and the reason if due work is blocked.
	actors.Outcome
}

// Plan decides what to do next for a share, which may be nil. It is a pure function.
func Plan(view *fsm.View, share *cairn.Share, in Input) Decision {
	p := planner{Input: in, view: view, share: share}
	p.Timeout = cmp.Or(in.Timeout, PromotionTimeout)
	switch {
	case share == nil:
	case in.Runner == ByLimiter:
		p.planPlacement()
	case in.Runner == ByDeputy:
		p.planOverdueTaskCancellation()
		p.planRecycleBinPurge()
	case in.Runner == ByGroup:
		p.planOverdueTaskCancellation()
	case isActiveOn(view, share, in.Node):
		p.planOverdueTaskCancellation()
		p.planRecycleBinPurge()
		p.planSnapshots()
		p.planLeaseExpiry()
		p.planVerification()
		p.planSurplusRemoval()
		p.planThirdReplicaRemoval()
		p.planMove() // Plan the move last, because its promotion locks the share.
		p.Long = longRunningSteps(view, share)
	}
	return p.Decision
}

// planner holds the arguments and the result of one call of Plan.
type planner struct {
	Input
	Decision
	view  *fsm.View
	share *cairn.Share
}

func (p *planner) addStep(action Action, c fsm.Command) {
	p.Steps = append(p.Steps, Step{Action: action, Command: c})
}

// replanAfter requests another plan within d.
func (p *planner) replanAfter(d time.Duration) { p.Again = MinDelay(p.Again, d) }

// replanAt requests another plan by the given wall clock time.
func (p *planner) replanAt(due time.Time) { p.replanAfter(actors.RequeueAt(due, p.Now).Again) }

// MinDelay returns the shorter of two delays, treating 0 as infinite.
func MinDelay(a, b time.Duration) time.Duration {
	if a == 0 || b == 0 {
		return max(a, b)
	}
	return min(a, b)
}

// planSnapshots plans the scheduled snapshot if one is due, and the deletion of expired snapshots.
func (p *planner) planSnapshots() {
	if !HasSnapshotSchedule(p.view, p.share, p.Node) {
		return
	}
	when, keep, err := schedule.Parse(p.view.ScheduleOf(p.share))
	// The schedule has syntax from a newer version, or a time zone that this host lacks.
	if err != nil {
		p.Blocked = err
		p.replanAfter(schedule.Retry)
		return
	}
	var taken []*cairn.Snapshot
	for s := range p.view.SnapshotsOf(p.share.ID) {
		if s.Scheduled && s.Status == cairn.StatusAvailable && s.Fault.Healthy() && !s.Diverged {
			taken = append(taken, s)
		}
	}
	if due := when.Spread(string(p.share.ID)).NextDue(p.share.Scheduled, p.Now); !due.IsZero() {
		p.replanAt(due)
		if !due.After(p.Now) {
			p.addStep(TakeSnapshot, &fsm.CutScheduled{Node: p.Node, After: p.share.Scheduled, Snapshot: cairn.Snapshot{
				ID: cairn.SnapshotID(p.NewID()), Share: p.share.ID, Name: "auto-" + p.Now.UTC().Format("20060102-1504"),
			}})
		}
	}
	for _, s := range schedule.ExpiredInOrder(keep, taken, func(s *cairn.Snapshot) int64 { return s.CreatedAt }) {
		if !s.IsLocked() && len(p.view.SnapshotHosts(s)) == 0 {
			p.addStep(ExpireSnapshot, &fsm.ExpireSnapshot{Node: p.Node, ID: s.ID})
		}
	}
}
