package replica

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// isExclusive reports whether a share meets the conditions of drivers.CreateSpec.Exclusive. A
// restore does not, because it writes to the pool directly.
func isExclusive(view *fsm.View, share *cairn.Share) bool {
	return (share.Protocol.Traits().Holds || share.IsOnVolume) && view.RunningRestore(share.ID) == nil && view.CommandVersion() >= fsm.SharedSnapshotsVersion
}

// captureSnapshot creates a snapshot on a pool that decides itself when writes must be paused.
// exporter is nil if the replica has no writers.
func (m mutator) captureSnapshot(ctx context.Context, pool drivers.Capturer, exporter drivers.Quiescer, s Step) error {
	request := drivers.SnapshotRequest{Replica: m.id, Epoch: m.driverEpoch(), Snapshot: s.Snapshot}
	_, err := pool.CaptureSnapshot(ctx, drivers.CaptureSpec{
		SnapshotRequest: request, Exclusive: isExclusive(m.view, m.want.Share),
		Pause: func() (func() error, error) {
			resume, err := m.pauseWrites(ctx, exporter, s)
			if err != nil {
				return nil, err
			}
			return func() error {
				m.recordSnapshotTime(s.Snapshot)
				resume()
				return ctx.Err() // The exporter resumes writes by itself when ctx is done.
			}, nil
		},
	})
	return err
}

// pauseWrites quiesces the replica's export for a step. resume logs how long writers waited.
func (m mutator) pauseWrites(ctx context.Context, exporter drivers.Quiescer, s Step) (resume func(), err error) {
	if exporter == nil {
		return func() {}, nil
	}
	startedAt := time.Now()
	release, err := exporter.Quiesce(ctx, drivers.ExportID{Replica: m.id})
	if err != nil {
		return nil, fmt.Errorf("pause writes: %w", err)
	}
	return func() {
		release()
		m.cfg.Logger.Info("writers were held", "replica", m.id, "share", m.want.Share.ID, "for", s.String(), "frozen", time.Since(startedAt))
	}, nil
}

// backgroundCapture is a CaptureSnapshot call that follows the steps of an ExclusiveSession. The
// pool prepares during Lock, fixes the point in time during Cut, and commits after Release.
type backgroundCapture struct {
	prepared, proceed, fixed, done chan struct{}
	cut                            func() // closes proceed
	err                            error  // the call's result, once done is closed
}

// startCapture starts the snapshot of a locked replica, and waits until the pool is ready for the
// pause.
func (v *ExclusiveSession) startCapture(ctx context.Context, c *lockedReplica, pool drivers.Capturer, exclusive bool) error {
	b := &backgroundCapture{prepared: make(chan struct{}), proceed: make(chan struct{}), fixed: make(chan struct{}), done: make(chan struct{})}
	c.capture, b.cut = b, sync.OnceFunc(func() { close(b.proceed) })
	spec := drivers.CaptureSpec{SnapshotRequest: c.SnapshotRequest, Exclusive: exclusive, Pause: func() (func() error, error) {
		close(b.prepared)
		select {
		case <-b.proceed:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
		return func() error {
			v.recordSnapshotTimes([]lockedReplica{*c})
			close(b.fixed)
			return context.Cause(ctx)
		}, nil
	}}
	go func() {
		defer close(b.done)
		b.err = v.runIfLocked([]lockedReplica{*c}, func() error {
			_, err := pool.CaptureSnapshot(ctx, spec)
			return err
		})
	}()
	return b.waitFor(ctx, b.prepared)
}

// waitFor waits until the capture has reached a stage or has ended.
func (b *backgroundCapture) waitFor(ctx context.Context, stage <-chan struct{}) error {
	select {
	case <-stage:
		return nil
	case <-b.done:
		return b.err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// waitForCaptures waits until all snapshots of the session are ready.
func (v *ExclusiveSession) waitForCaptures(ctx context.Context) error {
	return v.forEachReplica(func(c *lockedReplica) error {
		if c.capture == nil {
			return nil
		}
		return c.capture.waitFor(ctx, nil)
	})
}
