package iscsi

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/cairn-storage/cairn/drivers"
)

// resumeTimeout limits how long resuming a quiesced volume may take.
const resumeTimeout = 30 * time.Second

// Quiesce closes the volume's sessions. The hosts wait and log in again after resume is called. The
// pause lasts several seconds, so it suits only occasional snapshots.
func (e *Exporter) Quiesce(ctx context.Context, id drivers.ExportID) (resume func(), err error) {
	x, spec := e.lookupExport(id)
	if x == nil {
		return func() {}, nil
	}
	if err := e.withDiskLock(ctx, spec, func() error { return x.pauseTargets(ctx, e.config.Server) }); err != nil {
		// The failed pause may have locked out some hosts, so make the caller export the volume
		// again.
		e.markNeedsReexport(x)
		return nil, fmt.Errorf("quiesce %s: %w", id, err)
	}
	reopen := sync.OnceFunc(func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), resumeTimeout)
		defer cancel()
		if err := e.withDiskLock(ctx, spec, func() error { return e.resumeTargets(ctx, x, spec) }); err != nil {
			e.config.Logger.Error("cannot resume the export of a volume after a snapshot", "volume", diskID(spec), "error", err)
		}
	})
	stop := context.AfterFunc(ctx, reopen)
	return func() { stop(); reopen() }, nil
}

func (e *Exporter) resumeTargets(ctx context.Context, x *export, spec drivers.ExportSpec) error {
	if e.checkNotFencedOrRemoved(x, spec) != nil || !x.paused {
		return nil // Another call has changed the export since the pause.
	}
	x.paused = false
	err := x.openTargets(ctx, e.config.Server, slices.Clone(x.targets))
	if err != nil {
		e.markNeedsReexport(x)
	}
	return err
}

// markNeedsReexport makes Exports list the volume without rules, so that the caller exports it
// again.
func (e *Exporter) markNeedsReexport(x *export) {
	e.mu.Lock()
	defer e.mu.Unlock()
	x.isApplied = false
}

// pauseTargets stops all I/O on the export's targets. If the server is not a Pauser, it removes the
// targets, which loses their reservations.
func (x *export) pauseTargets(ctx context.Context, server Server) error {
	stop := server.Shut
	if pauser, ok := server.(Pauser); ok {
		stop = pauser.Pause
	}
	x.paused = true
	for _, cfg := range x.targets {
		if err := x.stopTarget(ctx, server, stop, cfg.Name); err != nil {
			return err
		}
	}
	return nil
}
