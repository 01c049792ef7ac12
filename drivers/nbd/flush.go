package nbd

import "sync"

// flushQueue has the flushes that arrive while a connection's previous flush runs. They share the
// next one, which starts after all of them have arrived.
type flushQueue struct {
	mu        sync.Mutex
	waiting   []request
	isRunning bool
}

// join queues a flush if another one is running. Otherwise the caller must call executeFlushes.
func (f *flushQueue) join(q request) (isQueued bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if isQueued = f.isRunning; isQueued {
		f.waiting = append(f.waiting, q)
	}
	f.isRunning = true
	return isQueued
}

// takeAll returns the queued flushes. If there are none, the running goroutine must end.
func (f *flushQueue) takeAll() (group []request) {
	f.mu.Lock()
	defer f.mu.Unlock()
	group, f.waiting, f.isRunning = f.waiting, nil, len(f.waiting) > 0
	return group
}

// executeFlushes runs and releases a flush, and then those that have queued up.
func (c *connection) executeFlushes(first request) {
	for group := []request{first}; len(group) > 0; {
		err := c.executeWrite(group[0], nil)
		// Take the next group first, so that a client at depth 1 finds no flush running.
		next := c.flushes.takeAll()
		replies := make([]byte, 0, len(group)*simpleSize)
		for _, q := range group {
			if err != nil {
				c.replyDeviceError(q, err)
			} else {
				replies = appendSimpleReply(replies, q.cookie, codeOK)
			}
		}
		if err == nil {
			c.sendReplies(replies)
		}
		for _, q := range group {
			c.releaseRequest(q, nil)
		}
		group = next
	}
}
