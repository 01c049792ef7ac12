package disk

import (
	"bytes"
	"net"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/drivers/nbd/client"
)

// TestLateWriteCannotOverwriteNewerData delivers a write on a connection that the relay has given
// up, as a forwarding node does that was stopped for a while.
func TestLateWriteCannotOverwriteNewerData(t *testing.T) {
	m := newFixture(t, size)
	m.mustWrite(0, "old")
	m.relay.mu.Lock()
	stale := m.relay.server.conn
	m.relay.server.transport = unclosedConn{m.relay.server.transport}
	m.relay.mu.Unlock()
	m.relay.Reconnect()
	m.mustWrite(0, "new")

	late := client.Request{Command: client.Write, Cookie: m.cookie + 1, Length: 3}
	m.must(stale.SetDeadline(time.Now().Add(testTimeout)))
	_, err := stale.Write(append(late.Append(nil), "old"...))
	// Wait until the server has executed the write or closed the connection.
	for reply := (client.Reply{}); err == nil && reply.Cookie != late.Cookie; {
		reply, err = readReply(stale)
	}
	if got := m.readBackingFile()[:3]; !bytes.Equal(got, []byte("new")) {
		t.Errorf("the volume has %q, want the newer data", got)
	}
}

// unclosedConn interrupts its reader on Close, but the server sees no end of the connection.
type unclosedConn struct{ net.Conn }

func (c unclosedConn) Close() error { return c.SetReadDeadline(time.Unix(1, 0)) }
