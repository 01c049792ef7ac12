// Package disk attaches volumes to this machine as block devices, over NBD or iSCSI. For NBD, the
// kernel's driver sends its requests over a socket to a Relay, which forwards them to the volume's
// current server. Without that driver, a loop device on a FUSE file sends the same requests.
//
// The package has no knowledge of the cluster. The caller supplies a function that connects to the
// server.
package disk

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"math/rand/v2"
	"net"
	"slices"
	"sync"

	"github.com/cairn-storage/cairn/drivers/nbd/client"
)

// ownCookie identifies the relay's own requests. It cannot clash with the kernel's cookies, which
// consist of a counter and a tag of at most 16 bits.
const ownCookie = math.MaxUint64

// Config configures a Relay.
type Config struct {
	// Kernel is the relay's end of the socket pair whose other end the kernel holds.
	Kernel net.Conn
	// Server is the initial connection. Open reconnects whenever a connection is lost. Open must
	// retry until it succeeds, because an error from it stops the relay.
	Server *client.Client
	Open   func(context.Context) (*client.Client, error)
	// WaitForMove is optional. It is called when requests are outstanding and the server has sent
	// nothing for a second. It returns true to make the relay reconnect, and false when its context
	// is done, which happens when the silence ends. It never runs concurrently with Open.
	WaitForMove func(context.Context) bool
	// TakeOver is called when an incoming host has its first change to send. It asks the cluster to
	// let this host write. The relay then reconnects, and calls it again if it still may not.
	TakeOver func(context.Context)
	// Grown is called with the new size when the volume has grown.
	Grown func(size int64) error
	// Keep limits the bytes of unflushed writes in the journal.
	Keep int64
}

// Relay forwards the kernel's requests to an NBD server. It resends unanswered requests after a
// reconnect, so users of the disk notice only a delay when the server disappears, restarts or loses
// power. If the server may have lost writes that it acknowledged since the last flush, the relay
// replays those first.
//
// On a volume that other hosts may write, a replay could overwrite their newer data. There the
// relay makes each change durable before it acknowledges the change, so it has nothing to replay.
type Relay struct {
	config Config
	id     uint64 // identifies the relay's connections to the server

	// wasIncoming is set if the last connection could not write. Only serveConnection uses it.
	wasIncoming bool

	sending sync.Mutex // serializes writes to the server

	mu       sync.Mutex
	progress *sync.Cond  // signaled after each reply and when the relay stops
	server   *connection // the current connection
	ready    bool        // whether the server connection accepts requests
	// isShared is set if other hosts may write to the volume. Changes are then sent with FUA and
	// not journaled. The value changes only on a reconnect.
	isShared bool
	stopped  bool
	waiting  map[uint64]*exchange // unanswered requests by cookie
	journal  journal
}

// exchange is an NBD request from the kernel or the relay, together with its write payload.
type exchange struct {
	client.Request
	data []byte
	// after is the number of changes that were acknowledged before this request was sent. A flush
	// covers exactly those changes.
	after uint64
}

// NewRelay returns a relay. Call Run to start it.
func NewRelay(config Config) *Relay {
	r := &Relay{config: config, id: rand.Uint64() | 1, waiting: make(map[uint64]*exchange)}
	r.progress = sync.NewCond(&r.mu)
	return r
}

// errReleased means that the kernel has disconnected the device.
var errReleased = errors.New("disconnected")

// Run relays requests until ctx is done, Open fails, or the kernel disconnects the device. It
// returns nil in the last case.
func (r *Relay) Run(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(ctx, r.closeConnections)()
	go func() { cancel(r.readKernelRequests()) }()
	err := r.reconnectLoop(ctx)
	switch cause := context.Cause(ctx); {
	case errors.Is(cause, errReleased):
		return nil
	case cause != nil:
		return cause
	}
	r.closeConnections()
	return err
}

// reconnectLoop serves one server connection after another, until the Config.Open or Config.Grown
// callback fails.
func (r *Relay) reconnectLoop(ctx context.Context) (err error) {
	for server := r.config.Server; ; {
		r.serveConnection(ctx, server.Conn(), server.State)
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

// closeConnections stops the relay and closes its kernel and server connections.
func (r *Relay) closeConnections() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.stopped = true
	r.progress.Broadcast()
	r.config.Kernel.Close()
	if r.server != nil {
		r.server.close()
	}
}

// Reconnect closes the server connection, so that the next handshake picks up changes such as a new
// size.
func (r *Relay) Reconnect() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.server != nil {
		r.server.close()
	} else { // Run has not started to serve the initial connection.
		r.config.Server.Conn().Close()
	}
}

// readKernelRequests submits the kernel's requests until the kernel disconnects the device.
func (r *Relay) readKernelRequests() error {
	in := bufio.NewReaderSize(r.config.Kernel, 64<<10)
	for {
		var header [client.RequestSize]byte
		if _, err := io.ReadFull(in, header[:]); err != nil {
			return errReleased // The kernel may close the socket without a disconnect request.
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
			r.waitForJournalSpace()
		}
		r.submitRequest(x)
	}
}

// waitForJournalSpace starts a flush when the journal is half full, and blocks while it exceeds its
// limit.
func (r *Relay) waitForJournalSpace() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.journal.size > r.config.Keep/2 && r.waiting[ownCookie] == nil {
		r.mu.Unlock()
		r.submitRequest(&exchange{Request: client.Request{Command: client.Flush, Cookie: ownCookie}})
		r.mu.Lock()
	}
	for r.journal.size > r.config.Keep && !r.stopped {
		r.progress.Wait()
	}
}

// submitRequest sends a request, or queues it for the next connection.
func (r *Relay) submitRequest(x *exchange) {
	r.sending.Lock()
	defer r.sending.Unlock()
	r.mu.Lock()
	x.after = r.journal.acknowledged
	r.waiting[x.Cookie] = x
	server, ready, isShared := r.server, r.ready, r.isShared
	r.mu.Unlock()
	if ready {
		_ = server.send(x, isShared) // A failure closes the connection, which forwardReplies detects.
	}
}

// modifiesVolume reports whether the request modifies the volume.
func (x *exchange) modifiesVolume() bool {
	return x.Command != client.Read && x.Command != client.Flush
}

func writeRequest(server io.Writer, x *exchange, isShared bool) error {
	q := x.Request
	if isShared && x.modifiesVolume() {
		q.Flags |= client.FlagFUA
	}
	const small = 16 << 10 // payloads up to this size are cheaper to copy than to send separately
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

// serveConnection replays the journal if necessary, and then relays requests until the connection
// fails.
func (r *Relay) serveConnection(ctx context.Context, conn net.Conn, state client.State) {
	server := newConnection(conn)
	defer server.close()
	ctx, cancel := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	watcher.Go(func() { server.watchSilence(ctx, r.config.WaitForMove) })
	if state.IsIncoming && r.config.TakeOver != nil {
		server.wantsWrite = make(chan struct{}, 1)
		watcher.Go(func() { server.takeOverAtFirstChange(ctx, r.config.TakeOver) })
	}
	defer watcher.Wait()
	defer cancel()
	r.mu.Lock()
	r.server = server
	ended := r.stopped
	r.mu.Unlock()
	if ended || r.resume(server, state) != nil || r.replayJournal(server, state) != nil {
		return
	}
	// The journal lacks what the host that was taken over has left unflushed.
	if r.wasIncoming && !state.IsIncoming && r.flushBeforeRequests(server) != nil {
		return
	}
	r.wasIncoming = state.IsIncoming
	sent := make(chan struct{})
	r.sending.Lock()
	waiting := r.enableSending(state.IsShared)
	// Resend concurrently with reading the replies. A server whose replies are not read may stop
	// reading requests.
	go func() {
		defer close(sent)
		defer r.sending.Unlock()
		for _, x := range waiting {
			if server.send(x, state.IsShared) != nil {
				return
			}
		}
	}()
	// Ignore the error: the relay reconnects after any failure.
	_ = r.forwardReplies(server)
	r.mu.Lock()
	r.ready = false
	r.mu.Unlock()
	server.close()
	<-sent
}

// enableSending marks the connection as ready and returns the unanswered requests.
func (r *Relay) enableSending(isShared bool) []*exchange {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.ready, r.isShared = true, isShared
	return slices.Collect(maps.Values(r.waiting))
}

var errUnexpectedReply = errors.New("reply matches no request")

func readReply(in io.Reader) (client.Reply, error) {
	var header [client.ReplySize]byte
	if _, err := io.ReadFull(in, header[:]); err != nil {
		return client.Reply{}, err
	}
	return client.ParseReply(header[:])
}

// forwardReplies passes the server's replies to the kernel until the connection fails.
func (r *Relay) forwardReplies(server *connection) error {
	var message []byte
	for {
		reply, err := readReply(server.in)
		if err != nil {
			return err
		}
		r.mu.Lock()
		x := r.waiting[reply.Cookie]
		r.mu.Unlock()
		if x == nil {
			return errUnexpectedReply
		}
		message = append(message[:0], make([]byte, client.ReplySize)...)
		if x.Command == client.Read && reply.Error == 0 {
			message = slices.Grow(message, int(x.Length))[:client.ReplySize+int(x.Length)]
			if _, err := io.ReadFull(server.in, message[client.ReplySize:]); err != nil {
				return err
			}
		}
		server.addOutstanding(-1)
		if r.completeRequest(x, &reply); x.Cookie == ownCookie {
			continue
		}
		reply.Append(message[:0])
		if _, err := r.config.Kernel.Write(message); err != nil {
			return err
		}
	}
}

// completeRequest removes an answered request from the waiting set and updates the journal. It must
// run before the kernel sees the reply, because the kernel may then reuse the request's cookie.
func (r *Relay) completeRequest(x *exchange, reply *client.Reply) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.waiting, x.Cookie)
	if !r.isShared || !x.modifiesVolume() {
		r.journal.recordReply(x, reply)
	}
	r.progress.Broadcast()
}
