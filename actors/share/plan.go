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

// Action is what a step does. Its text appears in errors and in the actor's status.
type Action string

// The actions of short steps.
const (
	TakeSnapshot   Action = "scheduled snapshot"
	ExpireSnapshot Action = "expire snapshot"
	AdvanceMove    Action = "advance move"
	Purge          Action = "purge"
	ExpireTask     Action = "cancel overdue task"
	Drain          Action = "drain"    // a promotion, which needs a slot
	Evacuate       Action = "evacuate" // a move, which needs a slot and a pool
	Rebuild        Action = "rebuild"  // likewise
	Relocate       Action = "relocate" // creation in another pool, which needs a pool
)

// Step is one thing to do for a share. A short step is a command to propose. A long step has no
// command: the Worker of its action runs it.
type Step struct {
	Action  Action
	Command fsm.Command
	// Task is the task that a long step works on, or "" if it has none.
	Task cairn.TaskID
	// Because is why a step that needs a slot is due, such as "its node is draining".
	Because string
}

// Runner is who runs a plan. Each gets the steps that it is responsible for.
type Runner int

// The runners. DESIGN.md lists their steps.
const (
	ByShare   Runner = iota // the share's actor
	ByGroup                 // the actor of the share's group
	ByDeputy                // the leader, in place of an actor that is down or does not act
	ByLimiter               // the leader, for steps that need a slot or its telemetry
)

// Input is everything that Plan reads besides the replicated state.
type Input struct {
	Runner Runner
	Node   cairn.NodeID // the node of the actor; "" for the leader's jobs
	Now    time.Time
	NewID  func() string // identifiers for the rows that steps create
	// TaskAge is how long the runner has seen the share's task running, by its monotonic clock.
	TaskAge time.Duration
	// Timeout bounds a planned promotion. The default is PromotionTimeout.
	Timeout   time.Duration
	Telemetry Telemetry // for ByLimiter
}

// Decision is the result of Plan.
type Decision struct {
	Steps []Step // short steps, in the order in which they are proposed
	Long  []Step // long steps, which run beside the short ones
	// Waits is why a replica that must leave its node does not.
	Waits handover.Reason
	// Outcome is when to plan again without a wake, and why due work cannot be done.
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
		p.planDeadline()
		p.planPurge()
	case in.Runner == ByGroup:
		p.planDeadline()
	case isHome(view, share, in.Node):
		p.planDeadline()
		p.planPurge()
		p.planSnapshots()
		p.planLeases()
		p.planMove() // last, because a change of roles locks the share
		p.Long = longSteps(view, share)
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

func (p *planner) propose(action Action, c fsm.Command) {
	p.Steps = append(p.Steps, Step{Action: action, Command: c})
}

// planAgain requests another plan after d at the latest.
func (p *planner) planAgain(d time.Duration) { p.Again = Sooner(p.Again, d) }

// planAgainAt requests another plan at a wall clock time.
func (p *planner) planAgainAt(due time.Time) { p.planAgain(actors.Until(due, p.Now).Again) }

// Sooner returns the shorter of two waits, of which 0 means forever.
func Sooner(a, b time.Duration) time.Duration {
	if a == 0 || b == 0 {
		return max(a, b)
	}
	return min(a, b)
}

// planSnapshots takes the scheduled snapshot that is due, and deletes the expired ones.
func (p *planner) planSnapshots() {
	if !Scheduled(p.view, p.share, p.Node) {
		return
	}
	when, keep, err := schedule.Parse(p.view.ScheduleOf(p.share))
	if err != nil { // of a newer version, or a time zone that this machine does not know
		p.Blocked = err
		p.planAgain(schedule.Retry)
		return
	}
	var taken []*cairn.Snapshot
	for s := range p.view.SnapshotsOf(p.share.ID) {
		if s.Scheduled && s.Status == cairn.StatusAvailable && s.Fault.Healthy() && !s.Diverged {
			taken = append(taken, s)
		}
	}
	if due := when.After(p.share.Scheduled, p.Now); !due.IsZero() {
		p.planAgainAt(due)
		if !due.After(p.Now) {
			p.propose(TakeSnapshot, &fsm.CutScheduled{Node: p.Node, After: p.share.Scheduled, Snapshot: cairn.Snapshot{
				ID: cairn.SnapshotID(p.NewID()), Share: p.share.ID, Name: "auto-" + p.Now.UTC().Format("20060102-1504"),
			}})
		}
	}
	for _, s := range schedule.Expired(keep, taken, func(s *cairn.Snapshot) int64 { return s.CreatedAt }) {
		p.propose(ExpireSnapshot, &fsm.ExpireSnapshot{Node: p.Node, ID: s.ID})
	}
}
