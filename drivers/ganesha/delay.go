package ganesha

import (
	"context"

	"github.com/cairn-storage/cairn/drivers"
)

var _ drivers.StartDelayer = (*Exporter)(nil)

// DelayStart implements drivers.StartDelayer. The grace period also starts only with Ganesha, so
// the clients of every share get all of it to reclaim their open files.
func (e *Exporter) DelayStart() (start func(context.Context)) {
	e.isDelayed = true
	return func(ctx context.Context) {
		// The delay must end in any case. No call holds the lock for long while Ganesha is down.
		_ = e.lockState(context.WithoutCancel(ctx))
		defer e.state.Release(1)
		if e.isDelayed = false; len(e.record.Entries()) > 0 {
			_ = e.startDaemon(ctx) // Exports shows a failure, and the next Export returns it.
		}
	}
}

// startDaemon starts Ganesha unless it runs, and waits until it is ready.
func (e *Exporter) startDaemon(ctx context.Context) error {
	e.server.updateState(func() { e.server.started = true })
	e.daemon.Start()
	return e.server.waitReady(ctx)
}

// checkServed returns nil if Ganesha serves the export with ID n, or will after DelayStart. The
// caller must hold e.state.
func (e *Exporter) checkServed(n uint16) error {
	if e.isDelayed {
		return nil
	}
	return e.server.checkExportListed(n)
}
