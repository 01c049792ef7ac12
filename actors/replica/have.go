package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// Have is what a look found.
type Have struct {
	Object *drivers.Object // nil: certainly absent
	Served []drivers.ExportSpec
	Info   drivers.Info
	// Seals: the pool can seal. Due: an active replica may be cut again, by its interval.
	Seals, Due bool
	// Behind is what an active replica has written since its newest sync point, which is SyncPoint; "" if there is none.
	SyncPoint cairn.SnapshotID
	Behind    int64
	// Barred: a snapshot is newer than SyncPoint, and a standby is not in sync. It may have that snapshot, and then can only receive what is newer.
	Barred   bool
	Surplus  bool // it has sync points that nobody needs
	Unparted bool // it has been received, and has the snapshot of its source still: it is not ready
	Untuned  bool // it was made without the properties that its share type asks for
	// AtRevert: the data certainly is as what Want.Revert means. Ahead: there may be data behind Want.Keep.Base.
	AtRevert, Ahead bool
	// Shows: the exporter can serve standbys. Reading are the snapshots without a row that somebody is reading.
	Shows   bool
	Reading map[cairn.SnapshotID]bool
}

// look asks the pool and the exporters. Nothing is remembered from earlier passes but what cannot change behind our back:
// how the pool is configured, and what the exporters of this process were told.
func (s *subject) look(ctx context.Context) (*Have, error) {
	id := s.want.Replica.Pool
	pool := s.pools()[id]
	if pool == nil {
		_, name := id.Split()
		return nil, fmt.Errorf("pool %s: not configured on this node: %w", name, errPool)
	}
	have := &Have{}
	var err error
	if have.Info, err = s.info(ctx, id, pool); err != nil {
		return nil, poolError("info", err)
	}
	switch object, err := pool.Stat(ctx, s.id); {
	case err == nil:
		have.Object = &object
		have.Unparted = s.want.Copied && object.Ready && have.snapshot(s.want.Replica.Want.Source) != nil
	case errors.Is(err, cairn.ErrCorrupt) && s.want.Replica.Want.Presence == cairn.Absent:
		have.Object = &drivers.Object{} // not ready, so it is withdrawn and deleted with all that is left
	case errors.Is(err, cairn.ErrCorrupt):
		return nil, fmt.Errorf("stat: %w", err)
	case !errors.Is(err, cairn.ErrNotFound):
		return nil, poolError("stat", err)
	}
	if have.Served, err = s.exports(ctx); err != nil {
		return nil, err
	}
	if err := s.readers(ctx, have); err != nil {
		return nil, err
	}
	_, have.Seals = pool.(drivers.Sealer)
	if tuner, ok := pool.(drivers.Tuner); ok && have.ready() {
		asked := tuner.Tuning(s.want.Specs)
		have.Untuned = asked != "" && have.Object.Tuning != asked
	}
	if sender, ok := pool.(drivers.Sender); ok && have.ready() {
		want := s.want.Replica.Want
		var n int64
		if want.Revert != "" {
			n, err = have.changed(ctx, sender, s.id, have.head(want.Revert))
			have.AtRevert = n == 0
		}
		if want.Keep != (cairn.Keep{}) && err == nil {
			n, err = have.changed(ctx, sender, s.id, want.Keep.Base)
			have.Ahead = n > 0
		}
		if err != nil {
			return nil, poolError("changes", err)
		}
	}
	return have, nil
}

// changed estimates the bytes written since a snapshot. It returns 1 if the snapshot is not ready.
func (h *Have) changed(ctx context.Context, sender drivers.Sender, id cairn.ReplicaID, since cairn.SnapshotID) (int64, error) {
	if snap := h.snapshot(since); snap == nil || !snap.Ready {
		return 1, nil
	}
	return sender.Changed(ctx, id, since)
}

// head is the snapshot that the data must be as when a revert is wanted. A standby may follow its active replica for a moment after its
// node has told the leader how far it is, and even prune the sync point that it then takes over from. So it goes on from its newest one, of
// whatever epoch: what it told was its newest until then, so a newer one came from the active replica that the leader asked about. While
// the standby counts as in sync nothing is rolled back, so that one goes on from the one that was told.
func (h *Have) head(wanted cairn.SnapshotID) cairn.SnapshotID {
	if _, told := ParseSyncPoint(wanted); !told {
		return wanted
	}
	return max(wanted, h.newestPoint())
}

// info is read once per pool: all of it but the free bytes, which the actor does not use, is configuration.
func (a *Actor) info(ctx context.Context, id cairn.PoolID, pool drivers.Pool) (drivers.Info, error) {
	a.mu.Lock()
	info, ok := a.infos[id]
	a.mu.Unlock()
	if ok {
		return info, nil
	}
	info, err := pool.Info(ctx)
	if err != nil {
		return info, err
	}
	a.mu.Lock()
	a.infos[id] = info
	a.mu.Unlock()
	return info, nil
}

// exports lists what the share's exporter serves of this replica.
func (s *subject) exports(ctx context.Context) ([]drivers.ExportSpec, error) {
	table := s.served[s.want.Share.Protocol]
	if table == nil {
		return nil, nil
	}
	list, err := table.of(ctx, s.id)
	if err != nil {
		return nil, fmt.Errorf("exports: %w: %w", errExport, err)
	}
	return list, nil
}

// export finds what is served of the replica, or of its snapshot.
func (h *Have) export(snapshot cairn.SnapshotID) (drivers.ExportSpec, bool) {
	for _, spec := range h.Served {
		if spec.ID.Snapshot == snapshot {
			return spec, true
		}
	}
	return drivers.ExportSpec{}, false
}

// snapshot finds the snapshot on the pool; nil if it is certainly not there.
func (h *Have) snapshot(id cairn.SnapshotID) *drivers.SnapshotObject {
	if h.Object == nil {
		return nil
	}
	i := slices.IndexFunc(h.Object.Snapshots, func(s drivers.SnapshotObject) bool { return s.ID == id })
	if i < 0 {
		return nil
	}
	return &h.Object.Snapshots[i]
}

// newestPoint returns the newest sync point of the object, which must exist; "" if it has none.
func (h *Have) newestPoint() cairn.SnapshotID { return newestSyncPoint(inOrder(h.Object.Snapshots)) }

// ready reports whether the object is there and complete.
func (h *Have) ready() bool { return h.Object != nil && h.Object.Ready && !h.Unparted }
