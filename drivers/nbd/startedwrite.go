package nbd

import "github.com/cairn-storage/cairn/drivers"

// The reader starts small writes to a synchronous volume itself. One goroutine then waits for the
// mirrors on behalf of all of them, and sends the replies in batches.

// startedWrite is a request that waits for the mirrors. It still counts against the limits of
// memory and requests.
type startedWrite struct {
	request
	drivers.PendingWrite
}

// finishStartedWrites replies to the started writes until none is left.
func (c *connection) finishStartedWrites() {
	for writes := c.started.TakeAll(); len(writes) > 0; writes = c.started.TakeAll() {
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
