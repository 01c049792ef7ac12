package replica

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
)

// follower updates a standby from the active replica.
type follower struct {
	*subject
	points points
	inSync bool  // the standby had everything when it last asked
	source error // why the active replica's node sent nothing
}

// pull brings a standby up to date. By what the pass knows of access rules nothing may be exported after a transfer that they were
// changed during.
func (f *follower) pull(ctx context.Context) error {
	err := f.pullAll(ctx)
	if row := f.cfg.Viewer.View().Replica(f.id); f.want.shows() && (row == nil || row.Generation != f.want.Replica.Generation) {
		return errors.Join(errChanged, cairn.ErrStale)
	}
	if errors.Is(err, errSource) {
		f.source = err
		return nil
	}
	return err
}

// pullAll fetches one snapshot after another, and shows each, until the standby has what was there when it asked last: to go on until
// there is nothing new would never end while clients write faster than snapshots travel. What it fetched stays, whatever ends
// it. That the active replica's node cannot be asked is no fault of this replica.
func (f *follower) pullAll(ctx context.Context) error {
	ctx, t, end := startTransfer(ctx, f.subject)
	defer end()
	var last *rolledBack
	for {
		again, err := f.pullOne(ctx, rewinder{t, f.points})
		back, _ := errors.AsType[*rolledBack](err)
		switch {
		case errors.Is(context.Cause(ctx), errChanged):
			return fmt.Errorf("%w: %w", errChanged, cairn.ErrStale)
		case back != nil && (last == nil || last.base != back.base):
			last = back
		case err != nil:
			f.noteSync(f.id, func(s *SyncState) { s.Received, s.Total, s.Error = 0, 0, err.Error() })
			return err
		case !again:
			return nil
		default:
			last = nil
			t.show(ctx)
		}
	}
}

// pullOne asks once and receives what is offered; again is true if there was more.
func (f *follower) pullOne(ctx context.Context, back rewinder) (again bool, err error) {
	row := f.want.Replica
	pool := f.pool()
	receiver, ok := pool.(drivers.Receiver)
	if f.want.ActiveDown { // the leader may have asked how far this standby is: it must get no further now
		return false, fmt.Errorf("%w: node %s is down", errSource, f.want.ActiveNode)
	}
	if !ok || f.cfg.Puller == nil {
		return false, fmt.Errorf("pool %s: cannot receive: %w", row.Pool, cairn.ErrNotSupported)
	}
	request := PullRequest{Share: row.Share, Standby: f.id, Epoch: row.Epoch, Version: drivers.StreamVersion(pool)}
	if exchanger, can := pool.(drivers.Exchanger); can && f.want.Exchange {
		request.Version = exchanger.ExchangeVersion()
	}
	object, err := pool.Stat(ctx, f.id)
	switch {
	case err == nil && object.Ready:
		request.Have = inOrder(object.Snapshots)
	case err != nil && !errors.Is(err, cairn.ErrNotFound):
		return false, poolError("stat", err)
	}
	if row.Want.Discard {
		return false, back.discard(ctx, receiver, object)
	}
	if request.Resume, request.Resuming, err = receiver.Partial(ctx, f.id); err != nil && !errors.Is(err, cairn.ErrNotFound) {
		return false, fmt.Errorf("receive: look for a partial stream: %w", err)
	}
	asked := f.cfg.Now()
	offer, own, err := fetch(ctx, f.cfg.Puller, f.want.ActiveNode, request, func(offer Offer, r io.Reader) error {
		return f.receive(ctx, receiver, back, lineage{f.want, object, offer}, r)
	})
	switch l := (lineage{f.want, object, offer}); {
	case errors.Is(own, errNewer), err == nil && l.mustKeep():
		return true, back.putAside(ctx, l)
	case errors.Is(own, errRewind), err == nil && l.overshoots():
		return true, back.goBack(ctx, l)
	case own != nil:
		return false, own
	case err != nil:
		return false, fmt.Errorf("%w from node %s: %w", errSource, f.want.ActiveNode, err)
	case offer.Snapshot != "" && !offer.Last:
		return true, nil
	}
	f.follow(offer, newestSyncPoint(append(request.Have, offer.Snapshot)), asked)
	return false, f.points.prune(ctx, object, append(slices.Clone(offer.Keep), newestSyncPoint(inOrder(object.Snapshots))))
}

// errSource: the active replica's side could not be asked, or did not send all of it. Nothing is wrong with the standby: it
// stays as far behind as it was, and no further.
var errSource = errors.New("nothing received")

// receive makes the replica what the offer says.
func (f *follower) receive(ctx context.Context, receiver drivers.Receiver, back rewinder, l lineage, r io.Reader) error {
	object, offer := l.object, l.offer
	actors.Doing(ctx, fmt.Sprintf("receive %s", offer.Snapshot))
	switch {
	case l.mustKeep():
		return errNewer
	case object.Ready && l.rewinds(), l.overshoots(), l.precedes():
		return errRewind
	}
	if offer.Resume == "" {
		if err := f.abandon(ctx, receiver); err != nil {
			return err
		}
	}
	f.noteSync(f.id, func(s *SyncState) { s.Received, s.Total, s.Error = 0, offer.Size, "" })
	spec := drivers.ReceiveSpec{CreateSpec: f.createSpec(), Snapshot: offer.Snapshot, Base: offer.Base, Exchange: f.want.Exchange, Estimate: offer.Size}
	// failpoint: receiving
	err := receiver.Receive(ctx, spec, io.TeeReader(r, progress{f.subject}))
	// failpoint: received
	if errors.Is(err, cairn.ErrPrecondition) && offer.Base != "" {
		return back.rollBack(ctx, object, offer.Base, err)
	}
	return f.points.pruneIfFull(ctx, err, object, append(slices.Clone(offer.Keep), offer.Base))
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
func (f *follower) pause(offer Offer, asked time.Time) time.Duration {
	if offer.Snapshot != "" && offer.Base == "" {
		return 0
	}
	return handover + 2*offer.Cut + f.cfg.Now().Sub(asked)
}

// follow notes that the standby has all that there was when it asked at that time.
func (f *follower) follow(offer Offer, newest cairn.SnapshotID, asked time.Time) {
	f.inSync = newest != "" && newest == offer.Newest
	asOf := asked.Add(-offer.Age)
	if offer.Behind == 0 {
		asOf = asked
	}
	f.noteSync(f.id, func(s *SyncState) {
		s.Newest, s.Behind, s.Received, s.Total, s.Error, s.Pause = newest, offer.Behind, 0, 0, "", f.pause(offer, asked)
		if f.inSync {
			s.AsOf = asOf
		}
	})
}

// observe keeps the published progress true to the pool. A standby that has not pulled yet, because
// it was active until now, its process is new, or it was rolled back, is as far as its newest sync
// point. It may have to take over before it can pull.
func (f *follower) observe(have *Have) {
	if have.Object == nil {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if state, known := f.syncs[f.id]; known || have.Object.LeftOut != "" {
		state.Replica, state.LeftOut = f.id, have.Object.LeftOut
		f.syncs[f.id] = state
	}
	if state := f.syncs[f.id]; state.Newest == "" && have.Object.Ready {
		state.Replica, state.Newest = f.id, have.newestPoint()
		f.syncs[f.id] = state
	}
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

// progress counts what was received.
type progress struct{ *subject }

func (w progress) Write(b []byte) (int, error) {
	w.noteSync(w.id, func(s *SyncState) { s.Received += int64(len(b)) })
	return len(b), nil
}
