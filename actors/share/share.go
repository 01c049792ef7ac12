// Package share is the actor of a share, on the node that has its active replica: what belongs to no single copy. That is the schedule of
// its snapshots, which it has cut when they are due and deleted when they are not to be kept any more, and its move to another pool.
//
// It touches no storage. It knows views and commands of package fsm, and package actors.
package share

import (
	"context"
	"errors"
	"fmt"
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
}

// callTimeout bounds a read and a proposal.
const callTimeout = 10 * time.Second

// Reconcile has one snapshot cut if it is due, the expired ones deleted, and the next step of a move taken.
func (a *Actor) Reconcile(ctx context.Context, id string) (actors.Outcome, error) {
	p := pass{Actor: a, id: cairn.ShareID(id)}
	if p.look(a.Viewer.View()); !p.busy() {
		return p.later(), nil
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout*time.Duration(max(1, a.Patience)))
	defer cancel()
	view, err := a.Viewer.ReadView(ctx) // by an old schedule it would delete what is to be kept by today's
	if err != nil {
		return actors.Outcome{}, fmt.Errorf("share: %w", err)
	}
	p.look(view)
	retry, err := p.work(ctx)
	if err != nil {
		return actors.Outcome{}, fmt.Errorf("share: %w", err)
	}
	if retry {
		return actors.Outcome{Again: schedule.Retry, Blocked: p.blocked}, nil
	}
	p.look(a.Viewer.View())
	return p.later(), nil
}

// pass is one run of the actor for one share.
type pass struct {
	*Actor
	id      cairn.ShareID
	share   *cairn.Share // nil if there is nothing to do for it here
	due     time.Time    // when the next snapshot is; zero if never
	expired []*cairn.Snapshot
	step    fsm.Command   // of a move; nil if there is none to take now
	again   time.Duration // after which a move is looked at again; 0 if there is none
	blocked error         // why the snapshot that is due cannot be created
}

func (p *pass) look(view *fsm.View) {
	p.share, p.due, p.expired, p.step, p.again, p.blocked = nil, time.Time{}, nil, nil, 0, nil
	share := view.Share(p.id)
	if Moves(view, share, p.Node) {
		p.step, p.again = p.nextStep(view, view.Move(p.id))
	}
	if !Scheduled(view, share, p.Node) {
		return
	}
	when, keep, err := schedule.Parse(view.ScheduleOf(share))
	if err != nil { // of a newer version, or a time zone that this machine does not know
		p.blocked = err
		return
	}
	p.share, p.due = share, when.After(share.Scheduled, p.Now())
	var cut []*cairn.Snapshot
	for s := range view.SnapshotsOf(p.id) {
		if s.Scheduled && s.Status == cairn.StatusAvailable && s.Fault.Healthy() && !s.Diverged {
			cut = append(cut, s)
		}
	}
	p.expired = schedule.Expired(keep, cut, func(s *cairn.Snapshot) int64 { return s.CreatedAt })
}

func (p *pass) cutDue() bool { return p.share != nil && !p.due.IsZero() && !p.due.After(p.Now()) }

func (p *pass) busy() bool { return p.cutDue() || len(p.expired) > 0 || p.step != nil }

// later is when to look again without being woken.
func (p *pass) later() actors.Outcome {
	if p.blocked != nil {
		return actors.Outcome{Again: schedule.Retry, Blocked: p.blocked}
	}
	if p.share == nil || p.due.IsZero() {
		return actors.Outcome{Again: p.again}
	}
	next := actors.Until(p.due, p.Now())
	if p.again > 0 {
		next.Again = min(next.Again, p.again)
	}
	return next
}

// work proposes what is to be done, and reports whether the cluster has refused any of it.
func (p *pass) work(ctx context.Context) (refused bool, err error) {
	var commands []fsm.Command
	if p.cutDue() {
		commands = append(commands, &fsm.CutScheduled{Node: p.Node, After: p.share.Scheduled, Snapshot: cairn.Snapshot{
			ID: cairn.SnapshotID(p.NewID()), Share: p.id, Name: "auto-" + p.Now().UTC().Format("20060102-1504"),
		}})
	}
	for _, s := range p.expired {
		commands = append(commands, &fsm.ExpireSnapshot{Node: p.Node, ID: s.ID})
	}
	if p.step != nil { // last: a change of roles locks the share
		commands = append(commands, p.step)
	}
	for _, c := range commands {
		result, err := p.Applier.Apply(ctx, fsm.Meta{At: p.Now().UnixNano(), Actor: "node/" + string(p.Node)}, c)
		if err != nil {
			return false, err
		}
		refused = refused || result.Err != nil
		if _, due := c.(*fsm.CutScheduled); due && result.Err != nil && !errors.Is(result.Err, cairn.ErrStale) {
			p.blocked = fmt.Errorf("scheduled snapshot: %w", result.Err)
		}
	}
	return refused, nil
}
