package gossip

import (
	"fmt"
	"io"
	"log"
	"net"

	"github.com/hashicorp/memberlist"
)

// memberlist serves any number of TCP streams, and buffers up to 20 MiB of each before it can
// authenticate it. A stream carries one short exchange: about 250 bytes per node.
const (
	maxStreams     = 128
	maxStreamBytes = 512 << 10
	// bindAttempts is for port 0: the UDP port of the same number as the TCP port may be in use.
	bindAttempts = 10
)

// boundedTransport limits the incoming streams of a network transport.
type boundedTransport struct {
	*memberlist.NetTransport
	streams chan net.Conn
	closed  chan struct{}
}

func listen(host string, port int, logger *log.Logger) (*boundedTransport, error) {
	config := &memberlist.NetTransportConfig{BindAddrs: []string{host}, BindPort: port, Logger: logger}
	inner, err := memberlist.NewNetTransport(config)
	for attempt := 1; err != nil && port == 0 && attempt < bindAttempts; attempt++ {
		inner, err = memberlist.NewNetTransport(config)
	}
	if err != nil {
		return nil, fmt.Errorf("gossip: could not set up network transport: %w", err)
	}
	t := &boundedTransport{NetTransport: inner, streams: make(chan net.Conn), closed: make(chan struct{})}
	go t.forward()
	return t, nil
}

// forward closes a stream when maxStreams newer ones have arrived, so idle ones keep no node out.
func (t *boundedTransport) forward() {
	var recent [maxStreams]net.Conn
	for next := 0; ; next = (next + 1) % maxStreams {
		var conn net.Conn
		select {
		case conn = <-t.NetTransport.StreamCh():
		case <-t.closed:
			return
		}
		if recent[next] != nil {
			_ = recent[next].Close() // usually closed already
		}
		recent[next] = conn
		select {
		case t.streams <- boundedStream{conn, io.LimitReader(conn, maxStreamBytes)}:
		case <-t.closed:
			_ = conn.Close() // nothing was read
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
