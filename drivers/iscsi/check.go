package iscsi

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"
)

// checkInterval is the time between two checks of all targets, and the longest wait for one disk.
const checkInterval = 10 * time.Second

// Inspector is an optional interface of a Server whose targets other programs can change, as
// targetcli and its boot service can change LIO's.
type Inspector interface {
	// IsOpen reports whether the target exists and accepts logins.
	IsOpen(name string) (bool, error)
}

// StartChecking looks for targets that another program has disabled or removed, until Close is
// called. Exports then lists their volume without rules, and onChange is called. Exports cannot
// check by itself, because fencing depends on it and must not wait for the kernel.
func (e *Exporter) StartChecking(onChange func()) {
	inspector, ok := e.config.Server.(Inspector)
	if !ok {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	e.stopChecking = func() { cancel(); running.Wait() }
	running.Go(func() {
		for {
			select {
			case <-ctx.Done():
				return
			case <-time.After(checkInterval):
			}
			e.mu.Lock()
			ids := slices.Collect(maps.Keys(e.served))
			e.mu.Unlock()
			for _, id := range ids {
				if x, spec := e.lookupExport(id); x != nil {
					call, cancel := context.WithTimeout(ctx, checkInterval)
					// The only error is a timeout behind another call, which reports the hanging disk.
					_ = e.withDiskLock(call, spec, func() error { e.checkTargets(inspector, x, onChange); return nil })
					cancel()
				}
			}
		}
	})
}

// checkTargets also repeats an export that it cannot inspect, so that the caller gets the error.
func (e *Exporter) checkTargets(inspector Inspector, x *export, onChange func()) {
	e.mu.Lock()
	isServing := x.isApplied && !x.paused && !x.isDisconnected.Load()
	e.mu.Unlock()
	if !isServing {
		return
	}
	for _, cfg := range x.targets {
		if isOpen, err := inspector.IsOpen(cfg.Name); !isOpen {
			e.config.Logger.Warn("another program has disabled or removed an iSCSI target; exporting it again", "target", cfg.Name, "error", err)
			e.markNeedsReexport(x)
			onChange()
			return
		}
	}
}
