package replication

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// limitedConn is a connection that closes after it has received a given number of bytes.
type limitedConn struct {
	net.Conn
	left *atomic.Int64
}

func (c *limitedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p[:max(min(int64(len(p)), c.left.Load()), 1)])
	if c.left.Add(-int64(n)) <= 0 {
		return n, errors.Join(err, c.Conn.Close())
	}
	return n, err
}

// This test breaks the connection at many offsets: in the handshake, the offer, the chunks and the
// trailer. The pull must either deliver all data or fail.
func TestBrokenConnectionNeverYieldsPartialStream(t *testing.T) {
	l := newTestCluster(t)
	data := randomBytes(2*chunkBytes + 100)
	h := l.startServer("n1", newBytesSource(data))
	pull := func(bytesLeft int64) (got streamRecorder, used int64, err error) {
		var left atomic.Int64
		left.Store(bytesLeft)
		cut := &testServer{dial: func(ctx context.Context) (net.Conn, error) {
			conn, err := h.dial(ctx)
			return &limitedConn{conn, &left}, err
		}}
		_, err = l.newClient("n2", "n1", cut).Pull(t.Context(), "n1", defaultPullRequest(), got.readAll)
		return got, bytesLeft - left.Load(), err
	}
	_, total, err := pull(1 << 40)
	must(t, err)
	cuts := []int64{1, 1000, 3000, total / 3, total / 2, total - 5000}
	for near := int64(0); near < 400; near += 13 {
		cuts = append(cuts, total-near)
	}
	for _, at := range cuts {
		got, _, err := pull(at)
		switch {
		case got.complete != (err == nil) || got.complete && !bytes.Equal(got.data, data):
			t.Errorf("connection closed at byte %d of %d: %v, complete = %t, %d bytes", at, total, err, got.complete, len(got.data))
		case err != nil && !errors.Is(err, cairn.ErrUnavailable):
			t.Errorf("connection closed at byte %d of %d: %v", at, total, err)
		case err == nil && at < total-1000:
			t.Errorf("connection closed at byte %d of %d, but the pull succeeded", at, total)
		}
	}
}

// A pull must fail as unavailable if the server stops during it, or is already down.
func TestStoppedServerIsUnavailable(t *testing.T) {
	l := newTestCluster(t)
	h := l.startServer("n1", newZeroSource(1<<40))
	client := l.newClient("n2", "n1", h)
	_, err := client.Pull(t.Context(), "n1", defaultPullRequest(), func(_ replica.Offer, r io.Reader) error {
		if _, err := io.CopyN(io.Discard, r, 1<<20); err != nil {
			return err
		}
		h.grpc.Stop()
		_, err := io.Copy(io.Discard, r)
		return err
	})
	if !errors.Is(err, cairn.ErrUnavailable) {
		t.Errorf("server stopped during the pull: %v", err)
	}
	if _, err := client.Pull(t.Context(), "n1", defaultPullRequest(), nil); !errors.Is(err, cairn.ErrUnavailable) {
		t.Errorf("before: %v", err)
	}
}

// corruptingServer flips one bit of a chunk after computing the checksum.
type corruptingServer struct {
	peerv1.UnimplementedReplicationServiceServer
}

func (corruptingServer) Pull(_ *peerv1.PullRequest, stream grpc.ServerStreamingServer[peerv1.PullResponse]) error {
	messages := xxh64Stream("first", "second")
	messages[1].GetChunk()[0] ^= 1
	for _, message := range messages {
		if err := stream.Send(message); err != nil {
			return err
		}
	}
	return nil
}

func TestChecksumMismatchIsDetected(t *testing.T) {
	l := newTestCluster(t)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	server := grpc.NewServer(l.serverCredentials("n1"))
	peerv1.RegisterReplicationServiceServer(server, corruptingServer{})
	l.runInBackground(func() { _ = server.Serve(listener) }, server.Stop)
	h := &testServer{dial: func(context.Context) (net.Conn, error) { return net.Dial("tcp", listener.Addr().String()) }}
	var got streamRecorder
	if _, err := l.newClient("n2", "n1", h).Pull(t.Context(), "n1", defaultPullRequest(), got.readAll); !errors.Is(err, cairn.ErrCorrupt) || got.complete {
		t.Errorf("%v, complete = %t", err, got.complete)
	}
}

// A standby with a hung disk must not block the source forever, and neither side may buffer much of
// the unread data.
func TestStalledReceiverTimesOut(t *testing.T) {
	const limit = 64 << 20
	l := newTestCluster(t)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	var sent atomic.Int64
	ended := make(chan error, 1)
	var before, during int64
	h := l.startServerOn(listener, "n1", newSourceFromSendFunc(func(_ context.Context, w io.Writer) (err error) {
		for chunk := make([]byte, writeSize); err == nil; {
			var n int
			n, err = w.Write(chunk)
			sent.Add(int64(n))
		}
		during = liveHeapBytes()
		ended <- err
		return err
	}), ServerConfig{Stall: time.Second})
	client := l.newClient("n2", "n1", h)
	before = liveHeapBytes()
	_, err = client.Pull(t.Context(), "n1", defaultPullRequest(), func(_ replica.Offer, r io.Reader) error {
		if err := receiveOrFail(t, "the source is released", ended); !errors.Is(err, cairn.ErrTimeout) {
			t.Errorf("source error = %v, want ErrTimeout", err)
		}
		_, err := io.Copy(io.Discard, r)
		return err
	})
	if !errors.Is(err, cairn.ErrUnavailable) {
		t.Errorf("receiver error after it resumed reading: %v", err)
	}
	if held := max(during-before, sent.Load()); held > limit {
		t.Errorf("%d bytes were sent to a stalled receiver, and %d bytes of heap are in use", sent.Load(), during-before)
	}
	t.Logf("%.1f MiB sent, %.1f MiB in use on both sides", float64(sent.Load())/(1<<20), float64(during-before)/(1<<20))
}

// A long stream must use no more memory than a short one.
func TestStreamMemoryIsBounded(t *testing.T) {
	const limit = 64 << 20
	l := newTestCluster(t)
	client := l.newClient("n2", "n1", l.startServer("n1", newZeroSource(128<<20)))
	before := liveHeapBytes()
	var peak int64
	_, err := client.Pull(t.Context(), "n1", defaultPullRequest(), func(_ replica.Offer, r io.Reader) error {
		for {
			if _, err := io.CopyN(io.Discard, r, 16<<20); err == io.EOF {
				return nil
			} else if err != nil {
				return err
			}
			peak = max(peak, liveHeapBytes()-before)
		}
	})
	must(t, err)
	if peak > limit {
		t.Errorf("%d bytes in use", peak)
	}
	t.Logf("%.1f MiB in use on both sides", float64(peak)/(1<<20))
}
