package nbd

import (
	"sync"

	"github.com/cairn-storage/cairn/drivers"
)

// The reader starts small writes to a synchronous volume itself. One goroutine then waits for the
// mirrors on behalf of all of them, and sends the replies in batches.

// startedWrite is a request that waits for the mirrors. It still counts against the limits of
// memory and requests.
type startedWrite struct {
	request
	drivers.PendingWrite
}

// writeQueue has a connection's started writes, oldest first.
type writeQueue struct {
	mu        sync.Mutex
	writes    []startedWrite
	hasWaiter bool
}

// push adds a write, and reports whether the caller must start a goroutine that waits for it.
func (q *writeQueue) push(w startedWrite) (needsWaiter bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.writes, needsWaiter, q.hasWaiter = append(q.writes, w), !q.hasWaiter, true
	return needsWaiter
}

// takeAll returns the queued writes. If there are none, the waiting goroutine must end.
func (q *writeQueue) takeAll() (writes []startedWrite) {
	q.mu.Lock()
	defer q.mu.Unlock()
	writes, q.writes, q.hasWaiter = q.writes, nil, len(q.writes) > 0
	return writes
}

// finishStartedWrites replies to the started writes until none is left.
func (c *connection) finishStartedWrites() {
	for writes := c.started.takeAll(); len(writes) > 0; writes = c.started.takeAll() {
		replies := make([]byte, 0, len(writes)*simpleSize)
		for _, w := range writes {
			if c.abortIfInterrupted(w.Wait(c.ctx)) == nil {
				replies = appendSimpleReply(replies, w.cookie, codeOK)
			}
			c.releaseRequest(w.request, nil)
		}
		c.sendReplies(replies)
	}
}
