package replica

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/volume"
)

// tempSnapshotPrefix starts the ID of a temporary snapshot, which exists only while it is being
// read. The cluster state has no record of it. The reading process pins it in memory, and the
// replica's actor deletes it once it is unpinned, so crashes and failed deletions need no special
// handling.
const tempSnapshotPrefix = "frozen-"

func isTempSnapshot(id cairn.SnapshotID) bool {
	return strings.HasPrefix(string(id), tempSnapshotPrefix)
}

// TempSnapshot is a temporary point-in-time snapshot of a replica.
type TempSnapshot struct {
	At   time.Time
	Root string // Path of the snapshot's data, as in drivers.SnapshotObject.
	Size int64
	// Volume is set for a volume. It replaces Root, which may not exist.
	Volume drivers.VolumeReader
}

// Read calls read with a temporary snapshot of a local active replica. Clients keep writing, except
// that pools without atomic snapshots pause them while the snapshot is created. A deletion or
// revert of the replica takes precedence over the read.
func (v *Locker) Read(ctx context.Context, id cairn.ReplicaID, read func(TempSnapshot) error) error {
	a := v.Actor
	view, err := a.cfg.Viewer.ReadView(ctx)
	if err != nil {
		return fmt.Errorf("replica %s: %w", id, err)
	}
	pool, request, err := a.resolveActiveReplica(view, id)
	if err != nil {
		return err
	}
	request.Snapshot = cairn.SnapshotID(tempSnapshotPrefix + strings.ToLower(rand.Text()))
	// Afterwards, wake the replica's actor so that it deletes the temporary snapshot.
	defer v.Wake(actors.Key{Kind: cairn.KindReplica, ID: string(id)})
	defer a.pinSnapshot(id, request.Snapshot)()
	at := a.cfg.Now()
	if err := v.createTempSnapshot(ctx, pool, request); err != nil {
		return fmt.Errorf("create a temporary snapshot: %w", err)
	}
	object, err := pool.Stat(ctx, id)
	if err != nil {
		return wrapPoolError("stat", err)
	}
	// Omit what a failed extension has added. Only a new view covers all that hosts have written.
	size := object.Size
	if row := a.cfg.Viewer.View().Replica(id); row != nil && object.Format == cairn.FormatBlock {
		size = min(size, row.Want.Size)
	}
	for _, s := range object.Snapshots {
		if s.ID == request.Snapshot && s.Ready && isOnVolume(view, id) {
			return a.UseFiles(ctx, drivers.ExportID{Replica: id, Snapshot: s.ID}, func(root string) error { return read(TempSnapshot{at, root, size, nil}) })
		} else if s.ID == request.Snapshot && s.Ready {
			return a.withVerifiedSnapshot(ctx, pool, object, s.ID, func(disk drivers.VolumeReader) error {
				return read(TempSnapshot{at, s.Root, size, disk})
			})
		}
	}
	return fmt.Errorf("replica %s: was reverted meanwhile; try again: %w", id, cairn.ErrStale)
}

// ReadSnapshot is like Locker.Read, but passes the snapshot's fields separately, so that callers
// need not import this package.
func (v *Locker) ReadSnapshot(ctx context.Context, id cairn.ReplicaID, read func(at time.Time, root string, size int64) error) error {
	return v.Read(ctx, id, func(f TempSnapshot) error { return read(f.At, f.Root, f.Size) })
}

// ReadVolumeSnapshot is ReadSnapshot for a volume, whose snapshot may have no path.
func (v *Locker) ReadVolumeSnapshot(ctx context.Context, id cairn.ReplicaID, read func(at time.Time, disk io.ReaderAt, size int64) error) error {
	return v.Read(ctx, id, func(f TempSnapshot) error { return f.readDisk(read) })
}

func (f TempSnapshot) readDisk(read func(at time.Time, disk io.ReaderAt, size int64) error) error {
	if f.Volume == nil {
		return fmt.Errorf("snapshot: is not of a volume: %w", cairn.ErrInvalid)
	}
	return read(f.At, f.Volume, f.Size)
}

// ReadExistingSnapshot is like ReadVolumeSnapshot, but reads a snapshot that a user has created.
func (v *Locker) ReadExistingSnapshot(ctx context.Context, id cairn.ReplicaID, snapshot cairn.SnapshotID, read func(at time.Time, disk io.ReaderAt, size int64) error) error {
	view, err := v.Actor.cfg.Viewer.ReadView(ctx)
	if err != nil {
		return fmt.Errorf("replica %s: %w", id, err)
	}
	pool, _, err := v.Actor.resolveActiveReplica(view, id)
	if err != nil {
		return err
	}
	object, err := pool.Stat(ctx, id)
	if err != nil {
		return wrapPoolError("stat", err)
	}
	have := observation{Object: &object}
	row, found := view.Snapshot(snapshot), have.findSnapshot(snapshot)
	if row == nil || found == nil || !found.Ready {
		return fmt.Errorf("snapshot %s: is not on the active replica: %w", snapshot, cairn.ErrNotFound)
	}
	return v.Actor.withVerifiedSnapshot(ctx, pool, object, snapshot, func(disk drivers.VolumeReader) error {
		return TempSnapshot{time.Unix(0, row.CreatedAt), found.Root, row.Size, disk}.readDisk(read)
	})
}

// withVerifiedSnapshot is like withOpenSnapshot, but reads a synchronous volume through its primary.
func (a *Actor) withVerifiedSnapshot(ctx context.Context, pool drivers.Pool, object drivers.Object, id cairn.SnapshotID, read func(drivers.VolumeReader) error) error {
	view := a.cfg.Viewer.View()
	if row := view.Replica(object.ID); row == nil || view.MirrorSet(row.Share) == nil {
		return withOpenSnapshot(ctx, pool, object, id, nil, read)
	}
	primary := a.findPrimary(object.ID)
	if primary == nil {
		return fmt.Errorf("replica %s: has not started as the primary: %w", object.ID, cairn.ErrBusy)
	}
	return withOpenSnapshot(ctx, pool, object, id, primary, read)
}

// withOpenSnapshot calls read while a snapshot is open. For a volume, read gets the reader of
// volume.OpenSnapshot. For a directory tree it gets nil, and uses the snapshot's Root.
func withOpenSnapshot(ctx context.Context, pool drivers.Pool, object drivers.Object, id cairn.SnapshotID, primary *volume.Primary, read func(drivers.VolumeReader) error) (err error) {
	if object.Format == cairn.FormatBlock {
		disk, err := volume.OpenSnapshot(ctx, pool, object, id, primary)
		if err != nil {
			return wrapPoolError("open snapshot", err)
		}
		return errors.Join(read(disk), disk.Close())
	}
	if opener, opens := pool.(drivers.SnapshotOpener); opens {
		if err := opener.OpenSnapshot(ctx, object.ID, id); err != nil {
			return wrapPoolError("open snapshot", err)
		}
		defer func() { err = errors.Join(err, opener.CloseSnapshot(context.WithoutCancel(ctx), object.ID, id)) }()
	}
	return read(nil)
}

// createTempSnapshot locks the replica and creates the snapshot, quiescing clients if the pool
// requires it.
func (v *Locker) createTempSnapshot(ctx context.Context, pool drivers.Pool, request drivers.SnapshotRequest) error {
	object, err := pool.Stat(ctx, request.Replica)
	if err != nil {
		return wrapPoolError("stat", err)
	}
	timeout := min(v.Actor.cfg.StepTimeout+time.Duration(object.Size/minCopyRate)*time.Second, maxCopyDuration)
	ctx, unlock := context.WithTimeout(ctx, timeout)
	defer unlock()
	session, err := v.Lock(ctx, []drivers.SnapshotRequest{request})
	if err != nil {
		return err
	}
	if c := session.replicas[0]; !c.info.AtomicSnapshots && c.primary == nil { // A primary pauses writes itself.
		if err := session.Hold(ctx, true); err != nil {
			return err
		}
	}
	if err := errors.Join(session.Cut(ctx), session.Release(ctx)); err != nil {
		return err
	}
	return session.waitForCaptures(ctx)
}

// WriteDirectly calls write to modify a local active replica that has no clients yet, bypassing its
// exporter. It then has the replica exported again, because exporters count only the bytes written
// through them. It fails if the replica did not stay active on this node throughout.
// It waits for a quorum, whose loss would otherwise discard hours of copying.
func (v *Locker) WriteDirectly(ctx context.Context, id cairn.ReplicaID, write func(drivers.Object) error) error {
	a := v.Actor
	view, err := actors.AwaitQuorum(ctx, a.cfg.Viewer.ReadView)
	if err != nil {
		return fmt.Errorf("replica %s: %w", id, err)
	}
	pool, initial, err := a.resolveActiveReplica(view, id)
	if err != nil {
		return err
	}
	object, err := pool.Stat(ctx, id)
	switch {
	case err != nil:
		return wrapPoolError("stat", err)
	case view.Replica(id).Want.Presence != cairn.Present:
		return fmt.Errorf("replica %s: is being deleted: %w", id, cairn.ErrStale)
	case !object.Ready || object.Sealed:
		return fmt.Errorf("replica %s: cannot be written to now: %w", id, cairn.ErrPrecondition)
	}
	if err := checkLogReplayed(ctx, view, pool, view.Replica(id)); err != nil {
		return fmt.Errorf("replica %s: %w", id, err)
	}
	if isOnVolume(view, id) {
		err = a.writeFiles(ctx, object, write)
	} else if err = volume.PrepareWrites(ctx, pool, object); err == nil {
		err = write(object)
	}
	if err != nil {
		return err
	}
	defer v.Wake(actors.Key{Kind: cairn.KindReplica, ID: string(id)})
	if table := a.exportTables()[view.Share(view.Replica(id).Share).Protocol]; table != nil {
		if err := table.unexport(ctx, drivers.ExportID{Replica: id}); err != nil {
			return fmt.Errorf("replica %s: unexport after writing: %w", id, err)
		}
	}
	if view, err = actors.AwaitQuorum(ctx, a.cfg.Viewer.ReadView); err != nil {
		return fmt.Errorf("replica %s: %w", id, err)
	}
	return a.checkReplicaActiveHere(view, initial)
}

// activeRestore is a RestoreInto call in progress.
type activeRestore struct {
	cancel context.CancelFunc
	done   chan struct{}
}

// RestoreInto is WriteDirectly for a replica that may be deleted concurrently. Before the deletion,
// the actor cancels the context of write and waits for write to return, so that no file is created
// afterwards.
func (v *Locker) RestoreInto(ctx context.Context, id cairn.ReplicaID, write func(context.Context, drivers.Object) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	w := &activeRestore{cancel, make(chan struct{})}
	if _, busy := v.Actor.restores.LoadOrStore(id, w); busy {
		return fmt.Errorf("replica %s: another restore is writing to it: %w", id, cairn.ErrBusy)
	}
	defer close(w.done)
	defer v.Actor.restores.Delete(id)
	return v.WriteDirectly(ctx, id, func(object drivers.Object) error { return write(ctx, object) })
}

// cancelRestore cancels a running RestoreInto call and waits for it to return. A call that starts
// later fails, because the replica is being deleted.
func (a *Actor) cancelRestore(ctx context.Context, id cairn.ReplicaID) error {
	found, ok := a.restores.Load(id)
	if !ok {
		return nil
	}
	w := found.(*activeRestore)
	w.cancel()
	select {
	case <-w.done:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("stop the restore that writes to it: %w", ctx.Err())
	}
}

// resolveActiveReplica returns the pool of a local active replica, and a snapshot request with the
// replica's ID and epoch.
func (a *Actor) resolveActiveReplica(view *fsm.View, id cairn.ReplicaID) (drivers.Pool, drivers.SnapshotRequest, error) {
	row := view.Replica(id)
	if row == nil || row.Node != a.cfg.Node {
		return nil, drivers.SnapshotRequest{}, fmt.Errorf("replica %s: is not on node %s: %w", id, a.cfg.Node, cairn.ErrStale)
	}
	request := drivers.SnapshotRequest{Replica: id, Epoch: row.Epoch}
	pool := a.pools()[row.Pool]
	if pool == nil {
		return nil, request, fmt.Errorf("replica %s: %w", id, errPool)
	}
	return pool, request, a.checkReplicaActiveHere(view, request)
}
