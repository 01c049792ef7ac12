package nbd

// executeFlushes runs and releases the queued flushes. Those that arrive during a flush share the
// next one, which starts after all of them have arrived.
func (c *connection) executeFlushes() {
	for group := c.flushes.TakeAll(); len(group) > 0; {
		err := c.executeWrite(group[0], nil)
		// Take the next group first, so that a client at depth 1 finds no flush running.
		next := c.flushes.TakeAll()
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
