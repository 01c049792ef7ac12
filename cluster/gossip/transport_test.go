package gossip

import (
	"io"
	"log"
	"net"
	"strconv"
	"testing"
	"time"
)

func TestStreamsAreBounded(t *testing.T) {
	transport, err := newBoundedTransport("127.0.0.1", 0, log.New(io.Discard, "", 0))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = transport.Shutdown() }()
	var clients []net.Conn
	var newest net.Conn
	for range maxStreams + 1 {
		conn, err := net.Dial("tcp", "127.0.0.1:"+strconv.Itoa(transport.GetAutoBindPort()))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		clients, newest = append(clients, conn), <-transport.StreamCh()
		defer newest.Close()
	}
	_ = clients[0].SetDeadline(time.Now().Add(time.Minute))
	if _, err := clients[0].Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("the oldest stream: %v, want it closed", err)
	}
	go func() {
		_, _ = clients[maxStreams].Write(make([]byte, 2*maxStreamBytes))
		_ = clients[maxStreams].Close()
	}()
	if n, err := io.Copy(io.Discard, newest); n != maxStreamBytes || err != nil {
		t.Errorf("read %d bytes of a long stream: %v", n, err)
	}
}
