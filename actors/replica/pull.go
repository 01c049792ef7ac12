package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// pulling is a transfer under way, and what it is good for.
type pulling struct {
	row     *cairn.Replica
	cancel  context.CancelCauseFunc
	showing *showing
}

// errChanged ends a transfer whose replica is no longer what it was begun for.
var errChanged = errors.New("the replica's role or presence changed")

// Interrupt ends a transfer that the view says is for nothing any more. The pass that runs it then looks again. Of one that goes on
// the exports are looked at. Who wakes the actor calls it first: a transfer may take hours.
func (a *Actor) Interrupt(v *fsm.View, id cairn.ReplicaID) {
	a.mu.Lock()
	defer a.mu.Unlock()
	running, ok := a.pulls[id]
	if !ok {
		return
	}
	row := v.Replica(id)
	if row == nil || row.Epoch != running.row.Epoch || row.Role != running.row.Role || row.Want.Presence != running.row.Want.Presence {
		running.cancel(errChanged)
		return
	}
	running.showing.nudge()
}

// interruptible registers a transfer for Interrupt, until end is called.
func (p *pass) interruptible(ctx context.Context) (_ context.Context, end func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	s := &showing{changed: make(chan struct{}, 1)}
	stop := p.keepShown(ctx, s)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.pulls[p.id] = pulling{p.want.Replica, cancel, s}
	return ctx, func() {
		cancel(nil)
		stop()
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.pulls, p.id)
	}
}

// pull brings a standby up to date. By what the pass knows of access rules nothing may be exported after a transfer that they were
// changed during.
func (p *pass) pull(ctx context.Context) error {
	err := p.pullAll(ctx)
	return cmp.Or(p.outdated(p.cfg.Viewer.View()), err)
}

// pullAll fetches one snapshot after another, and shows each, until the standby has what was there when it asked last: to go on until
// there is nothing new would never end while clients write faster than snapshots travel. What it fetched stays, whatever ends
// it. That the active replica's node cannot be asked is no fault of this replica.
func (p *pass) pullAll(ctx context.Context) error {
	ctx, end := p.interruptible(ctx)
	defer end()
	var last *rolledBack
	for {
		again, err := p.pullOne(ctx)
		back, _ := errors.AsType[*rolledBack](err)
		switch {
		case context.Cause(ctx) == errChanged:
			return fmt.Errorf("%w: %w", errChanged, cairn.ErrStale)
		case back != nil && (last == nil || last.base != back.base):
			last = back
		case err != nil:
			p.note(func(s *SyncState) { s.Received, s.Total, s.Error = 0, 0, err.Error() })
			return err
		case !again:
			return nil
		default:
			last = nil
			p.show(ctx)
		}
	}
}

// pullOne asks once and receives what is offered; again is true if there was more.
func (p *pass) pullOne(ctx context.Context) (again bool, err error) {
	row := p.want.Replica
	pool := p.pools()[row.Pool]
	receiver, ok := pool.(drivers.Receiver)
	if p.want.ActiveDown { // the leader may have asked how far this standby is: it must get no further now
		return false, fmt.Errorf("%w: node %s is down", errSource, p.want.ActiveNode)
	}
	if !ok || p.cfg.Puller == nil {
		return false, fmt.Errorf("pool %s: cannot receive: %w", row.Pool, cairn.ErrNotSupported)
	}
	request := PullRequest{Share: row.Share, Standby: p.id, Epoch: row.Epoch, Version: drivers.StreamVersion(pool)}
	if exchanger, can := pool.(drivers.Exchanger); can && p.want.Exchange {
		request.Version = exchanger.ExchangeVersion()
	}
	object, err := pool.Stat(ctx, p.id)
	switch {
	case err == nil && object.Ready:
		request.Have = inOrder(object.Snapshots)
	case err != nil && !errors.Is(err, cairn.ErrNotFound):
		return false, poolError("stat", err)
	}
	if row.Want.Discard {
		return false, p.discard(ctx, receiver, object)
	}
	if request.Resume, request.Resuming, err = receiver.Partial(ctx, p.id); err != nil && !errors.Is(err, cairn.ErrNotFound) {
		return false, fmt.Errorf("receive: look for a partial stream: %w", err)
	}
	asked := p.cfg.Now()
	var own error // what went wrong on this side
	offer, err := p.cfg.Puller.Pull(ctx, p.want.ActiveNode, request, func(offer Offer, r io.Reader) error {
		stream := &watched{Reader: r}
		own = p.receive(ctx, receiver, object, offer, stream)
		if own != nil && stream.err != nil { // the stream broke: that the tool complains then says nothing
			own = nil
			return stream.err
		}
		return own
	})
	switch {
	case errors.Is(own, errNewer), err == nil && p.mustKeep(object, offer):
		return true, p.putAside(ctx, object, offer)
	case errors.Is(own, errRewind), err == nil && p.overshoots(object, offer):
		return true, p.goBack(ctx, object, offer)
	case own != nil:
		return false, own
	case err != nil:
		return false, fmt.Errorf("%w from node %s: %w", errSource, p.want.ActiveNode, err)
	case offer.Snapshot != "" && !offer.Last:
		return true, nil
	}
	p.follow(offer, newestSyncPoint(append(request.Have, offer.Snapshot)), asked)
	return false, p.prune(ctx, object, append(slices.Clone(offer.Keep), newestSyncPoint(inOrder(object.Snapshots))))
}

// errSource: the active replica's side could not be asked, or did not send all of it. Nothing is wrong with the standby: it
// stays as far behind as it was, and no further.
var errSource = errors.New("nothing received")

// watched remembers why a stream broke off.
type watched struct {
	io.Reader
	err error
}

func (w *watched) Read(b []byte) (int, error) {
	n, err := w.Reader.Read(b)
	if err != nil && err != io.EOF {
		w.err = err
	}
	return n, err
}

// receive makes the replica what the offer says.
func (p *pass) receive(ctx context.Context, receiver drivers.Receiver, object drivers.Object, offer Offer, r io.Reader) error {
	actors.Doing(ctx, fmt.Sprintf("receive %s", offer.Snapshot))
	switch {
	case p.mustKeep(object, offer):
		return errNewer
	case object.Ready && p.rewinds(object, offer), p.overshoots(object, offer), p.precedes(object, offer):
		return errRewind
	}
	if offer.Resume == "" {
		if err := receiver.Abandon(ctx, p.id, p.want.Replica.Epoch); err != nil && !errors.Is(err, cairn.ErrNotFound) {
			return err
		}
	}
	p.note(func(s *SyncState) { s.Received, s.Total, s.Error = 0, offer.Size, "" })
	spec := drivers.ReceiveSpec{CreateSpec: p.createSpec(), Snapshot: offer.Snapshot, Base: offer.Base, Exchange: p.want.Exchange, Estimate: offer.Size}
	// failpoint: receiving
	err := receiver.Receive(ctx, spec, io.TeeReader(r, progress{p}))
	// failpoint: received
	if errors.Is(err, cairn.ErrPrecondition) && offer.Base != "" {
		return p.rollBack(ctx, object, offer.Base, err)
	}
	return p.pruneIfFull(ctx, err, object, append(slices.Clone(offer.Keep), offer.Base))
}

// rolledBack ends a stream that could not be used, because the standby was not at its base. It is there now, so the next stream
// fits; one that does not either is a fault.
type rolledBack struct {
	base cairn.SnapshotID
	why  error
}

func (r *rolledBack) Error() string {
	return fmt.Sprintf("was rolled back to %s, and the next snapshot does not fit: %v", r.base, r.why)
}

func (r *rolledBack) Unwrap() error { return r.why }

// handover is about how long a change of roles takes beside its sync point: the commands, and the exports that end and begin.
const handover = time.Second

// pause estimates how long a planned change of roles would take now: another exchange like this one, and cutting a sync point twice, because a pool that
// copies everything for that does so to take over, too. The first transfer says nothing, for it brought everything.
func (p *pass) pause(offer Offer, asked time.Time) time.Duration {
	if offer.Snapshot != "" && offer.Base == "" {
		return 0
	}
	return handover + 2*offer.Cut + p.cfg.Now().Sub(asked)
}

// follow notes that the standby has all that there was when it asked at that time.
func (p *pass) follow(offer Offer, newest cairn.SnapshotID, asked time.Time) {
	p.inSync = newest != "" && newest == offer.Newest
	asOf := asked.Add(-offer.Age)
	if offer.Behind == 0 {
		asOf = asked
	}
	p.note(func(s *SyncState) {
		s.Newest, s.Behind, s.Received, s.Total, s.Error, s.Pause = newest, offer.Behind, 0, 0, "", p.pause(offer, asked)
		if p.inSync {
			s.AsOf = asOf
		}
	})
}

// tell keeps what is told of progress true to what is there. How far an active replica once followed another one is over: it
// has cut sync points of its own since, and pruned that one. A standby that has not asked anybody yet, because it was active
// until now, its process is new, or it was rolled back, is as far as its newest sync point; it may have to take over before it can ask.
func (p *pass) tell() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.want.Replica.Role != cairn.RoleStandby {
		delete(p.syncs, p.id)
		delete(p.glances, p.id)
		return
	}
	if state, known := p.syncs[p.id]; p.looked == nil && p.have.Object != nil && (known || p.have.Object.LeftOut != "") {
		state.Replica, state.LeftOut = p.id, p.have.Object.LeftOut
		p.syncs[p.id] = state
	}
	if state := p.syncs[p.id]; state.Newest == "" && p.looked == nil && p.have.Object != nil && p.have.Object.Ready {
		state.Replica, state.Newest = p.id, newestSyncPoint(inOrder(p.have.Object.Snapshots))
		p.syncs[p.id] = state
	}
}

// prune removes the sync points that no replica needs to find a common base with this one, and that nobody reads.
func (p *pass) prune(ctx context.Context, object drivers.Object, keep []cairn.SnapshotID) error {
	snapshotter, ok := p.pools()[p.want.Replica.Pool].(drivers.Snapshotter)
	if !ok {
		return nil
	}
	served, err := p.exports(ctx)
	if err != nil {
		return err
	}
	for _, s := range object.Snapshots {
		read := slices.ContainsFunc(served, func(spec drivers.ExportSpec) bool { return spec.ID.Snapshot == s.ID })
		if _, ok := ParseSyncPoint(s.ID); !ok || read || slices.Contains(keep, s.ID) || p.isHeld(p.id, s.ID) {
			continue
		}
		if err := snapshotter.DeleteSnapshot(ctx, p.id, p.want.Replica.Epoch, s.ID); err != nil && !errors.Is(err, cairn.ErrInUse) {
			return fmt.Errorf("delete sync point %s: %w", s.ID, err)
		}
	}
	return nil
}

// noteSync changes what is told of a standby's progress.
func (a *Actor) noteSync(id cairn.ReplicaID, change func(*SyncState)) {
	a.mu.Lock()
	defer a.mu.Unlock()
	state := a.syncs[id]
	state.Replica = id
	change(&state)
	a.syncs[id] = state
}

func (p *pass) note(change func(*SyncState)) { p.noteSync(p.id, change) }

// progress counts what was received.
type progress struct{ p *pass }

func (w progress) Write(b []byte) (int, error) {
	w.p.note(func(s *SyncState) { s.Received += int64(len(b)) })
	return len(b), nil
}
