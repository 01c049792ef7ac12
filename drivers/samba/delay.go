package samba

import (
	"context"

	"github.com/cairn-storage/cairn/drivers"
)

var _ drivers.StartDelayer = (*Exporter)(nil)

// DelayStart implements drivers.StartDelayer.
func (e *Exporter) DelayStart() (start func(context.Context)) {
	e.isDelayed = true
	return func(ctx context.Context) {
		e.mu.Lock()
		e.isDelayed = false
		hasExports := len(e.settings) > 0
		e.mu.Unlock()
		if hasExports {
			e.daemon.Start()
			_ = e.server.waitUntilReady(ctx) // Exports shows a failure, and the next Export returns it.
		}
	}
}

// startDaemon starts smbd unless it runs. It returns false if the start is delayed.
func (e *Exporter) startDaemon() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	if !e.isDelayed {
		e.daemon.Start()
	}
	return !e.isDelayed
}
