package dir

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
)

const (
	maxConcurrentCleanups = 4
	// A merge can take hours, so it lets the waiting cleanups go first after each mergeTurn.
	mergeTurn = 2 * time.Minute
	// The delay before a failed cleanup is repeated doubles up to maxCleanupDelay. The pool then warns.
	minCleanupDelay = time.Second
	maxCleanupDelay = 30 * time.Second
	// fullPoolWait is how long a deletion on a nearly full pool waits for its space.
	fullPoolWait = time.Second
)

// errTurnEnded means that a round has stopped where the next one can continue.
var errTurnEnded = errors.New("the cleanup's turn has ended")

// cleanups runs at most one background cleanup for each volume of a pool.
type cleanups struct {
	log     *slog.Logger
	slots   chan struct{}
	running sync.WaitGroup

	mu       sync.Mutex
	byID     map[cairn.ReplicaID]*cleanup
	isClosed bool
}

type cleanup struct {
	cancel  context.CancelFunc
	woken   chan struct{} // has an element if another round is needed
	done    chan struct{}
	warning string // guarded by cleanups.mu
}

func newCleanups(log *slog.Logger) *cleanups {
	return &cleanups{log: log, slots: make(chan struct{}, maxConcurrentCleanups), byID: map[cairn.ReplicaID]*cleanup{}}
}

// wake reports whether a volume has a cleanup, and makes that run another round.
func (cs *cleanups) wake(id cairn.ReplicaID) bool {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	c := cs.byID[id]
	if c != nil && len(c.woken) == 0 {
		c.woken <- struct{}{}
	}
	return c != nil
}

// start calls round in the background until it succeeds. The caller must hold the replica's lock.
func (cs *cleanups) start(id cairn.ReplicaID, round func(context.Context) error) {
	if cs.wake(id) {
		return
	}
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if cs.isClosed {
		return
	}
	ctx, cancel := context.WithCancel(context.Background())
	c := &cleanup{cancel: cancel, woken: make(chan struct{}, 1), done: make(chan struct{})}
	cs.byID[id] = c
	cs.running.Go(func() {
		defer close(c.done)
		defer cancel()
		var delay time.Duration
		for {
			err := cs.runRound(ctx, round)
			if errors.Is(err, errTurnEnded) {
				cs.wake(id)
				err = nil
			}
			if delay = min(max(2*delay, minCleanupDelay), maxCleanupDelay); err == nil {
				delay = minCleanupDelay
			}
			if cs.endRound(ctx, id, err, delay == maxCleanupDelay) {
				return
			}
			select {
			case <-c.woken:
			case <-time.After(delay):
			case <-ctx.Done():
			}
		}
	})
}

func (cs *cleanups) runRound(ctx context.Context, round func(context.Context) error) error {
	select {
	case cs.slots <- struct{}{}:
		defer func() { <-cs.slots }()
		return round(ctx)
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (cs *cleanups) endRound(ctx context.Context, id cairn.ReplicaID, err error, isPersistent bool) (isDone bool) {
	if err != nil && ctx.Err() == nil {
		cs.log.Warn("dir: cannot free the layers of a volume's snapshots; will retry", "replica", id, "err", err)
	}
	cs.mu.Lock()
	defer cs.mu.Unlock()
	c := cs.byID[id]
	if c.warning = ""; isPersistent {
		c.warning = fmt.Sprintf("%sreplica %s: cannot free the layers of its snapshots; check the disk and its free space: %v", cairn.WarningPrefix, id, err)
	}
	if isDone = ctx.Err() != nil || err == nil && len(c.woken) == 0; isDone {
		delete(cs.byID, id)
	}
	return isDone
}

func (cs *cleanups) find(id cairn.ReplicaID) *cleanup {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	return cs.byID[id]
}

// wait returns when a volume's cleanup has ended, or when ctx is done.
func (cs *cleanups) wait(ctx context.Context, id cairn.ReplicaID) {
	if c := cs.find(id); c != nil {
		select {
		case <-c.done:
		case <-ctx.Done():
		}
	}
}

// stop cancels a volume's cleanup and waits for its current step. A cleanup uses paths, so it must stop
// before they get another meaning.
func (cs *cleanups) stop(id cairn.ReplicaID) {
	if c := cs.find(id); c != nil {
		c.cancel()
		<-c.done
	}
}

func (cs *cleanups) close() {
	cs.mu.Lock()
	cs.isClosed = true
	for _, c := range cs.byID {
		c.cancel()
	}
	cs.mu.Unlock()
	cs.running.Wait()
}

func (cs *cleanups) listWarnings() (all []string) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	for _, c := range cs.byID {
		if c.warning != "" {
			all = append(all, c.warning)
		}
	}
	slices.Sort(all)
	return all
}
