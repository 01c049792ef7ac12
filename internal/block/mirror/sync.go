package mirror

import (
	"context"
	"fmt"
	"sync/atomic"
)

// syncGroup lets concurrent callers share one sync.
type syncGroup struct {
	running  semaphore
	started  atomic.Uint64
	finished uint64
	// err stays set until the next session. The kernel reports lost pages only once.
	err error
}

// sync makes all completed changes durable.
func (r *Replica) sync() error {
	g := &r.syncs
	needed := g.started.Load() + 1
	defer g.running.lock()()
	if g.finished >= needed {
		return g.err
	}
	defer r.addUnsynced(-r.unsynced.Load())
	if g.err != nil {
		return g.err
	}
	g.finished = g.started.Add(1)
	if err := r.data.Flush(context.Background()); err != nil {
		g.err = fmt.Errorf("sync: %w", err)
		r.degrade(suspect, g.err)
		if err := r.recordFailedSync(); err != nil {
			g.err = fmt.Errorf("%w; %w", g.err, err)
		}
	}
	return g.err
}

// recoverFromFailedSync continues with what the disk has, if a sync has failed. No session is running.
func (r *Replica) recoverFromFailedSync(ctx context.Context) error {
	unlock := r.syncs.running.lock()
	hasFailed := r.syncs.err != nil
	if unlock(); !hasFailed {
		return nil
	}
	defer r.summing.lock()()
	defer r.syncs.running.lock()()
	// The failed sync may not have been able to record itself.
	if err := r.recordFailedSync(); err != nil {
		return err
	}
	if err := r.clearLoss(); err != nil {
		return err
	}
	if err := r.cfg.Store.DropCache(); err != nil {
		return fmt.Errorf("drop the cache: %w", err)
	}
	if err := r.reloadLog(ctx); err != nil {
		return err
	}
	r.distrustRecentSums()
	r.syncs.err = nil
	return nil
}
