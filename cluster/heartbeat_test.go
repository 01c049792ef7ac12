package cluster

import (
	"context"
	"io"
	"net"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

// serveGoAway acts as an HTTP/2 server that responds to the first request with a GOAWAY frame
// reporting no processed streams.
func serveGoAway(conn net.Conn) error {
	defer conn.Close()
	if _, err := io.ReadFull(conn, make([]byte, len(http2.ClientPreface))); err != nil {
		return err
	}
	framer := http2.NewFramer(conn, conn)
	if err := framer.WriteSettings(); err != nil {
		return err
	}
	for {
		frame, err := framer.ReadFrame()
		if err != nil {
			return err
		}
		if _, ok := frame.(*http2.HeadersFrame); ok {
			return framer.WriteGoAway(0, http2.ErrCodeNo, nil)
		}
	}
}

// TestHeartbeatsEndWithTheirConnection simulates a leader that exits before processing a heartbeat
// stream and stays unreachable. The stream must fail, so that the node looks for a new leader. By
// default gRPC would wait to reopen the stream while holding a lock that Send needs.
func TestHeartbeatsEndWithTheirConnection(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	served := make(chan error, 1)
	go func() {
		conn, err := listener.Accept()
		if err == nil {
			err = serveGoAway(conn)
		}
		served <- err
	}()
	dials := make(chan struct{}, 1)
	conn, err := grpc.NewClient("passthrough:///leader", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			select {
			case dials <- struct{}{}: // Only the first dial succeeds.
				return new(net.Dialer).DialContext(ctx, "tcp", listener.Addr().String())
			default:
				<-ctx.Done()
				return nil, ctx.Err()
			}
		}))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	stream, err := openHeartbeatStream(ctx, conn)
	if err == nil {
		_, err = stream.Recv()
	}
	if status.Code(err) != codes.Unavailable {
		t.Errorf("the stream ended with %v, want unavailable at once", err)
	}
	if err := <-served; err != nil {
		t.Errorf("server: %v", err)
	}
}
