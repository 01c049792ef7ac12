package group

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/actors/share"
	"github.com/cairn-storage/cairn/fsm"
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

// Actor takes group snapshots, and creates and expires scheduled ones. fsm/task_groupsnapshot.go
// defines the steps of a group snapshot.
type Actor struct {
	Node    cairn.NodeID
	Viewer  Viewer
	Applier Applier
	Barrier Barrier
	Now     func() time.Time
	NewID   func() string // Generates a unique ID.
	// Patience is the cluster's timeout scale factor. The default is 1.
	Patience int

	taskAges sync.Map // Maps cairn.GroupID to the *share.Stopwatch of the group's tasks.
}

func (a *Actor) withScaledTimeout(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, limit*time.Duration(max(1, a.Patience)))
}

const (
	// callTimeout is the timeout of one linearizable read or proposal.
	callTimeout = 10 * time.Second
	// barrierTimeout is the overall timeout of a Barrier.Cut call. The barrier also has shorter
	// timeouts of its own.
	barrierTimeout = time.Minute
)

// Reconcile cancels the group's promotion or revert if it is overdue. It then advances the pending
// group snapshots that this node coordinates, and runs the group's snapshot schedule.
func (a *Actor) Reconcile(ctx context.Context, id string) (actors.Outcome, error) {
	deadline, err := a.cancelOverdueTasks(ctx, cairn.GroupID(id))
	if err != nil {
		return actors.Outcome{}, fmt.Errorf("group: %w", err)
	}
	for _, gs := range pendingSnapshots(a.Viewer.View(), a.Node, cairn.GroupID(id)) {
		if err := a.takeGroupSnapshot(ctx, gs); err != nil {
			return actors.Outcome{}, fmt.Errorf("group: %w", err)
		}
	}
	outcome, err := a.runSnapshotSchedule(ctx, cairn.GroupID(id))
	if err != nil {
		return actors.Outcome{}, fmt.Errorf("group: %w", err)
	}
	outcome.Again = share.MinDelay(outcome.Again, deadline)
	return outcome, nil
}

// takeGroupSnapshot takes the member snapshots of a pending group snapshot and commits the result.
//
// If an attempt has already started (GroupSnapshotCutting), it marks the group snapshot as failed.
// Reconcile calls never overlap, so that attempt belongs to an earlier process or another node.
// There is no record of which snapshots it took, or when.
//
// A stale view is harmless, because the state machine rejects out-of-order steps.
func (a *Actor) takeGroupSnapshot(ctx context.Context, gs *cairn.GroupSnapshot) error {
	if gs.State == cairn.GroupSnapshotCutting {
		return a.failSnapshot(ctx, gs, fmt.Errorf("interrupted, for example because a server restarted: %w", cairn.ErrUnavailable))
	}
	rejected, err := a.propose(ctx, &fsm.CutGroupSnapshot{Node: a.Node, ID: gs.ID})
	if err != nil || rejected != nil {
		return err
	}
	cuts, members, err := a.activeReplicasOfMembers(ctx, gs.ID)
	if err != nil {
		return a.failSnapshot(ctx, gs, err)
	}
	at := a.Now().UnixNano()
	held, err := a.snapshotMembersAtOnce(ctx, members)
	if err != nil {
		return a.failSnapshot(ctx, gs, err)
	}
	rejected, err = a.propose(ctx, &fsm.CommitGroupSnapshot{Node: a.Node, ID: gs.ID, At: at, Held: int64(held), Cuts: cuts})
	if err != nil || rejected == nil {
		return err
	}
	return a.failSnapshot(ctx, gs, rejected)
}

// activeReplicasOfMembers returns the current active replica of each member, from a linearizable
// view. If an active replica changes afterwards, the group snapshot fails.
func (a *Actor) activeReplicasOfMembers(ctx context.Context, id cairn.GroupSnapshotID) (cuts []fsm.Cut, members []Member, err error) {
	ctx, cancel := a.withScaledTimeout(ctx, callTimeout)
	defer cancel()
	view, err := a.Viewer.ReadView(ctx)
	if err != nil {
		return nil, nil, err
	}
	gs := view.GroupSnapshot(id)
	if gs == nil || gs.State != cairn.GroupSnapshotCutting {
		return nil, nil, fmt.Errorf("group snapshot was deleted or has already failed: %w", cairn.ErrStale)
	}
	for _, snapshot := range gs.Snapshots {
		active := view.Replica(view.Share(view.Snapshot(snapshot).Share).Active)
		cuts = append(cuts, fsm.Cut{Snapshot: snapshot, Replica: active.ID, Epoch: active.Epoch})
		members = append(members, Member{Node: active.Node, Replica: active.ID, Epoch: active.Epoch, Snapshot: snapshot})
	}
	return cuts, members, nil
}

func (a *Actor) snapshotMembersAtOnce(ctx context.Context, members []Member) (time.Duration, error) {
	ctx, cancel := a.withScaledTimeout(ctx, barrierTimeout)
	defer cancel()
	actors.SetStep(ctx, "snapshot all members at a single point in time")
	return a.Barrier.Cut(ctx, members)
}

// failSnapshot marks a group snapshot as failed, which deletes any member snapshots already taken.
func (a *Actor) failSnapshot(ctx context.Context, gs *cairn.GroupSnapshot, cause error) error {
	_, err := a.propose(ctx, &fsm.FailGroupSnapshot{Node: a.Node, ID: gs.ID, Fault: errorToFault(cause)})
	return err
}

// errorToFault converts the error that failed a group snapshot to the Fault that users see.
func errorToFault(cause error) cairn.Fault {
	code := cairn.FaultUnknown
	for _, known := range []struct {
		err  error
		code cairn.FaultCode
	}{
		{cairn.ErrTimeout, cairn.FaultTimeout},
		{context.DeadlineExceeded, cairn.FaultTimeout},
		{cairn.ErrNoSpace, cairn.FaultNoSpace},
		{cairn.ErrNotSupported, cairn.FaultUnsupport},
		{cairn.ErrBusy, cairn.FaultInUse},
		{cairn.ErrUnavailable, cairn.FaultNodeDown},
	} {
		if errors.Is(cause, known.err) {
			code = known.code
			break
		}
	}
	return cairn.Fault{Code: code, Message: cause.Error()}
}

// propose proposes a command. rejected is set if the state machine rejects it, because the group
// snapshot has already advanced or no longer exists.
func (a *Actor) propose(ctx context.Context, c fsm.Command) (rejected, err error) {
	ctx, cancel := a.withScaledTimeout(ctx, callTimeout)
	defer cancel()
	meta := fsm.Meta{At: a.Now().UnixNano(), Actor: "node/" + string(a.Node), Project: a.Viewer.View().ProjectToLimit(c)}
	result, err := a.Applier.Apply(ctx, meta, c)
	return result.Err, err
}

// pendingSnapshots returns the group's pending snapshots that the given node coordinates.
func pendingSnapshots(v *fsm.View, node cairn.NodeID, id cairn.GroupID) []*cairn.GroupSnapshot {
	return slices.DeleteFunc(slices.Collect(v.GroupSnapshots(id)), func(gs *cairn.GroupSnapshot) bool {
		return !gs.State.Pending() || v.GroupSnapshotCoordinator(gs) != node
	})
}
