package cluster

import (
	"context"
	"crypto/tls"
	"net"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/identity"
)

// DialMirror opens a stream for a synchronous volume to another node, or to this one.
func (n *Node) DialMirror(ctx context.Context, id cairn.NodeID) (net.Conn, error) {
	conn, err := n.peers.dial(ctx, id, identity.ProtocolMirror)
	if err != nil {
		return nil, err
	}
	return abortingConn{conn.(*tls.Conn)}, nil
}

// AcceptMirror returns the next stream that a member has opened with DialMirror. It fails once the
// node is closed.
func (n *Node) AcceptMirror() (net.Conn, error) {
	for {
		accepted, err := n.port.Listener(identity.ProtocolMirror).Accept()
		if err != nil {
			return nil, err
		}
		conn := abortingConn{accepted.(*tls.Conn)}
		if peer, err := identity.PeerOf(conn.ConnectionState()); err == nil && n.isAdmittedMember(peer) {
			return conn, nil
		}
		_ = conn.Close() // A legitimate member will dial again.
	}
}

// abortingConn closes without TLS's closing alert, which blocks for seconds if the peer hangs.
type abortingConn struct{ *tls.Conn }

func (c abortingConn) Close() error { return c.NetConn().Close() }
