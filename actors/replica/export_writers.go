package replica

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// exportWait is how long WriteExport waits for an export, as just after a promotion.
const exportWait = 15 * time.Second

var (
	errWithdrawn   = fmt.Errorf("its node has stopped serving it, as in a failover, a move or a revert: %w", cairn.ErrUnavailable)
	errNotWritable = fmt.Errorf("is not being served for writing: %w", cairn.ErrUnavailable)
)

// WriteExport calls write with the writable export of a local replica. The context is cancelled
// when the export is withdrawn, and the withdrawal waits for write, as it does for a client's
// request. So a nil result means that a later promotion, move or conversion includes the changes.
func (a *Actor) WriteExport(ctx context.Context, protocol cairn.Protocol, id cairn.ReplicaID, write func(context.Context, drivers.ExportSpec) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	table := a.exportTables()[protocol]
	if table == nil {
		return errNotWritable
	}
	w := table.writers.add(drivers.ExportID{Replica: id}, cancel)
	for deadline := time.Now().Add(exportWait); w == nil; w = table.writers.add(drivers.ExportID{Replica: id}, cancel) {
		if ctx.Err() != nil || time.Now().After(deadline) {
			return errNotWritable
		}
		time.Sleep(exportWait / 100)
	}
	defer table.writers.remove(w)
	err := write(ctx, w.spec)
	if cause := context.Cause(ctx); cause != nil {
		return cause
	}
	return err
}

// exportWriters tracks the calls of WriteExport for one exporter.
type exportWriters struct {
	mu       sync.Mutex
	writable map[drivers.ExportID]drivers.ExportSpec
	running  map[*exportWriter]bool
}

type exportWriter struct {
	spec   drivers.ExportSpec
	cancel context.CancelCauseFunc
	done   chan struct{}
}

// admit records an export that has succeeded.
func (x *exportWriters) admit(spec drivers.ExportSpec) {
	if spec.ReadOnly || spec.ID.Snapshot != "" {
		return
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.writable == nil {
		x.writable, x.running = make(map[drivers.ExportID]drivers.ExportSpec), make(map[*exportWriter]bool)
	}
	x.writable[spec.ID] = spec
}

func (x *exportWriters) add(id drivers.ExportID, cancel context.CancelCauseFunc) *exportWriter {
	x.mu.Lock()
	defer x.mu.Unlock()
	spec, ok := x.writable[id]
	if !ok {
		return nil
	}
	w := &exportWriter{spec, cancel, make(chan struct{})}
	x.running[w] = true
	return w
}

func (x *exportWriters) remove(w *exportWriter) {
	x.mu.Lock()
	defer x.mu.Unlock()
	delete(x.running, w)
	close(w.done)
}

// revoke cancels the writers of an export and admits no others. The result waits for them.
func (x *exportWriters) revoke(id drivers.ExportID) (wait func(context.Context) error) {
	x.mu.Lock()
	defer x.mu.Unlock()
	delete(x.writable, id)
	var stopping []*exportWriter
	for w := range x.running {
		if w.spec.ID == id {
			w.cancel(errWithdrawn)
			stopping = append(stopping, w)
		}
	}
	return func(ctx context.Context) error {
		for _, w := range stopping {
			select {
			case <-w.done:
			case <-ctx.Done():
				return fmt.Errorf("a copy of files into it waits for the disk: %w", cairn.ErrTimeout)
			}
		}
		return nil
	}
}

// stopOutdated stops the writers of an export that next makes read-only, or points to other data.
// It does not wait for those on a volume, whose requests fail only when the export replaces the mount.
func (x *exportWriters) stopOutdated(ctx context.Context, next drivers.ExportSpec) error {
	x.mu.Lock()
	old, ok := x.writable[next.ID]
	x.mu.Unlock()
	isSame := old.Epoch == next.Epoch && old.Root == next.Root && old.DefersSyncs == next.DefersSyncs && (next.Primary == nil || next.Continues(old))
	if !ok || isSame && !next.ReadOnly {
		return nil
	}
	if wait := x.revoke(next.ID); next.Primary == nil {
		return wait(ctx)
	}
	return nil
}
