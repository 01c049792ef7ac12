// Package share implements the actor of a share. The actor runs on the node of the active replica,
// and handles work that does not belong to a single replica, such as scheduled snapshots, moves and
// task deadlines. Plan makes the decisions, and DESIGN.md lists which component runs each step.
//
// The package never accesses storage. It uses the views and commands of package fsm, and the
// runtime in package actors.
package share

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/schedule"
)

// Viewer reads the replicated state.
type Viewer interface {
	// View returns this node's latest state, which may be stale.
	View() *fsm.View
	// ReadView returns a linearizable view of the state.
	ReadView(ctx context.Context) (*fsm.View, error)
}

// Applier proposes commands to the state machine. An error means that the command is not known to
// be committed. A rejection is reported in the result.
type Applier interface {
	Apply(ctx context.Context, meta fsm.Meta, c fsm.Command) (fsm.Result, error)
}

// Actor reconciles shares.
type Actor struct {
	Node    cairn.NodeID
	Viewer  Viewer
	Applier Applier
	Now     func() time.Time
	NewID   func() string // Generates a unique ID.
	// Patience is the cluster's timeout scale factor. The default is 1.
	Patience int
	// Workers maps the action of each long step to the Worker that runs it.
	Workers map[Action]Worker
	// ConfirmSurvivors fails unless the nodes of the replicas confirm their data. It may be nil if no
	// share has several replicas.
	ConfirmSurvivors func(context.Context, *fsm.View, []fsm.Survivor) error
	// CanVerify is set if the nodes run a replica.Comparer and a replica.Scrubber. A move then verifies
	// the data before it discards a replica.
	CanVerify bool

	taskAges Stopwatch
	running  sync.Map // Maps cairn.ShareID to *runningStep.
}

// callTimeout is the timeout of one linearizable read or proposal.
const callTimeout = 10 * time.Second

// Reconcile plans the share's next steps and proposes those that are state machine commands. It
// does not run long-running steps, such as backups.
func (a *Actor) Reconcile(ctx context.Context, id string) (actors.Outcome, error) {
	if plan := a.planShare(a.Viewer.View(), id); len(plan.Steps) == 0 {
		return plan.Outcome, nil
	}
	// Plan again from a linearizable view. A stale schedule could delete snapshots that the current
	// schedule retains.
	view, err := a.readView(ctx)
	if err != nil {
		return actors.Outcome{}, fmt.Errorf("share: %w", err)
	}
	plan, retry := a.planShare(view, id), false
	for _, step := range plan.Steps {
		actors.SetStep(ctx, string(step.Action))
		if survivors := view.Survivors(step.Command); len(survivors) > 0 && a.ConfirmSurvivors != nil {
			if err := a.ConfirmSurvivors(ctx, view, survivors); err != nil {
				return actors.Outcome{}, fmt.Errorf("%s: %w", step.Action, err)
			}
		}
		rejected, err := a.propose(ctx, step.Command)
		if err != nil {
			return actors.Outcome{}, fmt.Errorf("share: %w", err)
		}
		retry = retry || rejected != nil
		if step.Action == TakeSnapshot && rejected != nil && !errors.Is(rejected, cairn.ErrStale) {
			plan.Blocked = fmt.Errorf("%s: %w", step.Action, rejected)
		}
	}
	if retry {
		return actors.Outcome{Again: schedule.Retry, Blocked: plan.Blocked}, nil
	}
	return a.planShare(a.Viewer.View(), id).Outcome, nil
}

func (a *Actor) planShare(view *fsm.View, id string) Decision {
	share, in := view.Share(cairn.ShareID(id)), Input{Node: a.Node, Now: a.Now(), NewID: a.NewID, CanVerify: a.CanVerify}
	var task *cairn.Task
	if isActiveOn(view, share, a.Node) {
		task = view.Task(share.ID)
	}
	in.TaskAge, in.Timeout = a.taskAges.Observe(cairn.ShareID(id), task), PromotionTimeout*time.Duration(max(1, a.Patience))
	return Plan(view, share, in)
}

func (a *Actor) readView(ctx context.Context) (*fsm.View, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout*time.Duration(max(1, a.Patience)))
	defer cancel()
	return a.Viewer.ReadView(ctx)
}

// propose proposes a command. It returns the state machine's rejection, or err if the outcome is
// unknown.
func (a *Actor) propose(ctx context.Context, c fsm.Command) (rejected, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout*time.Duration(max(1, a.Patience)))
	defer cancel()
	meta := fsm.Meta{At: a.Now().UnixNano(), Actor: "node/" + string(a.Node), Project: a.Viewer.View().ProjectToLimit(c)}
	result, err := a.Applier.Apply(ctx, meta, c)
	return result.Err, err
}
