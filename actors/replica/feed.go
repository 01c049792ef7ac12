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

// feedsKept is how many of the oldest and of the newest sync points are kept for a standby that has not been heard of: one of
// the oldest is what it has.
const feedsKept = 8

// SendFunc writes the offered stream.
type SendFunc func(ctx context.Context, w io.Writer) error

// Offer answers a standby: what it lacks next, and how to send it; nothing to send is a nil SendFunc. A replica that is made
// from a snapshot here is offered that. It runs beside the actor, and changes nothing on the pool.
func (a *Actor) Offer(ctx context.Context, request PullRequest) (Offer, SendFunc, error) {
	ctx, cancel := context.WithTimeout(ctx, a.cfg.StepTimeout)
	defer cancel()
	view := a.cfg.Viewer.View()
	if row := view.Replica(request.Standby); Copied(view, row) {
		return a.offerCopy(ctx, view, row, request)
	}
	row, err := a.feeder(view, request)
	if err != nil {
		return Offer{}, nil, err
	}
	pool := a.pools()[row.Pool]
	sender, ok := pool.(drivers.Sender)
	if !ok {
		return Offer{}, nil, fmt.Errorf("pool %s: cannot send: %w", row.Pool, cairn.ErrNotSupported)
	}
	object, err := pool.Stat(ctx, row.ID)
	if err != nil {
		return Offer{}, nil, fmt.Errorf("active replica %s: %w", row.ID, err)
	}
	source := inOrder(object.Snapshots)
	offer, found, err := a.choose(ctx, view, source, request)
	if err != nil {
		return Offer{}, nil, err
	}
	newest := newestSyncPoint(request.Have)
	a.acknowledge(row, request.Standby, base{commonPoint(source, request.Have, offer.Base), offer.Snapshot, newest})
	offer.Keep, offer.Cut = a.kept(view, row, source), a.cutTook(row)
	if point, ok := ParseSyncPoint(offer.Newest); ok && (!found || offer.Last) {
		offer.Age = max(0, a.cfg.Now().Sub(point.At))
		if offer.Behind, err = sender.Changed(ctx, row.ID, offer.Newest); err != nil {
			return Offer{}, nil, fmt.Errorf("active replica %s: %w", row.ID, err)
		}
	}
	if !found {
		offer.Snapshot, offer.Base = "", ""
		return offer, nil, nil
	}
	spec := drivers.SendSpec{Snapshot: offer.Snapshot, Base: offer.Base, Resume: offer.Resume, Version: request.Version, Exchange: view.Exchange(row, view.Replica(request.Standby))}
	if offer.Size, err = sender.SendSize(ctx, row.ID, spec); err != nil {
		return Offer{}, nil, fmt.Errorf("active replica %s: %w", row.ID, err)
	}
	return offer, func(ctx context.Context, w io.Writer) error { return sender.Send(ctx, row.ID, spec, w) }, nil
}

// feeder finds the active replica, which must be here and of the epoch that the standby knows.
func (a *Actor) feeder(v *fsm.View, request PullRequest) (*cairn.Replica, error) {
	share, standby := v.Share(request.Share), v.Replica(request.Standby)
	switch {
	case share == nil || standby == nil || standby.Share != request.Share: // this node's view may be old
		return nil, fmt.Errorf("share %s, standby %s: no such pair: %w", request.Share, request.Standby, cairn.ErrStale)
	case standby.Role != cairn.RoleStandby || standby.Epoch != request.Epoch:
		return nil, fmt.Errorf("replica %s: is %s of epoch %d here, and the request of epoch %d: %w",
			standby.ID, standby.Role, standby.Epoch, request.Epoch, cairn.ErrStale)
	}
	row := v.Replica(share.Active)
	if row == nil || row.Node != a.cfg.Node || row.Epoch != request.Epoch {
		return nil, fmt.Errorf("share %s: its active replica is not here in epoch %d: %w", request.Share, request.Epoch, cairn.ErrStale)
	}
	return row, nil
}

// choose picks what the standby gets next. A snapshot of a user that it lacks may be one whose deletion it has heard of and this node has not:
// taken for lost, it would send the standby back to before that snapshot, and bring it back. So nothing is said of one by an old view.
func (a *Actor) choose(ctx context.Context, view *fsm.View, source []cairn.SnapshotID, request PullRequest) (Offer, bool, error) {
	offer, found := choose(source, request, wantedBy(view, request.Standby))
	if _, point := ParseSyncPoint(offer.Snapshot); !found || point {
		return offer, found, nil
	}
	view, err := a.cfg.Viewer.ReadView(ctx)
	if err != nil {
		return Offer{}, false, fmt.Errorf("snapshot %s: is it still wanted: %w", offer.Snapshot, err)
	}
	offer, found = choose(source, request, wantedBy(view, request.Standby))
	return offer, found, nil
}

// wantedBy lists the snapshots of users that are wanted on a replica.
func wantedBy(v *fsm.View, id cairn.ReplicaID) map[cairn.SnapshotID]bool {
	wanted := make(map[cairn.SnapshotID]bool)
	for i := range v.InstancesOn(id) {
		if i.Want == cairn.Present {
			wanted[i.Snapshot] = true
		}
	}
	return wanted
}

// inOrder lists the snapshots that are ready, oldest first.
func inOrder(snapshots []drivers.SnapshotObject) []cairn.SnapshotID {
	ready := slices.DeleteFunc(slices.Clone(snapshots), func(s drivers.SnapshotObject) bool { return !s.Ready })
	slices.SortFunc(ready, func(a, b drivers.SnapshotObject) int {
		if a.Order != b.Order {
			return int(min(max(int64(a.Order)-int64(b.Order), -1), 1))
		}
		return compareID(a.ID, b.ID)
	})
	ids := make([]cairn.SnapshotID, len(ready))
	for i, s := range ready {
		ids[i] = s.ID
	}
	return ids
}

func compareID(a, b cairn.SnapshotID) int {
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
	if points := syncPoints(ids); len(points) > 0 {
		newest = points[len(points)-1]
	}
	return newest
}

// syncPoints lists the sync points among the snapshots, oldest first.
func syncPoints(ids []cairn.SnapshotID) []cairn.SnapshotID {
	points := slices.DeleteFunc(slices.Clone(ids), func(id cairn.SnapshotID) bool {
		_, ok := ParseSyncPoint(id)
		return !ok
	})
	slices.Sort(points) // identifiers sort by age
	return points
}

// choose picks what the standby gets next: the first snapshot after the newest common one that it wants, or the newest sync
// point. With nothing in common it begins with the oldest sync point that there is: another replica may have no newer one, and
// finds a common base with this one then. Base is the newest common snapshot also if there is nothing to send. If one is missing that is older than the base,
// the standby has lost it: it has to go back to before that one, and gets everything from there on again. Pure.
func choose(source []cairn.SnapshotID, request PullRequest, wanted map[cairn.SnapshotID]bool) (offer Offer, found bool) {
	offer.Newest = newestSyncPoint(source)
	base, lost := -1, -1
	for i, id := range source {
		switch {
		case lost < 0 && !wanted[id] && overtaken(request.Have, id, offer.Base):
		case slices.Contains(request.Have, id) && lost < 0:
			base, offer.Base = i, id
		case slices.Contains(request.Have, id):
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

// overtaken reports whether a standby has received base after id, although id is the newer one. That happens to a snapshot without a row, after the
// cluster's state was restored: the standby never deletes it. As the next base it would make the standby delete and fetch the older one without end.
func overtaken(have []cairn.SnapshotID, id, base cairn.SnapshotID) bool {
	_, point := ParseSyncPoint(id)
	at := slices.Index(have, id)
	return !point && at >= 0 && at < slices.Index(have, base)
}

// feed is what standbys are known to have of an active replica, in one epoch: what one had when this replica was active
// before says nothing.
type feed struct {
	epoch uint64
	bases map[cairn.ReplicaID]base
	cut   time.Duration // how long the newest sync point took to cut; 0 if that is not known
}

// feedOf returns the feed of an active replica in its epoch. The caller holds the lock.
func (a *Actor) feedOf(active *cairn.Replica) *feed {
	if f := a.feeds[active.ID]; f == nil || f.epoch != active.Epoch {
		a.feeds[active.ID] = &feed{epoch: active.Epoch, bases: make(map[cairn.ReplicaID]base)}
	}
	return a.feeds[active.ID]
}

func (a *Actor) cutTook(active *cairn.Replica) time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.feedOf(active).cut
}

// base is what a standby can go on from. It says that an offer has arrived only when it asks for more, and may be idle until then.
type base struct {
	common  cairn.SnapshotID // the newest sync point in common when it asked last
	offered cairn.SnapshotID // what it was offered then
	newest  cairn.SnapshotID // its newest sync point then: as long as it is here, nothing that the standby has was lost here
}

// commonPoint is the newest sync point that a standby has in common with the active replica, up to the base that its next stream has, which
// may be a snapshot of a user. That one can be deleted before the stream has arrived, and then the standby goes on from the sync point.
func commonPoint(source, have []cairn.SnapshotID, base cairn.SnapshotID) cairn.SnapshotID {
	common := slices.DeleteFunc(slices.Clone(source[:slices.Index(source, base)+1]), func(id cairn.SnapshotID) bool { return !slices.Contains(have, id) })
	return newestSyncPoint(common)
}

// acknowledge remembers what a standby can go on from.
func (a *Actor) acknowledge(active *cairn.Replica, standby cairn.ReplicaID, from base) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.feedOf(active).bases[standby] = from
}

// kept lists the sync points of an active replica that somebody may need: the newest one, and for every standby those of
// its base. Those of a standby that nobody has heard of in this epoch, since this process started, cannot be known.
func (a *Actor) kept(v *fsm.View, row *cairn.Replica, source []cairn.SnapshotID) []cairn.SnapshotID {
	points := syncPoints(source)
	needed := map[cairn.SnapshotID]bool{newestSyncPoint(points): true}
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, id := range points {
		needed[id] = needed[id] || a.holds[held{row.ID, id}] > 0
	}
	known := a.feedOf(row)
	for standby := range v.ReplicasOf(row.Share) {
		if standby.ID == row.ID {
			continue
		}
		from, heard := known.bases[standby.ID]
		for _, id := range []cairn.SnapshotID{from.common, from.offered, from.newest} {
			needed[id] = needed[id] || heard
		}
		for i, id := range points {
			if !heard && (i < feedsKept || i >= len(points)-feedsKept) {
				needed[id] = true
			}
		}
	}
	return slices.DeleteFunc(points, func(id cairn.SnapshotID) bool { return !needed[id] })
}

// SyncStates says how far the standbys of this node are; nil asks for all that this process has looked at.
func (a *Actor) SyncStates(ctx context.Context, ids []cairn.ReplicaID) []SyncState {
	a.mu.Lock()
	known := maps.Clone(a.syncs)
	a.mu.Unlock()
	if ids == nil {
		ids = slices.Collect(maps.Keys(known))
	}
	var states []SyncState
	for _, id := range ids {
		state, ok := known[id]
		if !ok {
			state, ok = a.glance(ctx, id)
		}
		if ok {
			states = append(states, state)
		}
	}
	a.addObstacles(ctx, states)
	slices.SortFunc(states, func(x, y SyncState) int { return compareID(cairn.SnapshotID(x.Replica), cairn.SnapshotID(y.Replica)) })
	return states
}

// glance is what the pool said of a standby that no pass has looked at yet.
type glance struct {
	at    time.Time
	state SyncState
	ready bool
}

// glanceFor is how long such a look is good. People and other nodes ask again and again, and a look may cost a process.
const glanceFor = 10 * time.Second

func (a *Actor) glance(ctx context.Context, id cairn.ReplicaID) (SyncState, bool) {
	a.mu.Lock()
	last, looked := a.glances[id]
	a.mu.Unlock()
	if looked && a.cfg.Now().Sub(last.at) < glanceFor {
		return last.state, last.ready
	}
	row := a.cfg.Viewer.View().Replica(id)
	if row == nil || row.Node != a.cfg.Node || row.Role != cairn.RoleStandby || a.pools()[row.Pool] == nil {
		return SyncState{}, false
	}
	object, err := a.pools()[row.Pool].Stat(ctx, id)
	if err != nil {
		return SyncState{}, false
	}
	now := glance{a.cfg.Now(), SyncState{Replica: id, Newest: newestSyncPoint(inOrder(object.Snapshots))}, object.Ready}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.glances[id] = now
	return now.state, now.ready
}

// interval is how often an active replica of the share type cuts a sync point while it is written to.
func interval(specs map[string]string) time.Duration {
	if d, err := time.ParseDuration(specs[IntervalSpec]); err == nil && d >= minInterval {
		return d
	}
	return defaultInterval
}

// IntervalSpec is the extra spec that says how often standbys are brought up to date, such as "10s".
const IntervalSpec = "cairn:replication_interval"

const (
	defaultInterval = 10 * time.Second
	minInterval     = 100 * time.Millisecond
)
