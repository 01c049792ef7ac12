package cluster

import (
	"context"
	"crypto/tls"
	"net"
	"sync"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/cluster/internal/movable"
	"github.com/cairn-storage/cairn/cluster/internal/reach"
	"github.com/cairn-storage/cairn/internal/socket"
	"github.com/cairn-storage/cairn/internal/tlsbatch"
)

// DialMirror opens a stream for a synchronous volume to another node, or to this one.
func (n *Node) DialMirror(ctx context.Context, id cairn.NodeID) (net.Conn, error) {
	return n.router.dial(ctx, id, identity.ProtocolMirror, reach.Second)
}

// AcceptMirror returns the next stream that a member has opened with DialMirror. It fails once the
// node is closed.
func (n *Node) AcceptMirror() (net.Conn, error) {
	for {
		accepted, err := n.port.Listener(identity.ProtocolMirror).Accept()
		if err != nil {
			return nil, err
		}
		conn := withoutClosingAlert(accepted)
		if peer, err := identity.PeerOf(conn.ConnectionState()); err == nil && n.isAdmittedMember(peer) {
			socket.AllowBlocking(conn, &n.router.mirrorThreads)
			return conn, nil
		}
		_ = conn.Close() // A legitimate member will dial again.
	}
}

// abortingConn closes without TLS's closing alert, which blocks for seconds if the peer hangs.
type abortingConn struct{ *tls.Conn }

func (c abortingConn) Close() error { return c.NetConn().Close() }

// withoutClosingAlert converts an accepted connection. A movable stream already closes that way.
func withoutClosingAlert(accepted net.Conn) movable.Link {
	if secure, ok := accepted.(*tls.Conn); ok {
		return abortingConn{secure}
	}
	return accepted.(movable.Link)
}

// batchingConn sends a large write with few system calls. Writes must not overlap.
type batchingConn struct {
	abortingConn
	buffers *sync.Pool // of *[tlsbatch.Size]byte
}

func (c batchingConn) Write(p []byte) (int, error) {
	if len(p) < tlsbatch.MinSize {
		return c.Conn.Write(p)
	}
	scratch, _ := c.buffers.Get().(*[tlsbatch.Size]byte)
	if scratch == nil {
		scratch = new([tlsbatch.Size]byte)
	}
	defer c.buffers.Put(scratch)
	if err := c.NetConn().(*tlsbatch.Conn).Send(c.Conn, p, scratch[:]); err != nil {
		return 0, err
	}
	return len(p), nil
}
