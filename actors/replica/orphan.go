package replica

import (
	"cmp"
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
	"github.com/cairn-storage/cairn/internal/block/volume"
)

// Orphan is a complete storage object that has Cairn's ownership tag but belongs to no replica.
// Normally a replica's record outlives its object. Orphans therefore arise only when a node is
// forcibly removed or the cluster state is restored. An orphan may be the only copy of a user's
// files, so Cairn retains and lists it, and an operator decides what to do.
type Orphan struct {
	Replica   cairn.ReplicaID
	Pool      cairn.PoolID
	Size      int64
	Snapshots int
}

// Orphans returns the IDs of the storage objects that have no replica record in the view. The
// caller must list the objects first, and then read a linearizable view. Records are created before
// their objects, so a missing record then means that it was deleted.
func Orphans(v *fsm.View, objects []drivers.Object) []cairn.ReplicaID {
	var ids []cairn.ReplicaID
	for _, object := range objects {
		if isOrphan(v, object.ID) {
			ids = append(ids, object.ID)
		}
	}
	return ids
}

func isOrphan(v *fsm.View, object cairn.ReplicaID) bool {
	owner, _ := volume.OwnerOf(object)
	return v.Replica(owner) == nil
}

// listOrphans returns the IDs of a pool's orphans, and the view that lacks them. A corrupt object of
// a known replica is no obstacle, because it is not an orphan, and its own actor reports it.
func listOrphans(ctx context.Context, pool drivers.Pool, viewer Viewer) ([]cairn.ReplicaID, *fsm.View, error) {
	objects, listErr := pool.List(ctx)
	var corrupt []cairn.ReplicaID
	if incomplete, ok := errors.AsType[*drivers.IncompleteListError](listErr); ok {
		objects, corrupt = incomplete.Objects, incomplete.Corrupt
	} else if listErr != nil {
		return nil, nil, listErr
	}
	view, err := viewer.ReadView(ctx)
	if err != nil {
		return nil, nil, err
	}
	if i := slices.IndexFunc(corrupt, func(id cairn.ReplicaID) bool { return isOrphan(view, id) }); i >= 0 {
		return nil, nil, fmt.Errorf("orphan %s: %w", corrupt[i], listErr)
	}
	return Orphans(view, objects), view, nil
}

// FindOrphans returns the current orphans of a pool, sorted by ID.
func FindOrphans(ctx context.Context, pool drivers.Pool, viewer Viewer) ([]drivers.Object, error) {
	ids, _, err := listOrphans(ctx, pool, viewer)
	if err != nil {
		return nil, err
	}
	var found []drivers.Object
	for _, id := range ids {
		object, err := statOrphan(ctx, pool, id)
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

// FindOrphan returns the orphan with the given ID. It returns cairn.ErrNotFound if the pool has no
// such complete object, or if the object belongs to a replica.
func FindOrphan(ctx context.Context, pool drivers.Pool, viewer Viewer, id cairn.ReplicaID) (drivers.Object, error) {
	object, err := statOrphan(ctx, pool, id)
	if err != nil {
		return object, err
	}
	view, err := viewer.ReadView(ctx)
	if err == nil && view.Replica(id) != nil {
		err = cairn.ErrNotFound
	}
	return object, err
}

// OrphanHistory returns the age of an orphan's data, and the ID of its share if the pool records it.
func OrphanHistory(ctx context.Context, pool drivers.Pool, orphan drivers.Object) (cairn.ReplicaHistory, cairn.ShareID, error) {
	history, share, err := volume.ReadHistory(ctx, pool, orphan)
	if err == nil && !history.IsKnown() && newestSyncPoint(readySnapshotIDs(orphan.Snapshots)) != "" {
		if history = syncPointHistory(pool, orphan); history.IsSource || !orphan.Sealed && seemsToHaveLed(orphan) {
			history.Changed++ // This breaks the tie if an older release has recorded no role.
		}
	}
	return history, cmp.Or(share, ParseLabel(orphan.Label).Share), err
}

// isDisposable reports whether an object without a replica record holds no data of a user: it is
// incomplete, a clone of a failover drill, or replication metadata.
func isDisposable(object drivers.Object) bool {
	_, isDrillClone := parseDrillCloneID(object.ID)
	_, isMetadata := volume.OwnerOf(object.ID)
	return !object.Ready || isDrillClone || isMetadata
}

// statOrphan looks up a storage object that has no replica record. It returns cairn.ErrNotFound for
// a disposable object, because the actor deletes that anyway.
func statOrphan(ctx context.Context, pool drivers.Pool, id cairn.ReplicaID) (drivers.Object, error) {
	object, err := pool.Stat(ctx, id)
	if err == nil && isDisposable(object) {
		err = cairn.ErrNotFound
	}
	return object, err
}

// CreationTime returns the creation time encoded in a replica or snapshot ID, in Unix nanoseconds,
// or 0 if the ID contains none.
func CreationTime(id string) int64 {
	if point, ok := ParseSyncPoint(cairn.SnapshotID(id)); ok {
		return point.At.UnixNano()
	}
	parsed, err := uuid.Parse(id)
	if err != nil || parsed.Version() != 7 && parsed.Version() != failoverIDVersion {
		return 0
	}
	return time.Unix(withUUIDVersion(parsed, 7).Time().UnixTime()).UnixNano()
}

// IsInternalSnapshot reports whether id names a sync point or a temporary snapshot, rather than a
// user's snapshot.
func IsInternalSnapshot(id cairn.SnapshotID) bool {
	_, point := ParseSyncPoint(id)
	return point || isTempSnapshot(id)
}

// Orphans returns the orphans that the actor has found and retained, sorted by ID.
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

// strayReplica cleans up the local storage and exports of a replica that the cluster state does not
// list, or assigns to another node.
type strayReplica struct {
	*Actor
	id cairn.ReplicaID
}

// cleanUp unexports a replica that the cluster state does not list. It deletes the storage object
// if it is incomplete or was cloned for a finished failover drill, and retains any other object as
// an orphan. It runs under the actor's lock.
func (l strayReplica) cleanUp(ctx context.Context, isLinearizable bool) error {
	if l.isCloneOfRunningDrill(l.id) {
		return nil
	}
	if err := l.unexportFromAllExporters(ctx); err != nil {
		return err
	}
	if !isLinearizable {
		return errNeedsLinearizableView
	}
	if err := l.closeMirrorVolume(ctx, l.id); err != nil {
		return err
	}
	var problems []error
	for _, id := range slices.Sorted(maps.Keys(l.pools())) {
		if err := l.deleteOrRecordAsOrphan(ctx, id); err != nil {
			problems = append(problems, err)
		}
	}
	return errors.Join(problems...)
}

func (l strayReplica) deleteOrRecordAsOrphan(ctx context.Context, id cairn.PoolID) error {
	ctx, cancel := context.WithTimeout(ctx, l.cfg.StepTimeout)
	defer cancel()
	pool := l.pools()[id]
	if pool == nil { // The pool has just been removed.
		return nil
	}
	object, err := pool.Stat(ctx, l.id)
	switch {
	case errors.Is(err, cairn.ErrNotFound):
		l.forgetOrphan(id)
		return nil
	case err != nil:
		return wrapPoolError("stat", err)
	case !isDisposable(object):
		l.recordOrphan(Orphan{Replica: l.id, Pool: id, Size: object.Size, Snapshots: len(object.Snapshots)})
		return nil
	}
	// Metadata stays with its orphan, because it has the orphan's history.
	if owner, isMetadata := volume.OwnerOf(l.id); isMetadata {
		if _, err := statOrphan(ctx, pool, owner); !errors.Is(err, cairn.ErrNotFound) {
			return wrapError("replica "+string(owner), err)
		}
		if err := l.removeLossFlag(owner); err != nil {
			return err
		}
		return wrapError("delete replication metadata", volume.DeleteObject(ctx, pool, l.id))
	}
	actors.SetStep(ctx, "delete an incomplete object")
	if err := volume.Delete(ctx, volume.Ref{Pool: pool, ID: l.id, Epoch: object.Epoch}); err != nil {
		return fmt.Errorf("delete incomplete object without a row: %w", err)
	}
	l.cfg.Logger.Info("removed leftovers of a replica that no longer exists, or of a drill", "replica", l.id, "pool", id)
	return nil
}

func (a *Actor) recordOrphan(o Orphan) {
	a.mu.Lock()
	known := a.orphans[o.Replica] == o
	a.orphans[o.Replica] = o
	a.mu.Unlock()
	if !known {
		a.cfg.Logger.Warn("object belongs to no replica and is retained; cairn pool objects shows how to turn it into a share or delete it",
			"replica", o.Replica, "pool", o.Pool, "size", cairn.FormatSize(o.Size), "snapshots", o.Snapshots)
	}
}

func (l strayReplica) forgetOrphan(pool cairn.PoolID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.orphans[l.id].Pool == pool {
		delete(l.orphans, l.id)
	}
}

// unexportFromAllExporters removes the exports of the replica and its snapshots from every
// exporter.
func (l strayReplica) unexportFromAllExporters(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, l.cfg.StepTimeout)
	defer cancel()
	for _, protocol := range slices.Sorted(maps.Keys(l.exportTables())) {
		table := l.exportTables()[protocol]
		list, err := table.replicaExports(ctx, l.id)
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
