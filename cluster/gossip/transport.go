package gossip

import (
	"fmt"
	"io"
	"log"
	"net"

	"github.com/hashicorp/memberlist"
)

// Limits for incoming streams. memberlist accepts any number of TCP streams and buffers up to 20
// MiB of each before authenticating it. A legitimate stream carries one short exchange of about 250
// bytes per node.
const (
	maxStreams     = 128
	maxStreamBytes = 512 << 10
	// bindAttempts is how often binding to port 0 is tried. An attempt fails if the UDP port with
	// the number of the chosen TCP port is in use.
	bindAttempts = 10
)

// boundedTransport limits the incoming streams of a network transport.
type boundedTransport struct {
	*memberlist.NetTransport
	streams chan net.Conn
	closed  chan struct{}
}

func newBoundedTransport(host string, port int, logger *log.Logger) (*boundedTransport, error) {
	config := &memberlist.NetTransportConfig{BindAddrs: []string{host}, BindPort: port, Logger: logger}
	inner, err := memberlist.NewNetTransport(config)
	for attempt := 1; err != nil && port == 0 && attempt < bindAttempts; attempt++ {
		inner, err = memberlist.NewNetTransport(config)
	}
	if err != nil {
		return nil, fmt.Errorf("gossip: could not set up network transport: %w", err)
	}
	t := &boundedTransport{NetTransport: inner, streams: make(chan net.Conn), closed: make(chan struct{})}
	go t.forwardStreams()
	return t, nil
}

// forwardStreams passes incoming streams to memberlist. It closes a stream once maxStreams newer
// ones have arrived, so that idle streams cannot lock nodes out.
func (t *boundedTransport) forwardStreams() {
	var recent [maxStreams]net.Conn
	for next := 0; ; next = (next + 1) % maxStreams {
		var conn net.Conn
		select {
		case conn = <-t.NetTransport.StreamCh():
		case <-t.closed:
			return
		}
		if recent[next] != nil {
			// Close the oldest stream. Ignore the error, because it is usually closed already.
			_ = recent[next].Close()
		}
		recent[next] = conn
		select {
		case t.streams <- boundedStream{conn, io.LimitReader(conn, maxStreamBytes)}:
		case <-t.closed:
			// The transport is shutting down, so drop the unread stream.
			_ = conn.Close()
			return
		}
	}
}

// StreamCh implements memberlist.Transport.
func (t *boundedTransport) StreamCh() <-chan net.Conn { return t.streams }

// Shutdown implements memberlist.Transport. memberlist calls it once.
func (t *boundedTransport) Shutdown() error {
	defer close(t.closed)
	return t.NetTransport.Shutdown()
}

type boundedStream struct {
	net.Conn
	limited io.Reader
}

func (s boundedStream) Read(p []byte) (int, error) { return s.limited.Read(p) }
