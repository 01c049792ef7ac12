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
	syncPoints syncPointManager
	inSync     bool  // The standby had all sync points as of its last request.
	sourceErr  error // sourceErr is the reason why no stream arrived from the active replica's node.
}

// pullFromActive brings a standby up to date. It returns cairn.ErrStale if the standby is readable
// by clients and its record changed during the transfer. This prevents an export with outdated
// access rules.
func (f *follower) pullFromActive(ctx context.Context) error {
	defer f.watchLag()()
	err := f.pullUntilCaughtUp(ctx)
	if row := f.cfg.Viewer.View().Replica(f.id); f.want.isReadableStandby() && (row == nil || row.Generation != f.want.Replica.Generation) {
		return errors.Join(errReplicaChanged, cairn.ErrStale)
	}
	if errors.Is(err, errSource) {
		f.sourceErr = err
		return nil
	}
	return err
}

// pullUntilCaughtUp fetches and exports snapshots one at a time, until the standby has everything
// that existed at its last request. Waiting until nothing is new would never end while clients
// write faster than snapshots transfer. Completed snapshots survive any failure. An unreachable
// active replica is not a fault of the standby.
func (f *follower) pullUntilCaughtUp(ctx context.Context) error {
	ctx, t, end := startTransfer(ctx, f.subject)
	defer end()
	var last *rolledBackError
	for {
		again, err := f.pullNextSnapshot(ctx, rewinder{t, f.syncPoints})
		rollback, _ := errors.AsType[*rolledBackError](err)
		switch {
		case errors.Is(context.Cause(ctx), errReplicaChanged):
			return fmt.Errorf("%w: %w", errReplicaChanged, cairn.ErrStale)
		case rollback != nil && (last == nil || last.base != rollback.base):
			last = rollback
		case err != nil:
			f.updateSyncState(f.id, func(s *SyncState) { s.Received, s.Total, s.Error = 0, 0, err.Error() })
			return err
		case !again:
			return nil
		default:
			last = nil
			t.refreshExports(ctx)
		}
	}
}

// pullNextSnapshot sends one pull request and receives the offered snapshot. again is true if
// another request is needed.
func (f *follower) pullNextSnapshot(ctx context.Context, rewind rewinder) (again bool, err error) {
	row := f.want.Replica
	pool := f.pool()
	receiver, ok := pool.(drivers.Receiver)
	// Do not pull while the active replica's node is down. The leader may already have queried this
	// standby's progress for a failover, so that progress must not change.
	if f.want.ActiveDown {
		return false, fmt.Errorf("%w: node %s is down", errSource, f.nodeName(f.want.ActiveNode))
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
		request.Have = readySnapshotIDs(object.Snapshots)
	case err != nil && !errors.Is(err, cairn.ErrNotFound):
		return false, wrapPoolError("stat", err)
	}
	if object.Ready && f.view.MustDelayDiscard(row) {
		return false, fmt.Errorf("%w: this former mirror retains its data until another standby is in sync", errSource)
	}
	if row.Want.Discard {
		return false, rewind.discardCorruptData(ctx, receiver, object)
	}
	if request.Resume, request.Resuming, err = receiver.Partial(ctx, f.id); err != nil && !errors.Is(err, cairn.ErrNotFound) {
		return false, fmt.Errorf("receive: check for a partial stream: %w", err)
	}
	requestedAt := f.cfg.Now()
	offer, localErr, err := fetchSnapshot(ctx, f.cfg.Puller, f.want.ActiveNode, request, func(offer Offer, r io.Reader) error {
		return f.receiveSnapshot(ctx, receiver, rewind, lineage{f.want, object, offer}, r)
	})
	// Release 0.3.0 created standbys without these properties. A later offer has them again.
	if tuner, ok := pool.(drivers.Tuner); ok && object.Ready && len(offer.Required) > 0 {
		if err := tuner.Tune(ctx, drivers.CreateSpec{ID: f.id, Epoch: row.Epoch, Required: offer.Required}); err != nil {
			f.cfg.Logger.Warn("cannot give a standby the properties of its active replica", "replica", f.id, "err", err)
		}
	}
	switch l := (lineage{f.want, object, offer}); {
	case errors.Is(localErr, errStandbyDiverged), err == nil && l.mustPreserveData():
		return true, rewind.preserveDivergedData(ctx, l)
	case errors.Is(localErr, errNeedsRollback), err == nil && l.isAheadOfActive():
		return true, rewind.rollBackToStreamBase(ctx, l)
	case localErr != nil:
		return false, localErr
	case err != nil:
		return false, fmt.Errorf("%w from node %s: %w", errSource, f.nodeName(f.want.ActiveNode), err)
	case offer.Snapshot != "" && !offer.Last:
		return true, nil
	}
	f.recordCaughtUp(offer, newestSyncPoint(append(request.Have, offer.Snapshot)), requestedAt)
	return false, f.syncPoints.pruneSyncPoints(ctx, object, append(slices.Clone(offer.Keep), newestSyncPoint(readySnapshotIDs(object.Snapshots))))
}

// errSource means that the active replica's node was unreachable or sent an incomplete stream. The
// standby is healthy and keeps the data that it had.
var errSource = errors.New("nothing received")

// receiveSnapshot writes the offered stream to the replica, unless the standby must first preserve
// its data or roll back.
func (f *follower) receiveSnapshot(ctx context.Context, receiver drivers.Receiver, rewind rewinder, l lineage, r io.Reader) error {
	object, offer := l.object, l.offer
	actors.SetStep(ctx, fmt.Sprintf("receive %s", offer.Snapshot))
	switch {
	case l.mustPreserveData():
		return errStandbyDiverged
	case object.Ready && l.needsSnapshotRefetch(), l.isAheadOfActive(), l.isOfferOutOfOrder():
		return errNeedsRollback
	}
	if offer.Resume == "" {
		if err := f.discardPartialStream(ctx, receiver); err != nil {
			return err
		}
	}
	f.updateSyncState(f.id, func(s *SyncState) { s.Received, s.Total, s.Error = 0, offer.Size, "" })
	spec := drivers.ReceiveSpec{CreateSpec: f.buildCreateSpec(), Snapshot: offer.Snapshot, Base: offer.Base, Exchange: f.want.Exchange, Estimate: offer.Size}
	spec.Required = offer.Required
	// failpoint: receiving
	err := receiver.Receive(ctx, spec, io.TeeReader(r, progressWriter{f.subject}))
	// failpoint: received
	if errors.Is(err, cairn.ErrPrecondition) && offer.Base != "" && l.isOfferAfterRevert() {
		return rewind.followRevert(ctx, l, err)
	}
	err = f.syncPoints.pruneSyncPointsIfPoolFull(ctx, err, object, append(slices.Clone(offer.Keep), offer.Base))
	if offer.Base != "" && (errors.Is(err, cairn.ErrPrecondition) || errors.Is(err, cairn.ErrNoSpace) && f.canFreeSpaceByReverting(ctx, offer.Base)) {
		return rewind.rollBackToSnapshot(ctx, object, offer.Base, err)
	}
	return err
}

// canFreeSpaceByReverting reports whether the standby's live data lags behind a snapshot and has
// room to catch up. Such data holds the files that clients have deleted or replaced since.
func (f *follower) canFreeSpaceByReverting(ctx context.Context, snap cairn.SnapshotID) bool {
	sizer, lags := f.pool().(drivers.RevertSizer)
	if !lags {
		return false
	}
	size, err := sizer.RevertSize(ctx, f.id, snap)
	if err != nil || describeSpaceShortage(ctx, sizer, size) != "" {
		return false
	}
	differs, err := f.syncPoints.mayDifferFromSnapshot(ctx, snap)
	return err == nil && differs
}

// rolledBackError aborts a stream because the standby was not at the stream's base and has been
// rolled back to it. The next stream should apply. A second rollback to the same base is a fault.
type rolledBackError struct {
	base  cairn.SnapshotID
	cause error
}

func (r *rolledBackError) Error() string {
	return fmt.Sprintf("was rolled back to %s, and the next snapshot does not fit: %v", r.base, r.cause)
}

func (r *rolledBackError) Unwrap() error { return r.cause }

// promotionOverhead estimates the duration of a promotion apart from its sync point: committing the
// commands and switching the exports.
const promotionOverhead = time.Second

// estimatePromotionPause estimates how long a planned promotion would pause clients. It adds the
// duration of the last transfer and twice the time to create a sync point. The factor of two is for
// pools that copy all data, once for the snapshot and once for the takeover. It returns 0 after a
// full transfer, which is not representative.
func (f *follower) estimatePromotionPause(offer Offer, requestedAt time.Time) time.Duration {
	if offer.Snapshot != "" && offer.Base == "" {
		return 0
	}
	return promotionOverhead + 2*offer.Cut + f.cfg.Now().Sub(requestedAt)
}

// recordCaughtUp records that the standby has everything that existed at requestedAt.
func (f *follower) recordCaughtUp(offer Offer, newest cairn.SnapshotID, requestedAt time.Time) {
	f.inSync = newest != "" && newest == offer.Newest
	asOf := requestedAt.Add(-offer.Age)
	if offer.Behind == 0 {
		asOf = requestedAt
	}
	f.updateSyncState(f.id, func(s *SyncState) {
		s.Newest, s.Behind, s.Received, s.Total, s.Error, s.Pause = newest, offer.Behind, 0, 0, "", f.estimatePromotionPause(offer, requestedAt)
		if f.inSync {
			s.AsOf = asOf
		}
	})
}

// updateProgressFromPool initializes the sync state that the standby reports to other nodes. A
// standby that was just demoted, restarted or rolled back has not pulled yet, but may have to take
// over. Its progress is therefore taken from the newest sync point on its pool.
func (f *follower) updateProgressFromPool(have *observation) {
	if have.Object == nil {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if state, known := f.syncStates[f.id]; known || have.Object.LeftOut != "" {
		state.Replica, state.LeftOut = f.id, have.Object.LeftOut
		f.syncStates[f.id] = state
	}
	if state := f.syncStates[f.id]; state.Newest == "" && have.Object.Ready {
		state.Replica, state.Newest = f.id, have.newestSyncPoint()
		f.syncStates[f.id] = state
	}
}

// updateSyncState applies change to the published progress of a standby.
func (a *Actor) updateSyncState(id cairn.ReplicaID, change func(*SyncState)) {
	a.mu.Lock()
	defer a.mu.Unlock()
	state := a.syncStates[id]
	state.Replica = id
	change(&state)
	a.syncStates[id] = state
}

// progressWriter adds the bytes written to it to the standby's SyncState.Received.
type progressWriter struct{ *subject }

func (w progressWriter) Write(b []byte) (int, error) {
	w.updateSyncState(w.id, func(s *SyncState) { s.Received += int64(len(b)) })
	return len(b), nil
}
