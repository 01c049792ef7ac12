package nbd

// executeResume closes the client's earlier connections, and replies once their requests have ended.
// A request that was delayed on one of them could otherwise overwrite the client's newer data.
func (c *connection) executeResume(q request) {
	c.clientID.Store(q.offset)
	isEarlier := func(other *connection) bool {
		return other != c && other.clientID.Load() == q.offset && other.credential == c.credential
	}
	// The wait fails only if this connection is closed too.
	if c.volume.disconnectClients(c.ctx, isEarlier) == nil {
		c.replyResult(q, nil)
	}
}
