package nbd

import "github.com/cairn-storage/cairn/internal/block/export"

// executeResume closes the client's earlier connections, and replies once their requests have ended.
// A request that was delayed on one of them could otherwise overwrite the client's newer data.
func (c *connection) executeResume(q request) {
	c.clientID.Store(q.offset)
	if c.MustReconnectToGrow() {
		c.access.Abort()
		return
	}
	isEarlier := func(s *export.Session) bool {
		other, ok := s.Host.(*connection)
		return ok && other != c && other.clientID.Load() == q.offset && other.credential == c.credential
	}
	// The wait fails only if this connection is closed too.
	if c.volume.CloseSessions(c.ctx, isEarlier) == nil {
		c.replyResult(q, nil)
	}
}

// MustReconnectToGrow implements export.Host. Only the handshake carries the size, and only a
// client that resumes is known to reconnect.
func (c *connection) MustReconnectToGrow() bool {
	return c.clientID.Load() != 0 && c.size < c.volume.Settings().Size
}
