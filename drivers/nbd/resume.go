package nbd

// executeResume closes the client's earlier connections, and replies once their requests have ended.
// A request that was delayed on one of them could otherwise overwrite the client's newer data.
func (c *connection) executeResume(q request) {
	c.clientID.Store(q.offset)
	if c.isRelayWithOldSize() {
		c.abort()
		return
	}
	isEarlier := func(other *connection) bool {
		return other != c && other.clientID.Load() == q.offset && other.credential == c.credential
	}
	// The wait fails only if this connection is closed too.
	if c.volume.disconnectClients(c.ctx, isEarlier) == nil {
		c.replyResult(q, nil)
	}
}

// isRelayWithOldSize reports whether closing c makes its host's device grow. Only the handshake
// carries the size, and only a client that resumes is known to reconnect.
func (c *connection) isRelayWithOldSize() bool {
	return c.clientID.Load() != 0 && c.size < c.volume.settings.Load().size
}
