package disk

import (
	"context"
	"io"
	"net"
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/cairn-storage/cairn/drivers/nbd/client"
)

// scriptedServer is the server's end of a relay's connection. It replies only when the test does.
type scriptedServer struct {
	net.Conn
	requests chan client.Request
	closed   chan struct{} // closed when the relay has given up the connection
}

// newPipeRelay returns a relay with journaled changes, whose kernel discards all replies.
func newPipeRelay(t *testing.T, changes ...client.Request) *Relay {
	kernel, ours := net.Pipe()
	t.Cleanup(func() { kernel.Close() })
	go func() { _, _ = io.Copy(io.Discard, kernel) }()
	r := &Relay{config: Config{Kernel: ours}, waiting: make(map[uint64]*exchange)}
	r.progress = sync.NewCond(&r.mu)
	r.journal.verifier = "old"
	for _, q := range changes {
		x := &exchange{Request: q}
		if q.Command == client.Write {
			x.data = make([]byte, q.Length)
		}
		r.journal.recordReply(x, &client.Reply{})
	}
	return r
}

// connectPipe connects the relay to a server that reads nothing yet.
func connectPipe(t *testing.T, r *Relay, verifier string) *scriptedServer {
	server, theirs := net.Pipe()
	s := &scriptedServer{Conn: server, requests: make(chan client.Request, 2*replayWindow), closed: make(chan struct{})}
	go func() {
		defer close(s.closed)
		r.serveConnection(context.Background(), theirs, client.State{Verifier: verifier})
	}()
	t.Cleanup(s.disconnect)
	return s
}

func (s *scriptedServer) disconnect() {
	s.Close()
	<-s.closed
}

func (s *scriptedServer) readRequest() (client.Request, error) {
	header := make([]byte, client.RequestSize)
	if _, err := io.ReadFull(s, header); err != nil {
		return client.Request{}, err
	}
	q, err := client.ParseRequest(header)
	if err == nil && q.Command == client.Write {
		_, err = io.CopyN(io.Discard, s, int64(q.Length))
	}
	return q, err
}

func (s *scriptedServer) startReading() *scriptedServer {
	go func() {
		for q, err := s.readRequest(); err == nil; q, err = s.readRequest() {
			s.requests <- q
		}
	}()
	return s
}

// received returns the requests that the relay sends without a further reply.
func (s *scriptedServer) received() (batch []client.Request) {
	for synctest.Wait(); len(s.requests) > 0; {
		batch = append(batch, <-s.requests)
	}
	return batch
}

func (s *scriptedServer) acknowledge(q client.Request) {
	_, _ = s.Write(client.Reply{Cookie: q.Cookie}.Append(nil))
}

func write(offset uint64, length uint32) client.Request {
	return client.Request{Command: client.Write, Cookie: 7, Offset: offset, Length: length}
}

func disjointWrites(count int, length uint32) (writes []client.Request) {
	for i := range count {
		writes = append(writes, write(uint64(i)*uint64(length), length))
	}
	return writes
}

func TestReplayIsPipelinedInOrder(t *testing.T) {
	trim := client.Request{Command: client.Trim, Length: 100}
	for name, test := range map[string]struct {
		changes []client.Request
		batches []int // how many changes are in flight together
	}{
		"adjacent":           {[]client.Request{write(8, 8), write(0, 8), write(16, 8)}, []int{3}},
		"same range":         {[]client.Request{write(0, 8), write(0, 8), write(8, 8)}, []int{1, 2}},
		"first byte":         {[]client.Request{write(8, 8), write(50, 8), write(1, 8)}, []int{2, 1}},
		"last byte":          {[]client.Request{write(8, 8), write(15, 8)}, []int{1, 1}},
		"trim":               {[]client.Request{write(8, 8), trim, write(50, 8)}, []int{1, 1, 1}},
		"more than a window": {disjointWrites(replayWindow+2, 8), []int{replayWindow, 2}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newPipeRelay(t, test.changes...)
				s := connectPipe(t, r, "new").startReading()
				r.submitRequest(&exchange{Request: client.Request{Command: client.Flush}})
				rest := test.changes
				for _, count := range test.batches {
					batch := s.received()
					if !slices.EqualFunc(batch, rest[:count], func(a, b client.Request) bool { a.Cookie = b.Cookie; return a == b }) {
						t.Fatalf("in flight: %v, want %v", batch, rest[:count])
					}
					rest = rest[count:]
					for _, q := range slices.Backward(batch) {
						s.acknowledge(q)
					}
				}
				if batch := s.received(); len(batch) != 1 || batch[0].Command != client.Flush {
					t.Errorf("after the replay: %v, want the kernel's flush", batch)
				}
			})
		})
	}
}

func TestInterruptedReplayStartsAgain(t *testing.T) {
	for name, test := range map[string]struct {
		acknowledged int
		verifier     string
		want         int
	}{
		"same server":     {2, "new", 3},
		"previous server": {2, "old", 3},
		"complete":        {3, "new", 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newPipeRelay(t, disjointWrites(3, 8)...)
				s := connectPipe(t, r, "new").startReading()
				for _, q := range s.received()[:test.acknowledged] {
					s.acknowledge(q)
				}
				s.disconnect()
				if got := connectPipe(t, r, test.verifier).startReading().received(); len(got) != test.want {
					t.Errorf("replayed %v, want %d changes", got, test.want)
				}
			})
		})
	}
}

// TestReplayReadsWhileSending deadlocks unless the relay reads replies while its writes block.
func TestReplayReadsWhileSending(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := connectPipe(t, newPipeRelay(t, disjointWrites(8, 128<<10)...), "new")
		for range 4 {
			q, err := s.readRequest()
			if err != nil {
				t.Fatal(err)
			}
			s.acknowledge(q)
		}
		s.acknowledge(client.Request{Cookie: 99}) // A bad reply must also stop the blocked sender.
		<-s.closed
	})
}
