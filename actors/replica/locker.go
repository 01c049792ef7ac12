package replica

import (
	"context"
	"fmt"
	"os"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/mirror"
	"github.com/cairn-storage/cairn/internal/block/volume"
)

// Locker gives a caller exclusive access to local replicas, for example to snapshot several of them
// at one point in time. Only one Reconcile call runs per replica at a time, so the Locker locks a
// replica by blocking such a call until the session ends.
type Locker struct {
	Actor *Actor
	Wake  func(actors.Key)
}

// lockRequest asks the replica's next Reconcile call to block until the requesting session ends,
// which locks the replica.
type lockRequest struct {
	// granted is closed when the lock is acquired, which happens once the replica's Reconcile call
	// has blocked.
	granted chan struct{}
	session context.Context // The lock is released when this context ends.
	// driverCall is a semaphore of size one. It is held during a driver call, which may outlast the
	// session.
	driverCall chan struct{}
}

// ExclusiveSession holds the locks of a set of replicas. No actor touches them until the session's
// context ends.
type ExclusiveSession struct {
	*Actor
	replicas []lockedReplica
	release  []func(context.Context) error
}

// lockedReplica is one replica of a session, with the state observed when the session started.
type lockedReplica struct {
	drivers.SnapshotRequest
	*lockRequest
	pool     drivers.Pool
	info     drivers.Info
	protocol cairn.Protocol
	device   string             // Path of the block device, or "" if the replica is not one.
	capture  *backgroundCapture // nil unless the pool is a drivers.Capturer
	primary  *volume.Primary    // nil unless the volume is synchronous
	// takeSnapshot is set with primary.
	takeSnapshot mirror.TakeSnapshot
}

// yieldToLockRequest grants a pending lock request for the replica. It blocks the calling Reconcile
// until the requester has released the lock.
func (a *Actor) yieldToLockRequest(ctx context.Context, id cairn.ReplicaID) {
	a.mu.Lock()
	g := a.lockRequests[id]
	delete(a.lockRequests, id)
	a.mu.Unlock()
	if g == nil {
		return
	}
	actors.SetStep(ctx, "wait for a snapshot of several replicas")
	close(g.granted)
	select {
	case <-g.session.Done():
	case <-ctx.Done():
	}
	select {
	case g.driverCall <- struct{}{}:
		// Hold the driverCall semaphore forever, so that an expired session cannot create a
		// snapshot later.
	case <-ctx.Done():
	}
}

// Lock acquires exclusive access to the replicas and holds it until ctx ends.
//
// It returns cairn.ErrStale if a replica is not active on this node in the given epoch, or if its
// snapshot is not wanted. It returns ErrExists if a snapshot already exists, and ErrBusy if an
// actor is occupied with a long operation.
func (v *Locker) Lock(ctx context.Context, cuts []drivers.SnapshotRequest) (*ExclusiveSession, error) {
	session := &ExclusiveSession{Actor: v.Actor}
	for _, cut := range cuts {
		c := lockedReplica{SnapshotRequest: cut, lockRequest: &lockRequest{granted: make(chan struct{}), session: ctx, driverCall: make(chan struct{}, 1)}}
		if !v.Actor.registerLockRequest(cut.Replica, c.lockRequest) {
			return nil, fmt.Errorf("replica %s: another snapshot of several replicas is being created: %w", cut.Replica, cairn.ErrBusy)
		}
		session.replicas = append(session.replicas, c)
		v.Wake(actors.Key{Kind: cairn.KindReplica, ID: string(cut.Replica)})
	}
	for _, c := range session.replicas {
		select {
		case <-c.granted:
		case <-ctx.Done():
			return nil, fmt.Errorf("replica %s: its node is busy with it: %w: %w", c.Replica, cairn.ErrBusy, context.Cause(ctx))
		}
	}
	// Read the view after acquiring the locks, because reconciliations that ran in the meantime may
	// have changed the desired state.
	view, err := session.readViewIfReplicasActive(ctx)
	if err != nil {
		return nil, err
	}
	return session, session.forEachReplica(func(c *lockedReplica) error { return session.prepareReplicaForSnapshot(ctx, view, c) })
}

// registerLockRequest queues a request for the replica's next pass. It returns false if another
// live request is already queued.
func (a *Actor) registerLockRequest(id cairn.ReplicaID, g *lockRequest) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if other := a.lockRequests[id]; other != nil && other.session.Err() == nil {
		return false
	}
	a.lockRequests[id] = g
	return true
}

// forEachReplica calls do concurrently for all replicas of the session.
func (v *ExclusiveSession) forEachReplica(do func(*lockedReplica) error) error {
	var group errgroup.Group
	for i := range v.replicas {
		group.Go(func() error { return wrapError(fmt.Sprintf("replica %s", v.replicas[i].Replica), do(&v.replicas[i])) })
	}
	return group.Wait()
}

// prepareReplicaForSnapshot checks that the snapshot can be created and records the replica's pool,
// protocol and device in c. An existing snapshot is an error: it captures another point in time,
// and the driver would leave it unchanged.
func (v *ExclusiveSession) prepareReplicaForSnapshot(ctx context.Context, view *fsm.View, c *lockedReplica) (err error) {
	if wanted := view.Instance(c.Snapshot, c.Replica); !isTempSnapshot(c.Snapshot) && (wanted == nil || wanted.Want != cairn.Present) {
		return fmt.Errorf("snapshot %s: is no longer wanted: %w", c.Snapshot, cairn.ErrStale)
	}
	row := view.Replica(c.Replica)
	c.protocol, c.pool = view.Share(row.Share).Protocol, v.pools()[row.Pool]
	if c.pool == nil {
		return errPool
	}
	if _, ok := c.pool.(drivers.Snapshotter); !ok {
		return fmt.Errorf("its pool does not support snapshots: %w", cairn.ErrNotSupported)
	}
	if c.info, err = v.poolInfo(ctx, row.Pool, c.pool); err != nil {
		return wrapPoolError("info", err)
	}
	object, err := c.pool.Stat(ctx, c.Replica)
	if err != nil {
		return wrapPoolError("stat", err)
	}
	have := observation{Object: &object}
	capturer, captures := c.pool.(drivers.Capturer)
	// A Capturer discards what an aborted session has prepared.
	if old := have.findSnapshot(c.Snapshot); !object.Ready || old != nil && (old.Ready || !captures) {
		return fmt.Errorf("snapshot %s: exists already, from another moment: %w", c.Snapshot, cairn.ErrExists)
	}
	if view.MirrorSet(row.Share) != nil {
		if c.primary = v.findPrimary(c.Replica); c.primary == nil {
			return fmt.Errorf("has not started as the primary: %w", cairn.ErrBusy)
		}
		// The file system's clients may go on writing, because the primary fixes the point in time.
		if view.Share(row.Share).IsOnVolume {
			c.info.AtomicSnapshots = true
		}
		if err := v.syncFiles(ctx, c.Replica); err != nil {
			return err
		}
		c.takeSnapshot, err = c.primary.PrepareSnapshot(ctx, isTempSnapshot(c.Snapshot))
		return err
	}
	if err := checkLogReplayed(ctx, view, c.pool, row); err != nil {
		return err
	}
	if captures {
		return v.startCapture(ctx, c, capturer, isExclusive(view, view.Share(row.Share)))
	}
	if root, err := os.Stat(object.Root); err != nil {
		return err
	} else if root.Mode()&os.ModeDevice != 0 {
		c.device = object.Root
	}
	return c.flush() // Flush now, to shorten the time for which clients are paused.
}

// flush writes a block device's dirty pages, which its snapshot would otherwise lack.
func (c *lockedReplica) flush() error {
	if c.device == "" {
		return nil
	}
	return volume.Sync(c.device)
}

// atomicGroupPool returns the pool if it can create all snapshots of the session atomically, and
// otherwise nil. Block devices do not qualify, because an atomic snapshot misses their dirty pages.
func (v *ExclusiveSession) atomicGroupPool() drivers.GroupSnapshotter {
	for _, c := range v.replicas {
		if c.pool != v.replicas[0].pool || c.device != "" || c.primary != nil {
			return nil
		}
	}
	pool, _ := v.replicas[0].pool.(drivers.GroupSnapshotter)
	return pool
}

// router is an exporter that passes each export to one of several servers. Only the clients of a
// replica's own server are paused for its snapshot.
type router interface {
	ExporterOf(cairn.ReplicaID) (drivers.Exporter, cairn.ShareServerID)
}

// Hold quiesces the replicas. After it returns, this node acknowledges no write to them until
// Release is called or ctx ends.
//
// If the exporter is an external server and the pool has atomic snapshots, Hold may just delay the
// server's responses while the server keeps writing.
//
// The alone argument means that no other node takes part in the snapshot. If it is true and the
// pool snapshots all replicas atomically, no client is paused.
func (v *ExclusiveSession) Hold(ctx context.Context, alone bool) error {
	if alone && v.atomicGroupPool() != nil {
		return nil
	}
	type server struct {
		protocol cairn.Protocol
		id       cairn.ShareServerID
	}
	withheld := make(map[server]bool)
	var holds []func() (func(context.Context) error, error)
	for _, c := range v.replicas {
		exporter, key := v.exporter(c.protocol), server{protocol: c.protocol}
		if r, ok := exporter.(router); ok {
			exporter, key.id = r.ExporterOf(c.Replica)
		}
		withholder, withholds := exporter.(drivers.Withholder)
		quiescer, quiesces := exporter.(drivers.Quiescer)
		switch {
		case exporter == nil || withheld[key] && c.info.AtomicSnapshots:
			// Nothing to pause: the replica has no exporter, or the exporter's responses are
			// already being delayed.
		case withholds && c.info.AtomicSnapshots:
			withheld[key] = true
			holds = append(holds, func() (func(context.Context) error, error) {
				until, _ := ctx.Deadline()
				return withholder.Withhold(ctx, time.Until(until))
			})
		case quiesces:
			holds = append(holds, func() (func(context.Context) error, error) {
				resume, err := quiescer.Quiesce(ctx, drivers.ExportID{Replica: c.Replica})
				return func(context.Context) error { resume(); return nil }, err
			})
		default:
			return fmt.Errorf("replica %s: clients of %s cannot be made to wait, and this pool needs time to create a snapshot: %w", c.Replica, c.protocol, cairn.ErrNotSupported)
		}
	}
	v.release = make([]func(context.Context) error, len(holds))
	var group errgroup.Group
	for i, hold := range holds {
		group.Go(func() (err error) {
			v.release[i], err = hold()
			return err
		})
	}
	return group.Wait()
}

// Cut fixes the contents of a snapshot of each replica that the session has locked. The snapshots
// are ready once Confirm has succeeded.
func (v *ExclusiveSession) Cut(ctx context.Context) error {
	if pool := v.atomicGroupPool(); pool != nil {
		var cuts []drivers.SnapshotRequest
		for _, c := range v.replicas {
			cuts = append(cuts, c.SnapshotRequest)
		}
		return v.createSnapshotsIfLocked(v.replicas, func() error { return pool.CreateGroupSnapshot(ctx, cuts) })
	}
	return v.forEachReplica(func(c *lockedReplica) error {
		if c.primary != nil {
			if err := v.syncFiles(ctx, c.Replica); err != nil {
				return err
			}
			return v.createSnapshotsIfLocked([]lockedReplica{*c}, func() error { return c.takeSnapshot(ctx, c.Snapshot) })
		}
		if c.capture != nil {
			c.capture.cut()
			return c.capture.waitFor(ctx, c.capture.fixed)
		}
		if err := c.flush(); err != nil {
			return err
		}
		return v.createSnapshotsIfLocked([]lockedReplica{*c}, func() error {
			_, err := c.pool.(drivers.Snapshotter).CreateSnapshot(ctx, c.Replica, c.Epoch, c.Snapshot)
			return err
		})
	})
}

// createSnapshotsIfLocked is runIfLocked for a function that creates the replicas' snapshots.
func (v *ExclusiveSession) createSnapshotsIfLocked(cuts []lockedReplica, create func() error) error {
	return v.runIfLocked(cuts, func() error {
		// Record the time even after an error, because the call may have created the snapshots.
		defer v.recordSnapshotTimes(cuts)
		return create()
	})
}

// runIfLocked runs a driver call unless the session has ended. The replicas' actors stay blocked
// until it returns.
func (v *ExclusiveSession) runIfLocked(cuts []lockedReplica, call func() error) error {
	for _, c := range cuts {
		select {
		case c.driverCall <- struct{}{}:
			defer func() { <-c.driverCall }()
		default:
			return context.Cause(c.session)
		}
	}
	return call()
}

func (v *ExclusiveSession) recordSnapshotTimes(cuts []lockedReplica) {
	for _, c := range cuts {
		if !isTempSnapshot(c.Snapshot) {
			v.recordSnapshotTime(c.Snapshot)
		}
	}
}

// Release lets clients continue after Hold. An error means that some may have continued earlier.
func (v *ExclusiveSession) Release(ctx context.Context) error {
	var group errgroup.Group
	for _, release := range v.release {
		group.Go(func() error { return release(ctx) })
	}
	return group.Wait()
}

// Confirm returns nil if the snapshots are ready, and the replicas are still active on this node in
// their epochs. That proves that no other replica can have accepted writes in the meantime.
func (v *ExclusiveSession) Confirm(ctx context.Context) error {
	if err := v.waitForCaptures(ctx); err != nil {
		return err
	}
	_, err := v.readViewIfReplicasActive(ctx)
	return err
}

// readViewIfReplicasActive returns a linearizable view. It fails unless that view shows all
// replicas of the session as active on this node.
func (v *ExclusiveSession) readViewIfReplicasActive(ctx context.Context) (*fsm.View, error) {
	view, err := v.cfg.Viewer.ReadView(ctx)
	if err != nil {
		return nil, fmt.Errorf("confirm that the replicas are active: %w", err)
	}
	for _, c := range v.replicas {
		if err := v.checkReplicaActiveHere(view, c.SnapshotRequest); err != nil {
			return nil, err
		}
	}
	return view, nil
}

func (a *Actor) checkReplicaActiveHere(view *fsm.View, cut drivers.SnapshotRequest) error {
	row := view.Replica(cut.Replica)
	switch {
	case row == nil || row.Node != a.cfg.Node:
		return fmt.Errorf("replica %s: is not on node %s: %w", cut.Replica, a.cfg.Node, cairn.ErrStale)
	case row.Epoch != cut.Epoch || row.Role != cairn.RoleActive:
		return fmt.Errorf("replica %s: is %s of epoch %d, and not active of epoch %d: %w", cut.Replica, row.Role, row.Epoch, cut.Epoch, cairn.ErrStale)
	}
	return nil
}
