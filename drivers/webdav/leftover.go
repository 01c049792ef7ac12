package webdav

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/cairn-storage/cairn/drivers/tree"
)

// leftover is an entry in the staging directory that is waiting to be removed.
type leftover struct {
	name string
	// committed is true for a replaced or deleted entry, whose bytes count until it is removed. It
	// is false for an interrupted upload, which no longer counts.
	committed bool
	ledger    *ledger
	counted   bool
	bytes     int64
	overhead  int64
}

// cleanupInterval is the delay between attempts to remove leftovers after a disk error.
const cleanupInterval = 5 * time.Second

// leftoverQueue holds the leftovers whose removal failed.
type leftoverQueue struct {
	mu        sync.Mutex
	all       []leftover
	scheduled bool // whether a retry is scheduled
}

// takeAll empties the queue and returns its contents. The caller must remove each leftover or add
// it again.
func (l *leftoverQueue) takeAll() []leftover {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := l.all
	l.all, l.scheduled = nil, false
	return all
}

// add queues a leftover and schedules retry after cleanupInterval, unless a retry is already
// scheduled.
func (l *leftoverQueue) add(e leftover, retry func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = append(l.all, e)
	if !l.scheduled {
		l.scheduled = true
		time.AfterFunc(cleanupInterval, retry)
	}
}

// removeOrRetry removes a leftover, or queues it for a retry. A failure is not reported to the
// client, because the entry was either never acknowledged or is already deleted from the share.
func (x *export) removeOrRetry(e leftover) {
	err := x.removeLeftover(&e)
	if err == nil || errors.Is(err, context.Canceled) {
		return // If the export was withdrawn, the next Export empties the directory.
	}
	x.leftovers.add(e, x.retryLeftovers)
	message := "webdav: an interrupted upload is still in the staging directory; Cairn tries again to remove it"
	if e.committed {
		message = "webdav: deleted files are still in the staging directory; Cairn tries again to remove them"
	}
	x.owner.config.Logger.Warn(message, "export", x.path, "entry", e.name, "err", err)
}

// removeLeftover removes e and frees its space in the ledger. It measures e once, before the first
// attempt, because a failed attempt may remove part of it.
func (x *export) removeLeftover(e *leftover) error {
	dir, err := x.staging.Open(".")
	if err != nil {
		return err
	}
	defer dir.Close()
	staging := int(dir.Fd())
	if e.committed && e.ledger != nil && !e.counted {
		en := entry{dir: dir, name: e.name}
		size, below, err := en.measureTree(x.ctx)
		if err != nil {
			return err
		}
		own, err := en.overhead(e.ledger)
		if err != nil {
			return err
		}
		e.counted, e.bytes, e.overhead = true, size.Own, own+below
	}
	if err := tree.Remove(x.ctx, staging, e.name, tree.DoAlways); err != nil {
		return err
	}
	if e.committed {
		e.ledger.subtractUsage(e.bytes, e.overhead)
	}
	return nil
}

// retryLeftovers retries the removal of all queued leftovers. It does nothing if the export was
// withdrawn, because the next Export empties the directory.
func (x *export) retryLeftovers() {
	if x.requests.enter(x.ctx) != nil {
		return
	}
	defer x.requests.leave()
	for _, e := range x.leftovers.takeAll() {
		if err := x.removeLeftover(&e); err != nil {
			x.leftovers.add(e, x.retryLeftovers) // The first failure was already logged.
		}
	}
}
