package replica

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// unknownStandbyRetention is how many of its oldest sync points, and how many of its newest, an
// active replica retains for a standby that has not pulled from this process in this epoch. That
// standby's progress is unknown, but its base snapshot is probably among the oldest.
const unknownStandbyRetention = 8

// SendFunc writes the offered stream.
type SendFunc func(ctx context.Context, w io.Writer) error

// Offer answers a standby's pull request with the next snapshot that the standby lacks and a
// function that sends it. The SendFunc is nil if there is nothing to send. A replica that is being
// copied from a local snapshot is offered that snapshot. Offer runs concurrently with the actor and
// does not modify the pool.
func (a *Actor) Offer(ctx context.Context, request PullRequest) (Offer, SendFunc, error) {
	ctx, cancel := context.WithTimeout(ctx, a.cfg.StepTimeout)
	defer cancel()
	view := a.cfg.Viewer.View()
	if row := view.Replica(request.Standby); NeedsCopy(view, row) {
		return a.offerCopy(ctx, view, row, request)
	}
	row, err := a.findActiveReplica(view, request)
	if err != nil {
		return Offer{}, nil, err
	}
	pool := a.pools()[row.Pool]
	sender, ok := pool.(drivers.Sender)
	if !ok {
		return Offer{}, nil, fmt.Errorf("pool %s: cannot send: %w", row.Pool, cairn.ErrNotSupported)
	}
	if newestSyncPoint(request.Have) == "" {
		unlock, err := a.lockSyncPoints(ctx, row)
		if err != nil {
			return Offer{}, nil, err
		}
		defer unlock()
	}
	object, err := pool.Stat(ctx, row.ID)
	if err != nil {
		return Offer{}, nil, fmt.Errorf("active replica %s: %w", row.ID, err)
	}
	source := readySnapshotIDs(object.Snapshots)
	offer, found, err := a.chooseOfferWithFreshView(ctx, view, sendableSnapshotIDs(object.Snapshots, view, request.Standby), request)
	if err != nil {
		return Offer{}, nil, err
	}
	newest := newestSyncPoint(request.Have)
	a.recordStandbyBase(row, request.Standby, standbyBase{newestCommonSyncPoint(source, request.Have, offer.Base), offer.Snapshot, newest})
	offer.Keep, offer.Cut = a.syncPointsToRetain(view, row, source), a.lastSyncPointDuration(row)
	if point, ok := ParseSyncPoint(offer.Newest); ok && (!found || offer.Last) {
		offer.Age = max(0, a.cfg.Now().Sub(point.At))
		if offer.Behind, err = sender.Changed(ctx, row.ID, offer.Newest); err != nil {
			return Offer{}, nil, fmt.Errorf("active replica %s: %w", row.ID, err)
		}
	}
	if a.arePropertiesDue(row, request.Standby) || found && offer.Base == "" {
		if offer.Required, err = readRequiredProperties(ctx, pool, row.ID); err != nil {
			return Offer{}, nil, err
		}
	}
	if !found {
		offer.Snapshot, offer.Base = "", ""
		return offer, nil, nil
	}
	spec := drivers.SendSpec{Snapshot: offer.Snapshot, Base: offer.Base, Resume: offer.Resume, Version: request.Version, Exchange: view.IsCrossDriver(row, view.Replica(request.Standby))}
	if offer.Size, err = sender.SendSize(ctx, row.ID, spec); err != nil {
		return Offer{}, nil, fmt.Errorf("active replica %s: %w", row.ID, err)
	}
	return offer, func(ctx context.Context, w io.Writer) error { return sender.Send(ctx, row.ID, spec, w) }, nil
}

// propertiesInterval is how often an existing standby gets Offer.Required. Reading it runs tools.
const propertiesInterval = time.Hour

// arePropertiesDue is true for the first offer to a standby, and then once in each propertiesInterval.
func (a *Actor) arePropertiesDue(active *cairn.Replica, standby cairn.ReplicaID) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	sentAt, now := a.sourceStateLocked(active).propertiesSentAt, a.cfg.Now()
	if now.Sub(sentAt[standby]).Abs() < propertiesInterval {
		return false
	}
	sentAt[standby] = now
	return true
}

// findActiveReplica returns the share's active replica. It fails unless that replica is on this
// node and has the epoch of the request.
func (a *Actor) findActiveReplica(v *fsm.View, request PullRequest) (*cairn.Replica, error) {
	share, standby := v.Share(request.Share), v.Replica(request.Standby)
	switch {
	case share == nil || standby == nil || standby.Share != request.Share:
		// The standby may be unknown because this node's view is stale.
		return nil, fmt.Errorf("share %s: has no standby %s: %w", request.Share, request.Standby, cairn.ErrStale)
	case standby.Role != cairn.RoleStandby || standby.Epoch != request.Epoch:
		return nil, fmt.Errorf("replica %s: is %s in epoch %d on this node, but the request has epoch %d: %w",
			standby.ID, standby.Role, standby.Epoch, request.Epoch, cairn.ErrStale)
	}
	row := v.Replica(share.Active)
	if row == nil || row.Node != a.cfg.Node || row.Epoch != request.Epoch {
		return nil, fmt.Errorf("share %s: its active replica is not here in epoch %d: %w", request.Share, request.Epoch, cairn.ErrStale)
	}
	return row, nil
}

// chooseOfferWithFreshView calls chooseSnapshotToOffer. If the result is a user snapshot, it
// chooses again with a linearizable view, because the user may have deleted the snapshot. The
// standby may have applied that deletion before this node. With a stale view, this node would roll
// the standby back and send the deleted snapshot again.
func (a *Actor) chooseOfferWithFreshView(ctx context.Context, view *fsm.View, source []cairn.SnapshotID, request PullRequest) (Offer, bool, error) {
	offer, found := chooseSnapshotToOffer(source, request, wantedSnapshots(view, request.Standby))
	if _, point := ParseSyncPoint(offer.Snapshot); !found || point {
		return offer, found, nil
	}
	view, err := a.cfg.Viewer.ReadView(ctx)
	if err != nil {
		return Offer{}, false, fmt.Errorf("snapshot %s: confirm that it is still wanted: %w", offer.Snapshot, err)
	}
	offer, found = chooseSnapshotToOffer(source, request, wantedSnapshots(view, request.Standby))
	return offer, found, nil
}

// wantedSnapshots returns the set of user snapshots that the replica should have.
func wantedSnapshots(v *fsm.View, id cairn.ReplicaID) map[cairn.SnapshotID]bool {
	wanted := make(map[cairn.SnapshotID]bool)
	for i := range v.InstancesOn(id) {
		if isReplicated(v, i) {
			wanted[i.Snapshot] = true
		}
	}
	return wanted
}

// isReplicated reports whether a standby must receive a snapshot that it lacks.
func isReplicated(v *fsm.View, i *cairn.SnapshotInstance) bool {
	snap := v.Snapshot(i.Snapshot)
	return i.Want == cairn.Present && (snap == nil || !snap.Diverged)
}

// sendableSnapshotIDs is readySnapshotIDs without the snapshots that a revert has detached, unless
// the standby should have them. The next stream then starts from the revert's target or an older
// snapshot. Nothing is omitted while the newest sync point is itself detached: the standby keeps
// what it has until there is a newer one.
func sendableSnapshotIDs(snapshots []drivers.SnapshotObject, v *fsm.View, standby cairn.ReplicaID) []cairn.SnapshotID {
	all := readySnapshotIDs(snapshots)
	newest := newestSyncPoint(all)
	omitted := make(map[cairn.SnapshotID]bool)
	for _, s := range snapshots {
		if !s.Detached {
			continue
		}
		if s.ID == newest {
			return all
		}
		i := v.Instance(s.ID, standby)
		omitted[s.ID] = i == nil || !isReplicated(v, i)
	}
	return slices.DeleteFunc(all, func(id cairn.SnapshotID) bool { return omitted[id] })
}

// readySnapshotIDs returns the IDs of the complete snapshots, oldest first.
func readySnapshotIDs(snapshots []drivers.SnapshotObject) []cairn.SnapshotID {
	ready := slices.DeleteFunc(slices.Clone(snapshots), func(s drivers.SnapshotObject) bool { return !s.Ready })
	slices.SortFunc(ready, func(a, b drivers.SnapshotObject) int {
		if a.Order != b.Order {
			return int(min(max(int64(a.Order)-int64(b.Order), -1), 1))
		}
		return compareSnapshotIDs(a.ID, b.ID)
	})
	ids := make([]cairn.SnapshotID, len(ready))
	for i, s := range ready {
		ids[i] = s.ID
	}
	return ids
}

func compareSnapshotIDs(a, b cairn.SnapshotID) int {
	switch {
	case a < b:
		return -1
	case a > b:
		return 1
	}
	return 0
}

// newestSyncPoint returns the newest sync point among the snapshots, or "".
func newestSyncPoint(ids []cairn.SnapshotID) (newest cairn.SnapshotID) {
	if points := filterSyncPoints(ids); len(points) > 0 {
		newest = points[len(points)-1]
	}
	return newest
}

// filterSyncPoints returns the sync points among ids, oldest first.
func filterSyncPoints(ids []cairn.SnapshotID) []cairn.SnapshotID {
	points := slices.DeleteFunc(slices.Clone(ids), func(id cairn.SnapshotID) bool {
		_, ok := ParseSyncPoint(id)
		return !ok
	})
	slices.Sort(points) // Sync point IDs sort by age.
	return points
}

// chooseSnapshotToOffer selects the next snapshot to send: the first wanted user snapshot after the
// newest common snapshot, or else the newest sync point. offer.Base is the newest common snapshot,
// even if there is nothing to send. chooseSnapshotToOffer has no side effects.
//
// A standby with nothing in common starts at the oldest sync point. A lagging replica may have no
// newer one, and can then still find a common base with this standby.
//
// If the standby lacks a wanted snapshot that is older than a common one, it has lost that
// snapshot. It must roll back to before it and receive all later snapshots again.
func chooseSnapshotToOffer(source []cairn.SnapshotID, request PullRequest, wanted map[cairn.SnapshotID]bool) (offer Offer, found bool) {
	offer.Newest = newestSyncPoint(source)
	base, lost, has := -1, -1, make(map[cairn.SnapshotID]bool, len(request.Have))
	for _, id := range request.Have {
		has[id] = true
	}
	for i, id := range source {
		switch {
		case lost < 0 && !wanted[id] && wasReceivedOutOfOrder(request.Have, id, offer.Base):
		case has[id] && lost < 0:
			base, offer.Base = i, id
		case has[id]:
			offer.Snapshot = source[lost]
			return offer, true
		case wanted[id] && lost < 0:
			lost = i
		}
	}
	for _, id := range source[base+1:] {
		if _, old := ParseSyncPoint(id); id != offer.Newest && !wanted[id] && !(base < 0 && old) {
			continue
		}
		if found {
			offer.Last = false
			break
		}
		offer.Snapshot, offer.Last, found = id, true, true
		if id == request.Resuming {
			offer.Resume = request.Resume
		}
	}
	return offer, found
}

// wasReceivedOutOfOrder reports whether the standby received two snapshots in the wrong order:
// first the newer one (the id argument), then the older one (the base argument).
//
// This can happen if a restore of the cluster state made the newer snapshot diverged, because
// a rollback never deletes diverged snapshots. If the newer snapshot became the next incremental
// base, the standby would delete and fetch the older one forever.
func wasReceivedOutOfOrder(have []cairn.SnapshotID, id, base cairn.SnapshotID) bool {
	_, point := ParseSyncPoint(id)
	at := slices.Index(have, id)
	return !point && at >= 0 && at < slices.Index(have, base)
}

// sourceState records what an active replica knows about its standbys. It is valid for one epoch,
// because a standby's state from an earlier epoch proves nothing.
type sourceState struct {
	epoch            uint64
	bases            map[cairn.ReplicaID]standbyBase
	propertiesSentAt map[cairn.ReplicaID]time.Time // See arePropertiesDue.
	createDuration   time.Duration                 // Time taken to create the newest sync point; 0 if unknown.
	lock             chan struct{}                 // See lockSyncPoints.
}

// sourceStateLocked returns the sourceState of an active replica for its current epoch. The caller
// must hold a.mu.
func (a *Actor) sourceStateLocked(active *cairn.Replica) *sourceState {
	if f := a.sources[active.ID]; f == nil || f.epoch != active.Epoch {
		a.sources[active.ID] = &sourceState{
			epoch: active.Epoch, bases: make(map[cairn.ReplicaID]standbyBase), propertiesSentAt: make(map[cairn.ReplicaID]time.Time), lock: make(chan struct{}, 1),
		}
	}
	return a.sources[active.ID]
}

// lockSyncPoints keeps pruning apart from the first offer to a standby. A standby that received a
// sync point while it was pruned would conclude that the active replica has lost data.
func (a *Actor) lockSyncPoints(ctx context.Context, active *cairn.Replica) (unlock func(), _ error) {
	a.mu.Lock()
	lock := a.sourceStateLocked(active).lock
	a.mu.Unlock()
	select {
	case lock <- struct{}{}:
		return func() { <-lock }, nil
	case <-ctx.Done():
		return nil, fmt.Errorf("sync points of replica %s: %w", active.ID, ctx.Err())
	}
}

func (a *Actor) lastSyncPointDuration(active *cairn.Replica) time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.sourceStateLocked(active).createDuration
}

// standbyBase lists the snapshots that a standby may use as the base of its next incremental
// stream. There are several, because only the standby's next request shows whether it received the
// last stream, and that request may come much later.
type standbyBase struct {
	common  cairn.SnapshotID // Newest common sync point at the standby's last request.
	offered cairn.SnapshotID // Snapshot offered in response to the standby's last request.
	// newest is the standby's newest sync point as of its last request. The active replica retains
	// it. Otherwise the standby would conclude that the active replica has lost data.
	newest cairn.SnapshotID
}

// newestCommonSyncPoint returns the newest sync point, up to base, that both replicas have. The
// base of the next stream may be a user snapshot, which can be deleted before the stream arrives.
// The standby then continues from this sync point.
func newestCommonSyncPoint(source, have []cairn.SnapshotID, base cairn.SnapshotID) cairn.SnapshotID {
	common := slices.DeleteFunc(slices.Clone(source[:slices.Index(source, base)+1]), func(id cairn.SnapshotID) bool { return !slices.Contains(have, id) })
	return newestSyncPoint(common)
}

// recordStandbyBase stores the snapshots that a standby may use as the base of its next incremental
// stream.
func (a *Actor) recordStandbyBase(active *cairn.Replica, standby cairn.ReplicaID, from standbyBase) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.sourceStateLocked(active).bases[standby] = from
}

// syncPointsToRetain returns the sync points that an active replica must not prune: the newest one,
// those being read, and the base of each standby's next incremental stream. That base is unknown if
// the standby has not pulled from this process in this epoch; see unknownStandbyRetention.
func (a *Actor) syncPointsToRetain(v *fsm.View, row *cairn.Replica, source []cairn.SnapshotID) []cairn.SnapshotID {
	points := filterSyncPoints(source)
	needed := map[cairn.SnapshotID]bool{newestSyncPoint(points): true}
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, id := range points {
		needed[id] = needed[id] || a.pins[pinKey{row.ID, id}] > 0
	}
	known := a.sourceStateLocked(row)
	for standby := range v.ReplicasOf(row.Share) {
		if standby.ID == row.ID {
			continue
		}
		from, hasPulled := known.bases[standby.ID]
		for _, id := range []cairn.SnapshotID{from.common, from.offered, from.newest} {
			needed[id] = needed[id] || hasPulled
		}
		// An empty standby may be offered the oldest sync point while pruning is in progress.
		if from == (standbyBase{}) && len(points) > 0 {
			needed[points[0]] = true
		}
		for i, id := range points {
			if !hasPulled && (i < unknownStandbyRetention || i >= len(points)-unknownStandbyRetention) {
				needed[id] = true
			}
		}
	}
	return slices.DeleteFunc(points, func(id cairn.SnapshotID) bool { return !needed[id] })
}

// SyncStates returns the replication progress of the given local standbys. If ids is nil, it
// returns that of all standbys that this process has observed.
func (a *Actor) SyncStates(ctx context.Context, ids []cairn.ReplicaID) []SyncState {
	a.mu.Lock()
	known, stored := maps.Clone(a.syncStates), a.syncTimes
	a.mu.Unlock()
	if ids == nil {
		ids = slices.Collect(maps.Keys(known))
	}
	var states []SyncState
	for _, id := range ids {
		state, ok := known[id]
		if !ok {
			state, ok = a.loadSyncState(ctx, id)
		}
		if state.AsOf.IsZero() && state.Newest == stored[id].SyncPoint {
			state.AsOf = stored[id].AsOf
		}
		if ok {
			state.NewestEra = a.newestEra(id)
			states = append(states, state)
		}
	}
	a.flagTakeoverObstacles(ctx, states)
	slices.SortFunc(states, func(x, y SyncState) int {
		return compareSnapshotIDs(cairn.SnapshotID(x.Replica), cairn.SnapshotID(y.Replica))
	})
	return states
}

// cachedSyncState is the result of querying the pool about a standby that no pass has observed yet.
type cachedSyncState struct {
	at    time.Time
	state SyncState
	ready bool
}

// syncStateCacheTTL is how long a cachedSyncState is valid. Users and other nodes poll often, and
// each query of the pool may start a process.
const syncStateCacheTTL = 10 * time.Second

func (a *Actor) loadSyncState(ctx context.Context, id cairn.ReplicaID) (SyncState, bool) {
	a.mu.Lock()
	last, isCached := a.syncStateCache[id]
	a.mu.Unlock()
	if isCached && a.cfg.Now().Sub(last.at) < syncStateCacheTTL {
		return last.state, last.ready
	}
	row := a.cfg.Viewer.View().Replica(id)
	if row == nil || row.Node != a.cfg.Node || row.Role != cairn.RoleStandby {
		return SyncState{}, false
	}
	pool := a.pools()[row.Pool]
	if pool == nil {
		return SyncState{}, false
	}
	object, err := pool.Stat(ctx, id)
	if err != nil {
		return SyncState{}, false
	}
	now := cachedSyncState{a.cfg.Now(), SyncState{Replica: id, Newest: newestSyncPoint(readySnapshotIDs(object.Snapshots))}, object.Ready}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.syncStateCache[id] = now
	return now.state, now.ready
}

// syncInterval returns how often an active replica with these extra specs creates a sync point
// while clients write.
func syncInterval(specs map[string]string) time.Duration {
	if d, err := time.ParseDuration(specs[IntervalSpec]); err == nil && d >= minInterval {
		return d
	}
	return defaultInterval
}

// IntervalSpec is the extra spec that sets the sync interval, such as "10s".
const IntervalSpec = "cairn:replication_interval"

const (
	defaultInterval = 10 * time.Second
	minInterval     = 100 * time.Millisecond
)
