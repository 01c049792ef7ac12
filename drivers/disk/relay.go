// Package disk makes volumes disks of this machine. The kernel's NBD driver sends its requests over a socket to a Relay, which has them
// answered by the server, wherever the volume is then.
//
// It does not know the cluster: whoever opens a volume says how its server is found.
package disk

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"net"
	"slices"
	"sync"

	"github.com/cairn-storage/cairn/drivers/nbd/client"
)

// ownCookie is that of the relay's own flushes. The kernel's are a count and a tag of at most 16 bits.
const ownCookie = math.MaxUint64

// Config is what a relay needs.
type Config struct {
	// Kernel is the other end of the socket that the kernel has.
	Kernel net.Conn
	// Server is the first connection, and Open makes another one whenever one ends. Open tries until it succeeds; what it returns as an error ends
	// the relay.
	Server *client.Client
	Open   func(context.Context) (*client.Client, error)
	// Grown is told that the volume is larger than it was.
	Grown func(size int64) error
	// Keep is how many bytes of changes are kept at most until they are flushed.
	Keep int64
}

// Relay answers the kernel's requests. A server that is gone, restarted or has lost its power is not noticed by who uses the disk, apart from
// the time it takes: what had no answer is sent again. If the server may have lost writes that it
// acknowledged since the last flush, the relay replays those first.
//
// On a volume that other hosts may write, a replay could overwrite their newer data. There the relay
// makes each change durable before it acknowledges the change, so it has nothing to replay.
type Relay struct {
	config Config

	sending sync.Mutex // held by whoever writes to the server

	mu      sync.Mutex
	settled *sync.Cond // when a request has been answered, and at the end
	server  net.Conn   // the newest connection
	ready   bool       // it takes requests
	// isShared is set while changes are sent with FUA and not journaled. It changes between connections.
	isShared bool
	ended    bool
	waiting  map[uint64]*exchange // requests without an answer, by cookie
	unsafe   journal
}

// exchange is a request with what it writes.
type exchange struct {
	client.Request
	data []byte
	// after is how many changes had been answered when it was sent: those that a flush covers.
	after uint64
}

// NewRelay returns a relay; Run runs it.
func NewRelay(config Config) *Relay {
	r := &Relay{config: config, server: config.Server.Conn(), waiting: make(map[uint64]*exchange)}
	r.settled = sync.NewCond(&r.mu)
	return r
}

// errReleased: the kernel has let go of the disk.
var errReleased = errors.New("disconnected")

// Run answers requests until the kernel lets go of the disk, which is nil, or the context ends, or Open gives up.
func (r *Relay) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(ctx, r.end)()
	go func() { cancel(r.requests()) }()
	err := r.follow(ctx)
	switch cause := context.Cause(ctx); {
	case errors.Is(cause, errReleased):
		return nil
	case cause != nil:
		return cause
	}
	r.end()
	return err
}

// follow uses one connection after the other.
func (r *Relay) follow(ctx context.Context) (err error) {
	for server := r.config.Server; ; {
		r.serve(server.Conn(), server.State)
		size := server.Size
		if server, err = r.config.Open(ctx); err != nil {
			return err
		}
		if server.Size > size {
			if err := r.config.Grown(server.Size); err != nil {
				return errors.Join(err, server.Close())
			}
		}
	}
}

// end lets go of both sides.
func (r *Relay) end() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.ended = true
	r.settled.Broadcast()
	r.config.Kernel.Close()
	if r.server != nil {
		r.server.Close()
	}
}

// Reconnect ends the connection to the server, to learn from the next one what is new.
func (r *Relay) Reconnect() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.server != nil {
		r.server.Close()
	}
}

// requests takes those of the kernel until it lets go of the disk.
func (r *Relay) requests() error {
	in := bufio.NewReaderSize(r.config.Kernel, 64<<10)
	for {
		var header [client.RequestSize]byte
		if _, err := io.ReadFull(in, header[:]); err != nil {
			return errReleased // it closes the socket with and without a word
		}
		q, err := client.ParseRequest(header[:])
		if err != nil {
			return fmt.Errorf("kernel: %w", err)
		}
		x := &exchange{Request: q}
		switch q.Command {
		case client.Disconnect:
			return errReleased
		case client.Write:
			x.data = make([]byte, q.Length)
			if _, err := io.ReadFull(in, x.data); err != nil {
				return errReleased
			}
			r.makeRoom()
		}
		r.submit(x)
	}
}

// makeRoom flushes before too much is kept, and waits when it is.
func (r *Relay) makeRoom() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.unsafe.size > r.config.Keep/2 && r.waiting[ownCookie] == nil {
		r.mu.Unlock()
		r.submit(&exchange{Request: client.Request{Command: client.Flush, Cookie: ownCookie}})
		r.mu.Lock()
	}
	for r.unsafe.size > r.config.Keep && !r.ended {
		r.settled.Wait()
	}
}

// submit sends a request, or leaves it to the next connection.
func (r *Relay) submit(x *exchange) {
	r.sending.Lock()
	defer r.sending.Unlock()
	r.mu.Lock()
	x.after = r.unsafe.answered
	r.waiting[x.Cookie] = x
	server, ready, isShared := r.server, r.ready, r.isShared
	r.mu.Unlock()
	if ready {
		_ = send(server, x, isShared) // a failure closes the connection, which the response reader detects
	}
}

// isChange reports whether the request modifies the volume.
func (x *exchange) isChange() bool { return x.Command != client.Read && x.Command != client.Flush }

func send(server net.Conn, x *exchange, isShared bool) error {
	q := x.Request
	if isShared && x.isChange() {
		q.Flags |= client.FlagFUA
	}
	const small = 16 << 10 // what is cheaper to copy than to send by itself
	message, rest := q.Append(make([]byte, 0, client.RequestSize+min(len(x.data), small))), x.data
	if len(rest) <= small {
		message, rest = append(message, rest...), nil
	}
	_, err := server.Write(message)
	if err == nil && len(rest) > 0 {
		_, err = server.Write(rest)
	}
	return err
}

// serve uses a connection until it ends.
func (r *Relay) serve(server net.Conn, state client.State) {
	defer server.Close()
	r.mu.Lock()
	r.server = server
	ended := r.ended
	r.mu.Unlock()
	in := bufio.NewReaderSize(server, 64<<10)
	if ended || r.resume(server, in, state) != nil {
		return
	}
	sent := make(chan struct{})
	r.sending.Lock()
	waiting := r.open(state.IsShared)
	go func() { // beside the answers: a server whose answers are not read may stop reading requests
		defer close(sent)
		defer r.sending.Unlock()
		for _, x := range waiting {
			if send(server, x, state.IsShared) != nil {
				return
			}
		}
	}()
	_ = r.answers(in) // whatever ended them, the next connection goes on
	r.mu.Lock()
	r.ready = false
	r.mu.Unlock()
	server.Close()
	<-sent
}

// open lets requests be sent, and returns those that wait already.
func (r *Relay) open(isShared bool) []*exchange {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.ready, r.isShared = true, isShared
	return slices.Collect(maps.Values(r.waiting))
}

// resume brings a new connection up to date with the journal.
func (r *Relay) resume(server net.Conn, in io.Reader, state client.State) error {
	if state.Verifier == "" || state.Verifier != r.unsafe.verifier {
		for _, x := range r.unsafe.changes { // one after the other, since they may overlap
			reply, err := roundTrip(server, in, x)
			if err != nil {
				return err
			}
			if reply.Error != 0 {
				r.unsafe.lost = true
			}
		}
		r.unsafe.verifier = state.Verifier // only now: an interrupted replay starts again
	}
	if !state.IsShared || len(r.unsafe.changes) == 0 {
		return nil
	}
	// The volume has become shared. Flush the journal, so that it is never replayed.
	flush := &exchange{Request: client.Request{Command: client.Flush, Cookie: ownCookie}, after: r.unsafe.answered}
	reply, err := roundTrip(server, in, flush)
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.unsafe.note(flush, &reply)
	r.settled.Broadcast()
	return nil
}

// roundTrip runs a request on a connection that has no other request in progress.
func roundTrip(server net.Conn, in io.Reader, x *exchange) (client.Reply, error) {
	if err := send(server, x, false); err != nil {
		return client.Reply{}, err
	}
	reply, err := readReply(in)
	if err == nil && reply.Cookie != x.Cookie {
		err = errStray
	}
	return reply, err
}

var errStray = errors.New("an answer without a request")

func readReply(in io.Reader) (client.Reply, error) {
	var header [client.ReplySize]byte
	if _, err := io.ReadFull(in, header[:]); err != nil {
		return client.Reply{}, err
	}
	return client.ParseReply(header[:])
}

// answers passes them on to the kernel until the connection ends.
func (r *Relay) answers(in io.Reader) error {
	var message []byte
	for {
		reply, err := readReply(in)
		if err != nil {
			return err
		}
		r.mu.Lock()
		x := r.waiting[reply.Cookie]
		r.mu.Unlock()
		if x == nil {
			return errStray
		}
		message = append(message[:0], make([]byte, client.ReplySize)...)
		if x.Command == client.Read && reply.Error == 0 {
			message = slices.Grow(message, int(x.Length))[:client.ReplySize+int(x.Length)]
			if _, err := io.ReadFull(in, message[client.ReplySize:]); err != nil {
				return err
			}
		}
		if r.settle(x, &reply); x.Cookie == ownCookie {
			continue
		}
		reply.Append(message[:0])
		if _, err := r.config.Kernel.Write(message); err != nil {
			return err
		}
	}
}

// settle takes note of an answer, before the kernel sees it and can use its cookie again.
func (r *Relay) settle(x *exchange, reply *client.Reply) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.waiting, x.Cookie)
	if !r.isShared || !x.isChange() {
		r.unsafe.note(x, reply)
	}
	r.settled.Broadcast()
}
