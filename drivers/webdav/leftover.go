package webdav

import (
	"context"
	"errors"
	"maps"
	"sync"
	"time"

	"github.com/cairn-storage/cairn/drivers/tree"
)

// garbageEntry is an entry in the staging directory that is waiting to be removed.
type garbageEntry struct {
	name string
	// committed is true for a replaced or deleted entry, whose bytes count against the share's size
	// until it is removed. It is false for an interrupted upload, which no longer counts.
	committed bool
	usage     *spaceTracker
	kept      seenFiles // see trashEntry
	counted   bool
	bytes     int64
	overhead  int64
}

// cleanupInterval is the delay between attempts to remove staging entries after a disk error.
const cleanupInterval = 5 * time.Second

// garbageQueue holds the staging entries whose removal failed.
type garbageQueue struct {
	mu        sync.Mutex
	all       []garbageEntry
	scheduled bool // whether a retry is scheduled
}

// takeAll empties the queue and returns its contents. The caller must delete each entry from disk
// or queue it again.
func (l *garbageQueue) takeAll() []garbageEntry {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := l.all
	l.all, l.scheduled = nil, false
	return all
}

// add queues an entry whose removal failed. It schedules a call of the retry function after
// cleanupInterval, unless one is already scheduled.
func (l *garbageQueue) add(e garbageEntry, retry func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = append(l.all, e)
	if !l.scheduled {
		l.scheduled = true
		time.AfterFunc(cleanupInterval, retry)
	}
}

// removeGarbageOrRetryLater removes a staging entry, or queues it for a retry. A failure is not
// reported to the client, because the entry was either never acknowledged or is already deleted
// from the share.
func (x *export) removeGarbageOrRetryLater(e garbageEntry) {
	err := x.removeGarbage(&e)
	if err == nil || errors.Is(err, context.Canceled) {
		// Cancellation means that the share was unexported. The next Export empties the staging
		// directory.
		return
	}
	x.garbage.add(e, x.retryGarbageRemoval)
	message := "webdav: an interrupted upload is still in the staging directory; Cairn tries again to remove it"
	if e.committed {
		message = "webdav: deleted files are still in the staging directory; Cairn tries again to remove them"
	}
	x.owner.config.Logger.Warn(message, "export", x.path, "entry", e.name, "err", err)
}

// removeGarbage removes the staging entry e and subtracts its size from the share's usage. It
// measures e once, before the first attempt, because a failed attempt may remove part of it.
func (x *export) removeGarbage(e *garbageEntry) error {
	dir, err := x.staging.Open(".")
	if err != nil {
		return err
	}
	defer dir.Close()
	staging := int(dir.Fd())
	if e.committed && e.usage != nil && !e.counted {
		en := entry{dir: dir, name: e.name}
		size, below, err := en.measureTreeSize(x.ctx, maps.Clone(e.kept))
		if err != nil {
			return err
		}
		own, err := en.metadataOverhead(e.usage)
		if err != nil {
			return err
		}
		e.counted, e.bytes, e.overhead = true, size, own+below
	}
	if err := tree.Remove(x.ctx, staging, e.name, tree.DoAlways); err != nil {
		return err
	}
	if e.committed {
		e.usage.subtractUsage(e.bytes, e.overhead)
	}
	return nil
}

// retryGarbageRemoval retries the removal of all queued staging entries. It does nothing after
// Unexport, because the next Export empties the staging directory.
func (x *export) retryGarbageRemoval() {
	if x.requests.enter(x.ctx) != nil {
		return
	}
	defer x.requests.leave()
	for _, e := range x.garbage.takeAll() {
		if err := x.removeGarbage(&e); err != nil {
			// Requeue the entry silently: its first failed removal was already logged.
			x.garbage.add(e, x.retryGarbageRemoval)
		}
	}
}
