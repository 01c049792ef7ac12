package webdav

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/cairn-storage/cairn/drivers/tree"
)

// leftover is what is of no use any more in the staging directory.
type leftover struct {
	name      string
	committed bool // it was replaced or deleted, and its bytes count until it is gone; else it is a broken upload, which counts no more
	ledger    *ledger
	counted   bool
	bytes     int64
	overhead  int64
}

// tidyEvery is how often it is tried to remove what a disk has kept that failed.
const tidyEvery = 5 * time.Second

// leftovers are those that could not be removed.
type leftovers struct {
	mu      sync.Mutex
	all     []leftover
	waiting bool // for tidy
}

// take returns all of them; whoever takes one puts it back or has removed it.
func (l *leftovers) take() []leftover {
	l.mu.Lock()
	defer l.mu.Unlock()
	all := l.all
	l.all, l.waiting = nil, false
	return all
}

// put has tidy called after a while.
func (l *leftovers) put(e leftover, tidy func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = append(l.all, e)
	if !l.waiting {
		l.waiting = true
		time.AfterFunc(tidyEvery, tidy)
	}
}

// clear removes one. Nothing of it was acknowledged, or its removal was: a fault here is not the client's.
func (x *export) clear(e leftover) {
	err := x.remove(&e)
	if err == nil || errors.Is(err, context.Canceled) {
		return // withdrawn; the next Export empties the directory
	}
	x.left.put(e, x.tidy)
	message := "webdav: an interrupted upload is still in the staging directory; Cairn tries again to remove it"
	if e.committed {
		message = "webdav: deleted files are still in the staging directory; Cairn tries again to remove them"
	}
	x.owner.config.Logger.Warn(message, "export", x.path, "entry", e.name, "err", err)
}

// remove counts before it removes, and only once: half of it may be gone the next time.
func (x *export) remove(e *leftover) error {
	dir, err := x.staging.Open(".")
	if err != nil {
		return err
	}
	defer dir.Close()
	staging := int(dir.Fd())
	if e.committed && e.ledger != nil && !e.counted {
		en := entry{dir: dir, name: e.name}
		size, below, err := en.measure(x.ctx)
		if err != nil {
			return err
		}
		own, err := en.overhead(e.ledger)
		if err != nil {
			return err
		}
		e.counted, e.bytes, e.overhead = true, size.Own, own+below
	}
	if err := tree.Remove(x.ctx, staging, e.name, tree.Freely); err != nil {
		return err
	}
	if e.committed {
		e.ledger.free(e.bytes, e.overhead)
	}
	return nil
}

// tidy tries again to remove what is left, unless the export is withdrawn: the next one empties the directory.
func (x *export) tidy() {
	if x.requests.enter(x.ctx) != nil {
		return
	}
	defer x.requests.leave()
	for _, e := range x.left.take() {
		if err := x.remove(&e); err != nil {
			x.left.put(e, x.tidy) // it was logged when it was first left
		}
	}
}
