package nbd

// waitForRateLimit blocks the connection's reader until the request may start. It returns false if
// the connection closes first. Block status requests transfer no data and are never delayed.
func (c *connection) waitForRateLimit(q request) bool {
	whole := q.forVolume()
	if whole.Flags = 0; q.command == cmdBlockStatus || c.volume.TryAdmit(whole) {
		return true
	}
	c.finishBatch()
	return c.volume.Admit(c.ctx, &whole) == nil
}
