package volumefs

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// export is the state of one export ID. Changing a field needs both lock and Mounter.mu, and reading
// it either of them.
type export struct {
	lock    chan struct{}
	waiters int // guarded by Mounter.mu alone

	fs       *fileSystem // nil unless it is mounted
	protocol cairn.Protocol
	spec     drivers.ExportSpec // as the caller passed it
	size     int64              // the size to which fs was last extended
}

// lockExport serializes the calls for an ID, which both its actor and the fencer make.
func (m *Mounter) lockExport(ctx context.Context, id drivers.ExportID) (*export, error) {
	m.mu.Lock()
	e := m.exports[id]
	if e == nil {
		e = &export{lock: make(chan struct{}, 1)}
		m.exports[id] = e
	}
	e.waiters++
	m.mu.Unlock()
	select {
	case e.lock <- struct{}{}:
		return e, nil
	case <-ctx.Done():
		m.releaseExport(id, e)
		return nil, fmt.Errorf("%s: another call is in progress: %w", id, cairn.ErrTimeout)
	}
}

func (m *Mounter) unlockExport(id drivers.ExportID, e *export) {
	<-e.lock
	m.releaseExport(id, e)
}

func (m *Mounter) releaseExport(id drivers.ExportID, e *export) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if e.waiters--; e.waiters == 0 && e.fs == nil {
		delete(m.exports, id)
	}
}

func (m *Mounter) update(change func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	change()
}

func (m *Mounter) unmountExport(e *export) error {
	f := e.fs
	if f == nil {
		return nil
	}
	m.update(func() { e.fs, e.size = nil, 0 })
	return f.close()
}

// Wrap returns an exporter that mounts the exports which have a primary, and passes their
// directories to inner. All other exports reach inner unchanged.
func (m *Mounter) Wrap(protocol cairn.Protocol, inner drivers.Exporter) drivers.Exporter {
	return exporter{inner, m, protocol}
}

type exporter struct {
	drivers.Exporter
	mounter  *Mounter
	protocol cairn.Protocol
}

// ServesPrimary implements drivers.PrimaryServer.
func (exporter) ServesPrimary() bool { return true }

// modeFor defers writes on request, and for an NFS server that restarts with each mount. That changes
// its write verifier, so clients repeat what they have not committed. No other client would.
func (x exporter) modeFor(spec drivers.ExportSpec) mode {
	switch {
	case spec.ID.Snapshot != "":
		return readOnly
	case spec.DefersSyncs:
		return periodic
	case x.protocol == cairn.ProtocolNFS && spec.Address.IsValid():
		return writeBack
	}
	return writeThrough
}

// Export implements drivers.Exporter.
func (x exporter) Export(ctx context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	if spec.Primary == nil {
		return x.Exporter.Export(ctx, spec)
	}
	if x.protocol == cairn.ProtocolNFS && spec.Rate != (cairn.Rate{}) && x.modeFor(spec) != writeBack {
		// The state machine prevents this, except for a share that is restored without its address.
		return nil, fmt.Errorf("its rate limit would stall the other shares of a common NFS server; give it a service address, or a type without limits: %w", cairn.ErrPrecondition)
	}
	e, err := x.mounter.lockExport(ctx, spec.ID)
	if err != nil {
		return nil, err
	}
	defer x.mounter.unlockExport(spec.ID, e)
	ctx, cancel := x.mounter.untilBlocked(ctx, spec)
	defer cancel()
	if thin, ok := spec.Primary.(thinDevice); ok && spec.ID.Snapshot == "" && !spec.IsNew && (e.fs == nil || e.fs.isBroken.Load()) {
		defer thin.BeginMount()()
	}
	if err := x.ensureMounted(ctx, e, spec); err != nil {
		return nil, err
	}
	defer e.fs.abortAfter(ctx)()
	limiter := e.fs.loop.Limiter()
	defer limiter.Lift()()
	limiter.SetRate(spec.Rate)
	inner := spec
	inner.Throttle = limiter
	inner.Root, inner.Staging, inner.EnforceSize, inner.Primary, inner.IsMounted = e.fs.root(), "", false, nil, true
	if e.fs.mode == writeBack || x.protocol == cairn.ProtocolNFS && spec.Server != "" && spec.ID.Snapshot == "" {
		if inner.RecoveryDir, err = e.fs.prepareRecoveryDir(ctx); err != nil {
			return nil, fmt.Errorf("directory for NFS client records: %w", err)
		}
	}
	// A file system that cannot grow is still served.
	var growthErr error
	if e.size < spec.Size {
		if growthErr = e.fs.grow(ctx, spec.Size); growthErr == nil {
			x.mounter.update(func() { e.size = spec.Size })
		}
	}
	locations, err := x.Exporter.Export(ctx, inner)
	return locations, cmp.Or(err, growthErr)
}

// ensureMounted replaces a mount that belongs to other data, or has failed.
func (x exporter) ensureMounted(ctx context.Context, e *export, spec drivers.ExportSpec) (err error) {
	f, mode := e.fs, x.modeFor(spec)
	if source, ok := spec.Primary.(primary); ok && f != nil && spec.Continues(e.spec) && f.mode == mode && !f.isBroken.Load() {
		f.current.set(source)
	} else if f != nil {
		if err := x.withdraw(ctx, e); err != nil {
			return err
		}
	}
	if e.fs == nil {
		if f, err = x.mounter.mountSpec(ctx, spec, mode); err != nil {
			return err
		}
		go f.followFreeSpace()
		go f.retrim()
		go x.mounter.syncPeriodically(f, spec.ID.Replica)
		go f.watch(func() { x.mounter.config.Broken(x.protocol, spec.ID.Replica) })
	}
	x.mounter.update(func() { e.fs, e.protocol, e.spec = f, x.protocol, spec })
	return nil
}

// Unexport implements drivers.Exporter.
func (x exporter) Unexport(ctx context.Context, id drivers.ExportID) error {
	e, err := x.mounter.lockExport(ctx, id)
	if err != nil {
		return err
	}
	defer x.mounter.unlockExport(id, e)
	if e.fs == nil {
		return x.Exporter.Unexport(ctx, id)
	}
	return x.withdraw(ctx, e)
}

// withdraw removes the export before its device fails, so that clients get no I/O errors. A server
// cannot exit while its requests wait for the volume, so those fail after a while.
func (x exporter) withdraw(ctx context.Context, e *export) error {
	defer e.fs.loop.Limiter().Lift()()
	blocked := time.AfterFunc(stopTimeout, e.fs.abort)
	err := x.Exporter.Unexport(ctx, e.spec.ID)
	blocked.Stop()
	if err != nil {
		return err
	}
	x.mounter.syncBeforeUnmount(ctx, e)
	return x.mounter.unmountExport(e)
}

// Exports implements drivers.Exporter. It lists a mount that clients cannot use without its root.
func (x exporter) Exports(ctx context.Context) ([]drivers.ExportSpec, error) {
	served, err := x.Exporter.Exports(ctx)
	if err != nil {
		return nil, err
	}
	all, index := slices.Clone(served), make(map[drivers.ExportID]int)
	for i, spec := range all {
		index[spec.ID] = i
	}
	x.mounter.mu.Lock()
	defer x.mounter.mu.Unlock()
	for id, e := range x.mounter.exports {
		if e.fs == nil || e.protocol != x.protocol {
			continue
		}
		i, isServed := index[id]
		if !isServed {
			i, all = len(all), append(all, e.spec)
		}
		spec := &all[i]
		spec.Root, spec.Staging, spec.EnforceSize, spec.Primary, spec.Size = e.spec.Root, e.spec.Staging, e.spec.EnforceSize, e.spec.Primary, min(e.size, e.spec.Size)
		spec.RolledBackAt, spec.DefersSyncs, spec.Rate, spec.Throttle = e.spec.RolledBackAt, e.spec.DefersSyncs, e.spec.Rate, nil
		if !isServed || e.fs.isBroken.Load() {
			spec.Root = ""
		}
	}
	slices.SortFunc(all, func(a, b drivers.ExportSpec) int {
		return cmp.Or(cmp.Compare(a.ID.Replica, b.ID.Replica), cmp.Compare(a.ID.Snapshot, b.ID.Snapshot))
	})
	return all, nil
}
