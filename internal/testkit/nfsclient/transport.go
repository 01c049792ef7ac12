package nfsclient

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn/drivers/nfs/compound"
)

const (
	dialInterval  = 100 * time.Millisecond // attempts overlap, so a lost SYN does not cost a second
	dialTimeout   = 2 * time.Second
	watchInterval = 250 * time.Millisecond
	pingTimeout   = 750 * time.Millisecond

	maxIO        = 1 << 20        // bytes in one READ or WRITE
	maxMessage   = maxIO + 16<<10 // bytes in one RPC message
	lastFragment = 1 << 31

	procNull, procCompound = 0, 1
)

var errDisconnected = errors.New("connection lost")

// transport maintains one connection to the server.
type transport struct {
	config  Config
	current latest[connection]
}

// run replaces lost connections until ctx ends.
func (t *transport) run(ctx context.Context) {
	for conn := t.connect(ctx, nil); conn != nil; {
		t.current.set(conn)
		next := t.watch(ctx, conn)
		t.current.clear(conn, errDisconnected)
		conn.close()
		if next == nil {
			next = t.connect(ctx, nil)
		}
		conn = next
	}
}

// watch returns nil when conn closes or ctx ends, or a replacement if conn is silent. A dead node
// sends no RST. A slow server responds to the ping and keeps its connection, because a request
// that is still running should not be sent again.
func (t *transport) watch(ctx context.Context, conn *connection) *connection {
	ticker := time.NewTicker(watchInterval)
	defer ticker.Stop()
	for {
		received := conn.received.Load()
		select {
		case <-ctx.Done():
			return nil
		case <-conn.closed:
			return nil
		case <-ticker.C:
		}
		isAlive := func() bool { return conn.received.Load() != received }
		if isAlive() || !conn.isWaiting() || conn.ping(ctx, pingTimeout) == nil || isAlive() {
			continue
		}
		if next := t.connect(ctx, isAlive); next != nil {
			return next
		}
	}
}

// connect dials until a server responds. It returns nil if ctx ends or canStop reports true.
func (t *transport) connect(ctx context.Context, canStop func() bool) *connection {
	var attempts sync.WaitGroup
	defer attempts.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	ticker := time.NewTicker(dialInterval)
	defer ticker.Stop()
	connected := make(chan *connection)
	for ctx.Err() == nil && (canStop == nil || !canStop()) {
		attempts.Go(func() {
			conn, err := t.dial(ctx)
			if err != nil {
				t.current.clear(nil, err)
				return
			}
			select {
			case connected <- conn:
			case <-ctx.Done():
				conn.close()
			}
		})
		select {
		case conn := <-connected:
			return conn
		case <-ticker.C:
		case <-ctx.Done():
		}
	}
	return nil
}

func (t *transport) dial(ctx context.Context) (*connection, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	socket, err := t.config.Dial(ctx, t.config.Address)
	if err != nil {
		return nil, err
	}
	conn := &connection{
		socket:   socket,
		outgoing: make(chan net.Buffers),
		closed:   make(chan struct{}),
		pending:  map[uint32]chan []byte{},
	}
	go conn.sendRequests()
	go conn.receiveReplies()
	// The kernel also accepts connections for a server that is stopped or still starting.
	if err := conn.ping(ctx, dialTimeout); err != nil {
		conn.close()
		return nil, fmt.Errorf("ping: %w", err)
	}
	return conn, nil
}

// call sends a COMPOUND until it has a reply. isUnanswered reports that some transmission had no
// reply, so the server may have run it.
func (t *transport) call(ctx context.Context, ops []op) (reply *decoder, isUnanswered bool, err error) {
	const minorVersion = 1
	body := new(compound.Args).Opaque("").U32(minorVersion).U32(uint32(len(ops)))
	for _, o := range ops {
		body.Raw(o.args.Bytes())
	}
	for {
		conn, err := t.current.await(ctx)
		if err != nil {
			return nil, isUnanswered, err
		}
		reply, isSent, err := conn.call(ctx, procCompound, body.Bytes())
		isUnanswered = isUnanswered || isSent && err != nil
		if !errors.Is(err, errDisconnected) {
			return reply, isUnanswered, err
		}
		t.current.clear(conn, err)
	}
}

// connection multiplexes RPC calls (RFC 5531) over one socket.
type connection struct {
	socket    net.Conn
	outgoing  chan net.Buffers
	closed    chan struct{}
	closeOnce sync.Once
	received  atomic.Uint64 // number of replies

	mu      sync.Mutex
	xid     uint32
	pending map[uint32]chan []byte // includes cancelled calls, whose silence also counts
}

func (c *connection) close() {
	c.closeOnce.Do(func() {
		close(c.closed)
		// A reset discards unsent requests, which must not arrive after their retransmissions.
		if tcp, ok := c.socket.(*net.TCPConn); ok {
			_ = tcp.SetLinger(0)
		}
		_ = c.socket.Close()
	})
}

func (c *connection) isWaiting() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.pending) > 0
}

func (c *connection) ping(ctx context.Context, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	_, _, err := c.call(ctx, procNull, nil)
	return err
}

func (c *connection) call(ctx context.Context, procedure uint32, body []byte) (reply *decoder, isSent bool, err error) {
	replies := make(chan []byte, 1)
	c.mu.Lock()
	c.xid++
	xid := c.xid
	c.pending[xid] = replies
	c.mu.Unlock()

	select {
	case c.outgoing <- net.Buffers{encodeHeader(xid, procedure, len(body)), body}:
	case <-c.closed:
		return nil, false, errDisconnected
	case <-ctx.Done():
		c.removePending(xid)
		return nil, false, context.Cause(ctx)
	}
	select {
	case message := <-replies:
		reply, err = decodeHeader(message)
		return reply, true, err
	case <-c.closed:
		return nil, true, errDisconnected
	case <-ctx.Done():
		return nil, true, context.Cause(ctx)
	}
}

func (c *connection) removePending(xid uint32) chan []byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	replies := c.pending[xid]
	delete(c.pending, xid)
	return replies
}

// sendRequests writes for the callers, so that a full socket cannot block them past their deadline.
func (c *connection) sendRequests() {
	defer c.close()
	for {
		select {
		case message := <-c.outgoing:
			if _, err := message.WriteTo(c.socket); err != nil {
				return
			}
		case <-c.closed:
			return
		}
	}
}

func (c *connection) receiveReplies() {
	defer c.close()
	reader := bufio.NewReader(c.socket)
	for {
		message, err := readMessage(reader)
		if err != nil || len(message) < 4 {
			return
		}
		c.received.Add(1)
		if replies := c.removePending(binary.BigEndian.Uint32(message)); replies != nil {
			replies <- message
		}
	}
}

func readMessage(r io.Reader) (message []byte, err error) {
	for {
		var head [4]byte
		if _, err := io.ReadFull(r, head[:]); err != nil {
			return nil, err
		}
		mark := binary.BigEndian.Uint32(head[:])
		start, size := len(message), int(mark&^lastFragment)
		if size > maxMessage-start {
			return nil, fmt.Errorf("reply: larger than %d bytes", maxMessage)
		}
		message = slices.Grow(message, size)[:start+size]
		if _, err := io.ReadFull(r, message[start:]); err != nil || mark&lastFragment != 0 {
			return message, err
		}
	}
}

func encodeHeader(xid, procedure uint32, bodySize int) []byte {
	const call, rpcVersion, program, version, authSys = 0, 2, 100003, 4, 1
	superuser := new(compound.Args).U32(0).Opaque("").U32(0).U32(0).U32(0)
	h := new(compound.Args).U32(xid).U32(call).U32(rpcVersion).U32(program).U32(version).U32(procedure)
	h.U32(authSys).Opaque(string(superuser.Bytes())).U32(0).U32(0) // credentials, empty verifier
	return new(compound.Args).U32(lastFragment | uint32(len(h.Bytes())+bodySize)).Raw(h.Bytes()).Bytes()
}

func decodeHeader(message []byte) (*decoder, error) {
	d := &decoder{data: message}
	d.fixed(8) // XID and message type
	if d.u32() != 0 {
		return nil, fmt.Errorf("RPC: denied with reply %.32x", message)
	}
	d.u32() // verifier
	d.opaque()
	if code := d.u32(); code != 0 {
		return nil, fmt.Errorf("RPC: rejected with status %d", code)
	}
	return d, d.err
}
