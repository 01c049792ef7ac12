package replica

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// Orphan is a complete object with Cairn's mark that belongs to no replica. A row goes only after its node has reported
// that the object is absent or released, so an orphan with data comes from a node that was removed by force, or from a
// cluster whose state was restored from a backup. Both may hold the only copy of somebody's files: it is kept and shown,
// and an operator decides.
type Orphan struct {
	Replica   cairn.ReplicaID
	Pool      cairn.PoolID
	Size      int64
	Snapshots int
}

// Orphans returns the objects that belong to no replica of the view. The view must be linearizable and read after the
// objects were listed: a row is there before its object, so an object that was listed and has no row later has lost it.
func Orphans(v *fsm.View, objects []drivers.Object) []cairn.ReplicaID {
	var ids []cairn.ReplicaID
	for _, object := range objects {
		if v.Replica(object.ID) == nil {
			ids = append(ids, object.ID)
		}
	}
	return ids
}

// FindOrphans looks for the orphans in a pool as they are now, in order of ID.
func FindOrphans(ctx context.Context, pool drivers.Pool, viewer Viewer) ([]drivers.Object, error) {
	objects, err := pool.List(ctx)
	if err != nil {
		return nil, err
	}
	view, err := viewer.ReadView(ctx)
	if err != nil {
		return nil, err
	}
	var found []drivers.Object
	for _, id := range Orphans(view, objects) {
		object, err := kept(ctx, pool, id)
		switch {
		case errors.Is(err, cairn.ErrNotFound):
		case err != nil:
			return nil, fmt.Errorf("replica %s: %w", id, err)
		default:
			found = append(found, object)
		}
	}
	return found, nil
}

// FindOrphan looks at one orphan. cairn.ErrNotFound if the pool has no complete object of that identifier, or if that is a replica's.
func FindOrphan(ctx context.Context, pool drivers.Pool, viewer Viewer, id cairn.ReplicaID) (drivers.Object, error) {
	object, err := kept(ctx, pool, id)
	if err != nil {
		return object, err
	}
	view, err := viewer.ReadView(ctx)
	if err == nil && view.Replica(id) != nil {
		err = cairn.ErrNotFound
	}
	return object, err
}

// kept looks at an object without a row. cairn.ErrNotFound also of one that its actor removes.
func kept(ctx context.Context, pool drivers.Pool, id cairn.ReplicaID) (drivers.Object, error) {
	object, err := pool.Stat(ctx, id)
	if _, left := drilled(id); err == nil && (left || !object.Ready) {
		err = cairn.ErrNotFound
	}
	return object, err
}

// MadeAt is when a replica was made or a snapshot was cut, in Unix nanoseconds, as far as its identifier tells; else it is 0.
func MadeAt(id string) int64 {
	if point, ok := ParseSyncPoint(cairn.SnapshotID(id)); ok {
		return point.At.UnixNano()
	}
	parsed, err := uuid.Parse(id)
	if err != nil || parsed.Version() != 7 {
		return 0
	}
	return time.Unix(parsed.Time().UnixTime()).UnixNano()
}

// Internal reports whether Cairn has cut the snapshot for itself.
func Internal(id cairn.SnapshotID) bool {
	_, point := ParseSyncPoint(id)
	return point || isFrozen(id)
}

// Orphans lists the orphans that were found and kept, in order of ID.
func (a *Actor) Orphans() []Orphan {
	a.mu.Lock()
	defer a.mu.Unlock()
	ids := slices.Sorted(maps.Keys(a.orphans))
	list := make([]Orphan, len(ids))
	for i, id := range ids {
		list[i] = a.orphans[id]
	}
	return list
}

// leftover is what remains on this node of a replica that has no row, or whose row names another node.
type leftover struct {
	*Actor
	id cairn.ReplicaID
}

// clean deals with a replica that has no row: nothing of it is served, a half-made object is removed, and so is the clone of a
// drill that does not run any more; every other complete one is kept as an orphan. It runs under the actor's lock like everything else that touches the replica.
func (l leftover) clean(ctx context.Context, confirmed bool) error {
	if l.drilling(l.id) {
		return nil
	}
	if err := l.withdraw(ctx); err != nil {
		return err
	}
	if !confirmed {
		return errUnconfirmed
	}
	var problems []error
	for _, id := range slices.Sorted(maps.Keys(l.pools())) {
		if err := l.cleanPool(ctx, id); err != nil {
			problems = append(problems, err)
		}
	}
	return errors.Join(problems...)
}

func (l leftover) cleanPool(ctx context.Context, id cairn.PoolID) error {
	ctx, cancel := context.WithTimeout(ctx, l.cfg.StepTimeout)
	defer cancel()
	pool := l.pools()[id]
	object, err := pool.Stat(ctx, l.id)
	_, left := drilled(l.id)
	switch {
	case errors.Is(err, cairn.ErrNotFound):
		l.forgetOrphan(id)
		return nil
	case err != nil:
		return poolError("stat", err)
	case object.Ready && !left:
		l.keepOrphan(Orphan{Replica: l.id, Pool: id, Size: object.Size, Snapshots: len(object.Snapshots)})
		return nil
	}
	actors.Doing(ctx, "delete an incomplete object")
	if err := pool.Delete(ctx, l.id, object.Epoch); err != nil {
		return fmt.Errorf("delete incomplete object without a row: %w", err)
	}
	l.cfg.Logger.Info("removed leftovers of a replica that no longer exists, or of a drill", "replica", l.id, "pool", id)
	return nil
}

func (a *Actor) keepOrphan(o Orphan) {
	a.mu.Lock()
	known := a.orphans[o.Replica] == o
	a.orphans[o.Replica] = o
	a.mu.Unlock()
	if !known {
		a.cfg.Logger.Warn("object belongs to no replica; it is kept; cairn pool objects shows how to make a share of it again, or how to delete it",
			"replica", o.Replica, "pool", o.Pool, "size", cairn.FormatSize(o.Size), "snapshots", o.Snapshots)
	}
}

func (l leftover) forgetOrphan(pool cairn.PoolID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.orphans[l.id].Pool == pool {
		delete(l.orphans, l.id)
	}
}

// withdraw stops serving the replica and its snapshots through every exporter.
func (l leftover) withdraw(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, l.cfg.StepTimeout)
	defer cancel()
	for _, protocol := range slices.Sorted(maps.Keys(l.served)) {
		table := l.served[protocol]
		list, err := table.of(ctx, l.id)
		if err != nil {
			return fmt.Errorf("exports: %w", err)
		}
		for _, spec := range list {
			if err := table.unexport(ctx, spec.ID); err != nil {
				return fmt.Errorf("unexport: %w", err)
			}
		}
	}
	return nil
}
