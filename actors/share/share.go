// Package share is the actor of a share. It runs on the node of the active replica, and does what
// belongs to no single replica. Plan decides; DESIGN.md says who runs which step.
//
// It touches no storage. It knows views and commands of package fsm, and package actors.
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
	// View is the newest state that this node has.
	View() *fsm.View
	// ReadView is linearizable.
	ReadView(ctx context.Context) (*fsm.View, error)
}

// Applier proposes commands. An error says that nothing is known to be decided; a refusal is in the result.
type Applier interface {
	Apply(ctx context.Context, meta fsm.Meta, c fsm.Command) (fsm.Result, error)
}

// Actor reconciles shares.
type Actor struct {
	Node    cairn.NodeID
	Viewer  Viewer
	Applier Applier
	Now     func() time.Time
	NewID   func() string // mints an identifier
	// Patience is how many times as long as usual the nodes of the cluster wait for each other: 1 unless set.
	Patience int
	// Workers run the long steps, by action.
	Workers map[Action]Worker

	ages    Stopwatch
	running sync.Map // cairn.ShareID to *work
}

// callTimeout bounds a read and a proposal.
const callTimeout = 10 * time.Second

// Reconcile runs the short steps of the share's plan.
func (a *Actor) Reconcile(ctx context.Context, id string) (actors.Outcome, error) {
	if plan := a.plan(a.Viewer.View(), id); len(plan.Steps) == 0 {
		return plan.Outcome, nil
	}
	view, err := a.readView(ctx) // an old schedule would delete what today's schedule retains
	if err != nil {
		return actors.Outcome{}, fmt.Errorf("share: %w", err)
	}
	plan, retry := a.plan(view, id), false
	for _, step := range plan.Steps {
		actors.Doing(ctx, string(step.Action))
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
	return a.plan(a.Viewer.View(), id).Outcome, nil
}

func (a *Actor) plan(view *fsm.View, id string) Decision {
	share, in := view.Share(cairn.ShareID(id)), Input{Node: a.Node, Now: a.Now(), NewID: a.NewID}
	var task *cairn.Task
	if isHome(view, share, a.Node) {
		task = view.Task(share.ID)
	}
	in.TaskAge, in.Timeout = a.ages.Observe(cairn.ShareID(id), task), PromotionTimeout*time.Duration(max(1, a.Patience))
	return Plan(view, share, in)
}

func (a *Actor) readView(ctx context.Context) (*fsm.View, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout*time.Duration(max(1, a.Patience)))
	defer cancel()
	return a.Viewer.ReadView(ctx)
}

// propose returns why the state machine rejected the command, or an error if its outcome is unknown.
func (a *Actor) propose(ctx context.Context, c fsm.Command) (rejected, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout*time.Duration(max(1, a.Patience)))
	defer cancel()
	result, err := a.Applier.Apply(ctx, fsm.Meta{At: a.Now().UnixNano(), Actor: "node/" + string(a.Node)}, c)
	return result.Err, err
}
