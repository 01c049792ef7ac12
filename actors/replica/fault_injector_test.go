package replica

import (
	"context"
	"errors"
	"sync"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/webdav"
	"github.com/cairn-storage/cairn/fsm"
)

// faultInjector intercepts the actor's calls to the pool, the exporter and the state machine.
type faultInjector struct {
	// before and after are optional hooks around every call. An error from a hook becomes the
	// call's result.
	before, after func(ctx context.Context, call string) error
	whilePaused   func() // optional hook that runs while writes are paused for a snapshot
	// crashAt is the crash point at which the process dies, or 0 for never. After the crash, all
	// calls fail. There is a point before and after every call and every disk change by the pool.
	crashAt int
	disk    drivertest.FullDisk

	mu     sync.Mutex
	points int
	dead   bool
}

var errDead = errors.New("the process is dead")

func (r *faultInjector) countCrashPointOrCrash() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.dead {
		return errDead
	}
	r.points++
	if r.points == r.crashAt {
		r.dead = true
		return errDead
	}
	return nil
}

func (r *faultInjector) runDiskStep(name string, do func() error) error {
	if err := r.countCrashPointOrCrash(); err != nil {
		return err
	}
	if err := r.disk.Step(name, do); err != nil {
		return err
	}
	return r.countCrashPointOrCrash()
}

func callWithFaults[T any](ctx context.Context, r *faultInjector, call string, do func() (T, error)) (result T, err error) {
	if err := r.countCrashPointOrCrash(); err != nil {
		return result, err
	}
	if r.before != nil {
		if err := r.before(ctx, call); err != nil {
			return result, err
		}
	}
	if result, err = do(); err != nil {
		return result, err
	}
	if r.after != nil {
		if err := r.after(ctx, call); err != nil {
			return result, err
		}
	}
	return result, r.countCrashPointOrCrash()
}

func runWithFaults(ctx context.Context, r *faultInjector, call string, do func() error) error {
	_, err := callWithFaults(ctx, r, call, func() (struct{}, error) { return struct{}{}, do() })
	return err
}

type faultyPool struct {
	*dir.Pool
	faults *faultInjector
}

func (p faultyPool) Stat(ctx context.Context, id cairn.ReplicaID) (drivers.Object, error) {
	return callWithFaults(ctx, p.faults, "stat", func() (drivers.Object, error) { return p.Pool.Stat(ctx, id) })
}

func (p faultyPool) Create(ctx context.Context, spec drivers.CreateSpec) (drivers.Object, error) {
	return callWithFaults(ctx, p.faults, "create", func() (drivers.Object, error) { return p.Pool.Create(ctx, spec) })
}

func (p faultyPool) Clone(ctx context.Context, spec drivers.CreateSpec, source cairn.ReplicaID, snap cairn.SnapshotID) (drivers.Object, error) {
	return callWithFaults(ctx, p.faults, "clone", func() (drivers.Object, error) { return p.Pool.Clone(ctx, spec, source, snap) })
}

func (p faultyPool) Adopt(ctx context.Context, spec drivers.CreateSpec, name string) (drivers.Object, error) {
	return callWithFaults(ctx, p.faults, "adopt", func() (drivers.Object, error) { return p.Pool.Adopt(ctx, spec, name) })
}

func (p faultyPool) Release(ctx context.Context, id cairn.ReplicaID, epoch uint64, name string) error {
	return runWithFaults(ctx, p.faults, "release", func() error { return p.Pool.Release(ctx, id, epoch, name) })
}

func (p faultyPool) Delete(ctx context.Context, id cairn.ReplicaID, epoch uint64) error {
	return runWithFaults(ctx, p.faults, "delete", func() error { return p.Pool.Delete(ctx, id, epoch) })
}

func (p faultyPool) Resize(ctx context.Context, id cairn.ReplicaID, epoch uint64, size int64) error {
	return runWithFaults(ctx, p.faults, "resize", func() error { return p.Pool.Resize(ctx, id, epoch, size) })
}

func (p faultyPool) Revert(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) error {
	return runWithFaults(ctx, p.faults, "revert", func() error { return p.Pool.Revert(ctx, id, epoch, snap) })
}

func (p faultyPool) CaptureSnapshot(ctx context.Context, spec drivers.CaptureSpec) (drivers.SnapshotObject, error) {
	pause := spec.Pause
	spec.Pause = func() (func() error, error) {
		resume, err := pause()
		if err == nil && p.faults.whilePaused != nil {
			p.faults.whilePaused()
		}
		return resume, err
	}
	return callWithFaults(ctx, p.faults, "snapshot", func() (drivers.SnapshotObject, error) { return p.Pool.CaptureSnapshot(ctx, spec) })
}

func (p faultyPool) DeleteSnapshot(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) error {
	return runWithFaults(ctx, p.faults, "delete snapshot", func() error { return p.Pool.DeleteSnapshot(ctx, id, epoch, snap) })
}

type faultyExporter struct {
	*webdav.Exporter
	faults *faultInjector
}

func (e faultyExporter) Export(ctx context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	return callWithFaults(ctx, e.faults, "export", func() ([]cairn.ExportLocation, error) { return e.Exporter.Export(ctx, spec) })
}

func (e faultyExporter) Unexport(ctx context.Context, id drivers.ExportID) error {
	return runWithFaults(ctx, e.faults, "unexport", func() error { return e.Exporter.Unexport(ctx, id) })
}

type faultyApplier struct {
	*testState
	faults *faultInjector
}

func (a faultyApplier) Apply(ctx context.Context, meta fsm.Meta, c fsm.Command) (fsm.Result, error) {
	return callWithFaults(ctx, a.faults, "report", func() (fsm.Result, error) { return a.testState.Apply(ctx, meta, c) })
}
