package replica

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// frozenPrefix begins the identifier of a snapshot that is there to be read for a while. As with the clone of a drill, no row tells of it: the
// process that reads it holds it in memory, and one that nobody holds is removed by the replica's actor. So neither a crash nor a failed
// removal needs a step of its own.
const frozenPrefix = "frozen-"

func isFrozen(id cairn.SnapshotID) bool { return strings.HasPrefix(string(id), frozenPrefix) }

// Frozen is a replica as it was at one moment.
type Frozen struct {
	At   time.Time
	Root string // as in drivers.SnapshotObject
	Size int64
}

// Read has an active replica of this node read as of one moment, while its clients go on. They are held only where snapshots take a while, until
// it is cut. If the replica is removed or taken back meanwhile, that goes first.
func (v *Visitor) Read(ctx context.Context, id cairn.ReplicaID, read func(Frozen) error) error {
	a := v.Actor
	view, err := a.cfg.Viewer.ReadView(ctx)
	if err != nil {
		return fmt.Errorf("replica %s: %w", id, err)
	}
	pool, cut, err := a.servedHere(view, id)
	if err != nil {
		return err
	}
	cut.Snapshot = cairn.SnapshotID(frozenPrefix + strings.ToLower(rand.Text()))
	defer v.Wake(actors.Key{Kind: cairn.KindReplica, ID: string(id)}) // it removes the snapshot
	defer a.hold(id, cut.Snapshot)()
	at := a.cfg.Now()
	if err := v.freeze(ctx, pool, cut); err != nil {
		return fmt.Errorf("snapshot to read: %w", err)
	}
	object, err := pool.Stat(ctx, id)
	if err != nil {
		return poolError("stat", err)
	}
	for _, s := range object.Snapshots {
		if s.ID == cut.Snapshot && s.Ready {
			return opened(ctx, pool, id, s, func() error { return read(Frozen{at, s.Root, object.Size}) })
		}
	}
	return fmt.Errorf("replica %s: was reverted meanwhile; try again: %w", id, cairn.ErrStale)
}

// ReadSnapshot is Read for callers that do not import this package.
func (v *Visitor) ReadSnapshot(ctx context.Context, id cairn.ReplicaID, read func(at time.Time, root string, size int64) error) error {
	return v.Read(ctx, id, func(f Frozen) error { return read(f.At, f.Root, f.Size) })
}

// freeze cuts a snapshot in the place of a pass.
func (v *Visitor) freeze(ctx context.Context, pool drivers.Pool, cut drivers.Cut) error {
	object, err := pool.Stat(ctx, cut.Replica)
	if err != nil {
		return poolError("stat", err)
	}
	most := min(v.Actor.cfg.StepTimeout+time.Duration(object.Size/slowestCopy)*time.Second, longestCopy)
	ctx, leave := context.WithTimeout(ctx, most)
	defer leave()
	visit, err := v.Enter(ctx, []drivers.Cut{cut})
	if err != nil {
		return err
	}
	if !visit.cuts[0].info.AtomicSnapshots {
		if err := visit.Hold(ctx, true); err != nil {
			return err
		}
	}
	return errors.Join(visit.Cut(ctx), visit.Release(ctx))
}

// Fill has an active replica of this node written to past its exporter, while it has no clients yet. Then it is served anew, for exporters count what is
// written through them. It fails if the replica did not stay here until the end.
func (v *Visitor) Fill(ctx context.Context, id cairn.ReplicaID, fill func(drivers.Object) error) error {
	a := v.Actor
	view, err := a.cfg.Viewer.ReadView(ctx)
	if err != nil {
		return fmt.Errorf("replica %s: %w", id, err)
	}
	pool, began, err := a.servedHere(view, id)
	if err != nil {
		return err
	}
	object, err := pool.Stat(ctx, id)
	switch {
	case err != nil:
		return poolError("stat", err)
	case view.Replica(id).Want.Presence != cairn.Present:
		return fmt.Errorf("replica %s: is being deleted: %w", id, cairn.ErrStale)
	case !object.Ready || object.Sealed:
		return fmt.Errorf("replica %s: cannot be written to now: %w", id, cairn.ErrPrecondition)
	}
	if err := fill(object); err != nil {
		return err
	}
	defer v.Wake(actors.Key{Kind: cairn.KindReplica, ID: string(id)})
	if table := a.served[view.Share(view.Replica(id).Share).Protocol]; table != nil {
		if err := table.unexport(ctx, drivers.ExportID{Replica: id}); err != nil {
			return fmt.Errorf("replica %s: serve it anew: %w", id, err)
		}
	}
	if view, err = a.cfg.Viewer.ReadView(ctx); err != nil {
		return fmt.Errorf("replica %s: %w", id, err)
	}
	return a.active(view, began)
}

// writer is a call of RestoreInto that is in progress.
type writer struct {
	cancel context.CancelFunc
	done   chan struct{}
}

// RestoreInto is Fill for a replica that may be deleted meanwhile. Its actor then cancels the
// context of write and waits for it, so that no file is created behind the deletion.
func (v *Visitor) RestoreInto(ctx context.Context, id cairn.ReplicaID, write func(context.Context, drivers.Object) error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	w := &writer{cancel, make(chan struct{})}
	if _, busy := v.Actor.writers.LoadOrStore(id, w); busy {
		return fmt.Errorf("replica %s: another restore is writing to it: %w", id, cairn.ErrBusy)
	}
	defer close(w.done)
	defer v.Actor.writers.Delete(id)
	return v.Fill(ctx, id, func(object drivers.Object) error { return write(ctx, object) })
}

// stopWriter ends a call of RestoreInto. One that starts later finds that the replica is not wanted.
func (a *Actor) stopWriter(ctx context.Context, id cairn.ReplicaID) error {
	found, ok := a.writers.Load(id)
	if !ok {
		return nil
	}
	w := found.(*writer)
	w.cancel()
	select {
	case <-w.done:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("stop the restore that writes to it: %w", ctx.Err())
	}
}

// servedHere finds the pool of an active replica of this node, and the epoch in which it is that.
func (a *Actor) servedHere(view *fsm.View, id cairn.ReplicaID) (drivers.Pool, drivers.Cut, error) {
	row := view.Replica(id)
	if row == nil || row.Node != a.cfg.Node {
		return nil, drivers.Cut{}, fmt.Errorf("replica %s: is not on node %s: %w", id, a.cfg.Node, cairn.ErrStale)
	}
	cut := drivers.Cut{Replica: id, Epoch: row.Epoch}
	pool := a.pools()[row.Pool]
	if pool == nil {
		return nil, cut, fmt.Errorf("replica %s: %w", id, errPool)
	}
	return pool, cut, a.active(view, cut)
}
