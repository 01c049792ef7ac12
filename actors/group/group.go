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
	// View is the newest state that this node has.
	View() *fsm.View
	// ReadView is linearizable.
	ReadView(ctx context.Context) (*fsm.View, error)
}

// Applier proposes commands. An error says that nothing is known to be decided; a refusal is in the result.
type Applier interface {
	Apply(ctx context.Context, meta fsm.Meta, c fsm.Command) (fsm.Result, error)
}

// Actor has the snapshots of groups cut, and begins and deletes those of schedules. fsm/groupsnapshots.go has the steps.
type Actor struct {
	Node    cairn.NodeID
	Viewer  Viewer
	Applier Applier
	Barrier Barrier
	Now     func() time.Time
	NewID   func() string // mints an identifier
	// Patience is how many times as long as usual the nodes of the cluster wait for each other: 1 unless set.
	Patience int

	ages sync.Map // cairn.GroupID to *share.Stopwatch
}

func (a *Actor) within(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, limit*time.Duration(max(1, a.Patience)))
}

const (
	// callTimeout bounds a read and a proposal.
	callTimeout = 10 * time.Second
	// cutTimeout bounds the barrier, which has limits of its own.
	cutTimeout = time.Minute
)

// Reconcile cancels an overdue promotion or revert of the group. It then takes the next step of each group snapshot that is being cut from here, and what the group's schedule asks for.
func (a *Actor) Reconcile(ctx context.Context, id string) (actors.Outcome, error) {
	deadline, err := a.expireTasks(ctx, cairn.GroupID(id))
	if err != nil {
		return actors.Outcome{}, fmt.Errorf("group: %w", err)
	}
	for _, of := range pending(a.Viewer.View(), a.Node, cairn.GroupID(id)) {
		if err := a.advance(ctx, of); err != nil {
			return actors.Outcome{}, fmt.Errorf("group: %w", err)
		}
	}
	outcome, err := a.followSchedule(ctx, cairn.GroupID(id))
	if err != nil {
		return actors.Outcome{}, fmt.Errorf("group: %w", err)
	}
	outcome.Again = share.Sooner(outcome.Again, deadline)
	return outcome, nil
}

// advance begins to cut, or gives up what an earlier process of this node, or an earlier home, has begun: which snapshots it has cut, and when, nobody
// knows. Passes of one actor do not overlap, so nobody is cutting now. An old view does no harm, for the steps are refused that are not the next ones.
func (a *Actor) advance(ctx context.Context, of *cairn.GroupSnapshot) error {
	if of.State == cairn.GroupSnapshotCutting {
		return a.fail(ctx, of, fmt.Errorf("interrupted, for example because a server restarted: %w", cairn.ErrUnavailable))
	}
	refused, err := a.propose(ctx, &fsm.CutGroupSnapshot{Node: a.Node, ID: of.ID})
	if err != nil || refused != nil {
		return err
	}
	cuts, members, err := a.members(ctx, of.ID)
	if err != nil {
		return a.fail(ctx, of, err)
	}
	at := a.Now().UnixNano()
	held, err := a.cut(ctx, members)
	if err != nil {
		return a.fail(ctx, of, err)
	}
	refused, err = a.propose(ctx, &fsm.CommitGroupSnapshot{Node: a.Node, ID: of.ID, At: at, Held: int64(held), Cuts: cuts})
	if err != nil || refused == nil {
		return err
	}
	return a.fail(ctx, of, refused)
}

// members are the active replicas of all members, as they are now. If one changes after that, the group snapshot has failed.
func (a *Actor) members(ctx context.Context, id cairn.GroupSnapshotID) (cuts []fsm.Cut, members []Member, err error) {
	ctx, cancel := a.within(ctx, callTimeout)
	defer cancel()
	view, err := a.Viewer.ReadView(ctx)
	if err != nil {
		return nil, nil, err
	}
	of := view.GroupSnapshot(id)
	if of == nil || of.State != cairn.GroupSnapshotCutting {
		return nil, nil, fmt.Errorf("is no longer wanted: %w", cairn.ErrStale)
	}
	for _, snapshot := range of.Snapshots {
		active := view.Replica(view.Share(view.Snapshot(snapshot).Share).Active)
		cuts = append(cuts, fsm.Cut{Snapshot: snapshot, Replica: active.ID, Epoch: active.Epoch})
		members = append(members, Member{Node: active.Node, Replica: active.ID, Epoch: active.Epoch, Snapshot: snapshot})
	}
	return cuts, members, nil
}

func (a *Actor) cut(ctx context.Context, members []Member) (time.Duration, error) {
	ctx, cancel := a.within(ctx, cutTimeout)
	defer cancel()
	actors.Doing(ctx, "snapshot all members at one moment")
	return a.Barrier.Cut(ctx, members)
}

// fail gives up a group snapshot; all that was cut is deleted.
func (a *Actor) fail(ctx context.Context, of *cairn.GroupSnapshot, why error) error {
	_, err := a.propose(ctx, &fsm.FailGroupSnapshot{Node: a.Node, ID: of.ID, Fault: faultOf(why)})
	return err
}

// faultOf says for users why it failed.
func faultOf(why error) cairn.Fault {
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
		if errors.Is(why, known.err) {
			code = known.code
			break
		}
	}
	return cairn.Fault{Code: code, Message: why.Error()}
}

// propose returns why a command was refused: another step has been taken meanwhile, or the group snapshot is gone.
func (a *Actor) propose(ctx context.Context, c fsm.Command) (refused, err error) {
	ctx, cancel := a.within(ctx, callTimeout)
	defer cancel()
	result, err := a.Applier.Apply(ctx, fsm.Meta{At: a.Now().UnixNano(), Actor: "node/" + string(a.Node)}, c)
	return result.Err, err
}

// pending are the group snapshots that are being cut from the node.
func pending(v *fsm.View, node cairn.NodeID, id cairn.GroupID) []*cairn.GroupSnapshot {
	return slices.DeleteFunc(slices.Collect(v.GroupSnapshots(id)), func(of *cairn.GroupSnapshot) bool {
		return !of.State.Pending() || v.HomeOf(of) != node
	})
}
