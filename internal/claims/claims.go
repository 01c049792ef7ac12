// Package claims runs the tasks that any node can claim. The state machine decides their order and
// their retries.
package claims

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

const (
	pollInterval    = 250 * time.Millisecond
	errorPause      = 5 * time.Second
	proposalTimeout = 30 * time.Second
)

// Cluster reads and changes the replicated state.
type Cluster interface {
	View() *fsm.View
	Apply(context.Context, fsm.Meta, fsm.Command) (fsm.Result, error)
}

// Runner runs the tasks of one kind and repository on one node.
type Runner struct {
	Node       cairn.NodeID
	Cluster    Cluster
	Kind       cairn.TaskKind
	Repository string
	// Attempt must be safe to repeat. Timeout limits it.
	Attempt func(context.Context, *cairn.Task) error
	Timeout time.Duration
	Logger  *slog.Logger
}

// Run runs tasks until ctx ends.
func (r Runner) Run(ctx context.Context) {
	for {
		pause := pollInterval
		if task := r.Cluster.View().NextTaskToClaim(r.Node, r.Kind, r.Repository, time.Now().UnixNano()); task != nil {
			if err := r.runTask(ctx, task); err != nil && !errors.Is(err, cairn.ErrStale) && ctx.Err() == nil {
				r.Logger.Warn("task was not updated; retrying", "task", task.ID, "error", err)
				pause = errorPause
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
	}
}

func (r Runner) runTask(ctx context.Context, task *cairn.Task) error {
	if err := r.propose(ctx, &fsm.ClaimTask{Node: r.Node, Task: task.ID, Duration: int64(r.Timeout + proposalTimeout)}); err != nil {
		return err
	}
	attempt, cancel := context.WithTimeout(ctx, r.Timeout)
	defer cancel()
	return r.propose(ctx, &fsm.ReleaseTask{Node: r.Node, Task: task.ID, Fault: cairn.FaultOf(r.Attempt(attempt, task))})
}

func (r Runner) propose(ctx context.Context, c fsm.Command) error {
	ctx, cancel := context.WithTimeout(ctx, proposalTimeout)
	defer cancel()
	result, err := r.Cluster.Apply(ctx, fsm.Meta{At: time.Now().UnixNano(), Actor: "node/" + string(r.Node)}, c)
	return cmp.Or(err, result.Err)
}
