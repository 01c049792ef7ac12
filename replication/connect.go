package replication

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	"github.com/cairn-storage/cairn"
)

// Flow-control windows. window is enough for 10 Gbit/s at 3 ms round-trip time, and limits the
// memory that one stream of a slow standby uses. connectionWindow is the limit for all streams of a
// connection.
const (
	window           = 4 << 20
	connectionWindow = 16 << 20
)

// Connections holds one dedicated replication connection per node. The connection of package
// cluster is not used, because its heartbeats and requests would queue behind stream data.
type Connections struct {
	// Dial creates a connection with the given options, adding the node's address and credentials.
	Dial func(node cairn.NodeID, options ...grpc.DialOption) (*grpc.ClientConn, error)
	// Silence is how long a connection may be idle before a keepalive ping is sent. The peer must
	// respond within half that time. 0 means 10 s.
	Silence time.Duration

	mu     sync.Mutex
	conns  map[cairn.NodeID]*grpc.ClientConn
	closed bool
}

// Conn returns the connection to a node, and can be used as a Dial. The connection is established
// on first use, and re-established when it breaks.
func (c *Connections) Conn(_ context.Context, node cairn.NodeID) (*grpc.ClientConn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, fmt.Errorf("connection to node %s: this node is being stopped: %w", node, cairn.ErrUnavailable)
	}
	if conn := c.conns[node]; conn != nil {
		return conn, nil
	}
	conn, err := c.Dial(node, dialOptions(cmp.Or(c.Silence, 10*time.Second))...)
	if err != nil {
		return nil, err
	}
	if c.conns == nil {
		c.conns = make(map[cairn.NodeID]*grpc.ClientConn)
	}
	c.conns[node] = conn
	return conn, nil
}

// Close closes all connections. Calls in progress fail.
func (c *Connections) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	var failed []error
	for _, conn := range c.conns {
		failed = append(failed, conn.Close())
	}
	c.conns = nil
	return errors.Join(failed...)
}

func dialOptions(silence time.Duration) []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithInitialWindowSize(window),
		grpc.WithInitialConnWindowSize(connectionWindow),
		grpc.WithReadBufferSize(chunkBytes),
		// An idle Watch stream carries no data, so only keepalives detect that the peer has lost
		// its network.
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: silence, Timeout: silence / 2}),
	}
}
