package virtual

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"
)

// A connection breaks after it has been blocked for stallTimeout. A dial to an unreachable host
// fails after dialTimeout.
const (
	stallTimeout = 5 * scale * time.Second
	dialTimeout  = scale * 2 * time.Second
)

// network is an in-memory network of named hosts. Streams behave like TCP: blocked data arrives
// later, or the connection breaks. Gossip packets can be lost, duplicated and reordered.
type network struct {
	mu         sync.Mutex
	random     *rand.Rand
	listeners  map[string]*listener     // listeners by host:port
	conns      []*conn                  // A map would order them by their addresses, which no seed repeats.
	blocked    map[[2]string]bool       // blocked links, keyed by source and destination
	paused     map[string]bool          // hosts that are paused
	firewalled map[string]bool          // host:port addresses that drop what arrives
	smallMTU   map[string]bool          // hosts whose link drops messages above maxSmallFrame
	maxDelay   time.Duration            // maximum random delay of a message
	extraDelay map[string]time.Duration // additional delay by destination host
	loss       int                      // percentage of gossip packets lost
	transports map[string]*gossipTransport
	sent       map[string]traffic // stream traffic by sending host
	// The cable is the second network. blocked and smallMTU do not affect it.
	isCableCut, isCableMTUSmall bool
	cableBytes                  int
}

type traffic struct{ messages, bytes int }

// takeTrafficCounters returns the traffic counters and resets them.
func (n *network) takeTrafficCounters() map[string]traffic {
	n.mu.Lock()
	defer n.mu.Unlock()
	defer clear(n.sent)
	return maps.Clone(n.sent)
}

func newNetwork(random *rand.Rand) *network {
	return &network{
		random: random, sent: make(map[string]traffic), listeners: make(map[string]*listener), blocked: make(map[[2]string]bool),
		firewalled: make(map[string]bool), smallMTU: make(map[string]bool),
		paused: make(map[string]bool), extraDelay: make(map[string]time.Duration), transports: make(map[string]*gossipTransport), maxDelay: 2 * time.Millisecond,
	}
}

// isLinkUp reports whether traffic from one host currently reaches another. The caller must hold
// n.mu.
func (n *network) isLinkUp(from, to string) bool {
	return !n.blocked[[2]string{from, to}] && !n.paused[from] && !n.paused[to]
}

// isUp is isLinkUp for either network. The caller must hold n.mu.
func (n *network) isUp(from, to string, isOnCable bool) bool {
	if isOnCable {
		return !n.isCableCut && !n.paused[from] && !n.paused[to]
	}
	return n.isLinkUp(from, to)
}

// maxSmallFrame is the largest message that passes a link with a small MTU. The sender expects
// jumbo frames, so it does not split a larger one.
const maxSmallFrame = 1500

// isTooLarge reports whether a link drops a message for its size. The caller must hold n.mu.
func (n *network) isTooLarge(from, to string, size int) bool {
	return size > maxSmallFrame && from != to && (n.smallMTU[from] || n.smallMTU[to])
}

func (n *network) randomDelay() time.Duration {
	return time.Duration(n.random.Int64N(int64(n.maxDelay))) + 100*time.Microsecond
}

// changeConnectivity calls f under the lock to change connectivity, and then retries the delivery
// of blocked data.
func (n *network) changeConnectivity(f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f()
	for _, c := range n.conns {
		c.in.retryDelivery()
	}
}

// killConnections breaks all connections of a host. If silently is set, peers get no reset, as
// after a power failure.
func (n *network) killConnections(host string, silently bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, c := range n.conns {
		switch {
		case c.local == host:
			c.in.closeWithError(syscall.ECONNRESET)
		case c.remote == host && !silently:
			c.in.closeWithError(syscall.ECONNRESET)
		case c.remote == host:
			c.in.markPeerDead()
		}
	}
	n.conns = slices.DeleteFunc(n.conns, func(c *conn) bool { return c.local == host })
}

// listener implements net.Listener on the in-memory network.
type listener struct {
	network *network
	host    string
	address string
	accept  chan net.Conn
	closed  chan struct{}
	once    sync.Once
}

func (n *network) listen(host, address string) *listener {
	p := &listener{network: n, host: host, address: address, accept: make(chan net.Conn, 64), closed: make(chan struct{})}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.listeners[address] = p
	return p
}

func (p *listener) Accept() (net.Conn, error) {
	select {
	case c := <-p.accept:
		return c, nil
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

func (p *listener) Close() error {
	p.once.Do(func() {
		close(p.closed)
		p.network.mu.Lock()
		defer p.network.mu.Unlock()
		if p.network.listeners[p.address] == p {
			delete(p.network.listeners, p.address)
		}
	})
	return nil
}

func (p *listener) Addr() net.Addr { return virtualAddr(p.address) }

type virtualAddr string

func (virtualAddr) Network() string  { return "virtual" }
func (w virtualAddr) String() string { return string(w) }

// dial connects a host to an address.
func (n *network) dial(ctx context.Context, from, address string) (net.Conn, error) {
	for waited := time.Duration(0); ; waited += dialTimeout / 4 {
		n.mu.Lock()
		p, delay := n.listeners[address], n.randomDelay()
		if p != nil {
			delay += (n.extraDelay[from] + n.extraDelay[p.host]) / 2
		}
		reached := p != nil && n.isUp(from, p.host, isOnCable(address)) && n.isUp(p.host, from, isOnCable(address)) && (!n.firewalled[address] || from == p.host)
		n.mu.Unlock()
		wait := dialTimeout / 4
		if reached || p == nil {
			wait = 2 * delay
		}
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		switch {
		case reached:
			return n.createConnPair(from, p)
		case p == nil && !n.isPaused(from):
			return nil, fmt.Errorf("dial %s: %w", address, syscall.ECONNREFUSED)
		case waited > dialTimeout:
			return nil, fmt.Errorf("dial %s: %w", address, os.ErrDeadlineExceeded)
		}
	}
}

func (n *network) isPaused(host string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.paused[host]
}

func (n *network) createConnPair(from string, to *listener) (net.Conn, error) {
	a := &conn{network: n, local: from, remote: to.host, in: newFlow(n, to.host, from)}
	b := &conn{network: n, local: to.host, remote: from, in: newFlow(n, from, to.host)}
	a.peer, b.peer = b, a
	if from != to.host {
		b.in.port = to.address
	}
	a.in.other, b.in.other = b.in, a.in
	a.in.isOnCable, b.in.isOnCable = isOnCable(to.address), isOnCable(to.address)
	n.mu.Lock()
	n.conns = append(n.conns, a, b)
	n.mu.Unlock()
	select {
	case to.accept <- b:
		return a, nil
	case <-to.closed:
	default:
	}
	_ = a.Close()
	return nil, fmt.Errorf("dial %s: %w", to.address, syscall.ECONNREFUSED)
}

// conn is one end of a connection.
type conn struct {
	network       *network
	local, remote string
	in            *flow // incoming direction of the connection
	peer          *conn
}

func (c *conn) Read(b []byte) (int, error) { return c.in.read(b) }

func (c *conn) Write(b []byte) (int, error) {
	if err := c.in.closeError(); err != nil {
		return 0, err
	}
	c.peer.in.send(append([]byte(nil), b...), false)
	return len(b), nil
}

func (c *conn) Close() error {
	c.network.mu.Lock()
	c.network.conns = slices.DeleteFunc(c.network.conns, func(other *conn) bool { return other == c })
	c.network.mu.Unlock()
	if c.in.closeWithError(net.ErrClosed) {
		c.peer.in.send(nil, true)
	}
	return nil
}

func (c *conn) LocalAddr() net.Addr  { return virtualAddr(c.local) }
func (c *conn) RemoteAddr() net.Addr { return virtualAddr(c.remote) }

func (c *conn) SetDeadline(t time.Time) error     { return c.SetReadDeadline(t) }
func (c *conn) SetWriteDeadline(time.Time) error  { return nil } // Writes never block.
func (c *conn) SetReadDeadline(t time.Time) error { c.in.setReadDeadline(t); return nil }

// flow is one direction of a connection.
type flow struct {
	network   *network
	from, to  string
	port      string // the listener's address, if the flow arrives there from another host
	other     *flow  // flow in the opposite direction of the same connection
	isOnCable bool

	mu           sync.Mutex
	changed      sync.Cond
	pending      []segment // segments in flight, in order
	ready        []byte
	ended        bool // the sender has closed and all data has arrived
	err          error
	peerDead     bool // the sender died without resetting the connection
	readDeadline time.Time
	timer        *time.Timer
	stallTimer   *time.Timer // breaks the connection if it stays blocked
}

type segment struct {
	at   time.Time
	data []byte
	last bool
	// isTooLarge is set if the link dropped it. It blocks the stream until the link is repaired.
	isTooLarge bool
}

func newFlow(n *network, from, to string) *flow {
	f := &flow{network: n, from: from, to: to}
	f.changed.L = &f.mu
	return f
}

// isOpen reports whether data can pass. The caller must hold f.network.mu.
func (f *flow) isOpen() bool {
	return f.network.isUp(f.from, f.to, f.isOnCable) && !f.network.firewalled[f.port]
}

// isTooLarge reports whether the flow's link drops a message. The caller must hold f.network.mu.
func (f *flow) isTooLarge(size int) bool {
	if f.isOnCable {
		return size > maxSmallFrame && f.network.isCableMTUSmall
	}
	return f.network.isTooLarge(f.from, f.to, size)
}

func (f *flow) send(data []byte, last bool) {
	f.network.mu.Lock()
	sent := f.network.sent[f.from]
	f.network.sent[f.from] = traffic{sent.messages + 1, sent.bytes + len(data)}
	delay, open := f.network.randomDelay()+f.network.extraDelay[f.to], f.isOpen()
	isTooLarge := f.isTooLarge(len(data))
	if f.isOnCable {
		f.network.cableBytes += len(data)
	}
	f.network.mu.Unlock()
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.err != nil {
		return
	}
	at := time.Now().Add(delay)
	if n := len(f.pending); n > 0 && f.pending[n-1].at.After(at) {
		at = f.pending[n-1].at // A stream never reorders data.
	}
	f.pending = append(f.pending, segment{at, data, last, isTooLarge})
	if open && !f.peerDead {
		time.AfterFunc(time.Until(at), f.deliverDueSegments)
	} else {
		f.startStallTimer()
	}
}

// startStallTimer breaks the connection after stallTimeout unless delivery resumes. The caller must
// hold f.mu.
func (f *flow) startStallTimer() {
	if f.stallTimer == nil {
		f.stallTimer = time.AfterFunc(stallTimeout, func() {
			f.closeWithError(syscall.ETIMEDOUT)
			f.other.closeWithError(syscall.ETIMEDOUT)
		})
	}
}

// deliverDueSegments delivers the pending segments whose arrival time has passed.
func (f *flow) deliverDueSegments() {
	f.network.mu.Lock()
	open, dropsLarge := f.isOpen(), f.isTooLarge(maxSmallFrame+1)
	f.network.mu.Unlock()
	f.mu.Lock()
	defer f.mu.Unlock()
	isBlocked := func() bool { return dropsLarge && len(f.pending) > 0 && f.pending[0].isTooLarge }
	if !open || f.peerDead || isBlocked() {
		f.startStallTimer()
		return
	}
	if f.stallTimer != nil {
		f.stallTimer.Stop()
		f.stallTimer = nil
	}
	now := time.Now()
	for len(f.pending) > 0 && !f.pending[0].at.After(now) {
		if isBlocked() {
			f.startStallTimer()
			break
		}
		if len(f.ready) == 0 {
			f.ready = f.pending[0].data // The flow owns this copy.
		} else {
			f.ready = append(f.ready, f.pending[0].data...)
		}
		f.ended = f.ended || f.pending[0].last
		f.pending = f.pending[1:]
	}
	f.changed.Broadcast()
}

// retryDelivery schedules the delivery of pending segments after a change in connectivity.
func (f *flow) retryDelivery() {
	f.mu.Lock()
	waits := len(f.pending) > 0
	f.mu.Unlock()
	if waits {
		time.AfterFunc(time.Millisecond, f.deliverDueSegments)
	}
}

func (f *flow) markPeerDead() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.peerDead = true
	if len(f.pending) > 0 {
		f.startStallTimer()
	}
	time.AfterFunc(3*stallTimeout, func() { f.closeWithError(syscall.ETIMEDOUT) })
}

func (f *flow) closeWithError(err error) (first bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.err != nil {
		return false
	}
	f.err = err
	for _, t := range []*time.Timer{f.stallTimer, f.timer} {
		if t != nil {
			t.Stop()
		}
	}
	f.changed.Broadcast()
	return true
}

func (f *flow) closeError() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.err
}

func (f *flow) setReadDeadline(t time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.readDeadline = t
	if f.timer != nil {
		f.timer.Stop()
		f.timer = nil
	}
	if !t.IsZero() && f.err == nil {
		f.timer = time.AfterFunc(time.Until(t), func() {
			f.mu.Lock()
			defer f.mu.Unlock()
			f.changed.Broadcast()
		})
	}
	f.changed.Broadcast()
}

func (f *flow) read(b []byte) (int, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for {
		switch {
		case f.err != nil:
			return 0, f.err
		case len(f.ready) > 0:
			n := copy(b, f.ready)
			f.ready = f.ready[n:]
			return n, nil
		case f.ended:
			return 0, io.EOF
		case !f.readDeadline.IsZero() && !time.Now().Before(f.readDeadline):
			return 0, os.ErrDeadlineExceeded
		}
		f.changed.Wait()
	}
}

// gossipTransport implements memberlist.Transport for one host.
type gossipTransport struct {
	network  *network
	host     string
	ip       net.IP
	port     int
	in       chan *memberlist.Packet
	streams  chan net.Conn
	listener *listener
	serving  sync.WaitGroup
}

var _ memberlist.Transport = (*gossipTransport)(nil)

func (n *network) newGossipTransport(host, ip string, number int) *gossipTransport {
	address := fmt.Sprintf("%s:%d", ip, number)
	p := &gossipTransport{
		network: n, host: host, ip: net.ParseIP(ip), port: number,
		in: make(chan *memberlist.Packet, 256), streams: make(chan net.Conn, 16), listener: n.listen(host, address),
	}
	n.mu.Lock()
	n.transports[address] = p
	n.mu.Unlock()
	p.serving.Go(func() {
		for {
			c, err := p.listener.Accept()
			if err != nil {
				return
			}
			select {
			case p.streams <- c:
			default:
				_ = c.Close()
			}
		}
	})
	return p
}

func (p *gossipTransport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return p.ip, p.port, nil
}

func (p *gossipTransport) WriteTo(b []byte, address string) (time.Time, error) {
	n, now := p.network, time.Now()
	n.mu.Lock()
	defer n.mu.Unlock()
	to := n.transports[address]
	if to == nil || n.random.IntN(100) < n.loss || !n.isLinkUp(p.host, to.host) || n.isTooLarge(p.host, to.host, len(b)) {
		return now, nil
	}
	packet := &memberlist.Packet{Buf: append([]byte(nil), b...), From: &net.UDPAddr{IP: p.ip, Port: p.port}}
	for range 1 + n.random.IntN(50)/49 {
		time.AfterFunc(n.randomDelay(), func() {
			duplicate := *packet
			duplicate.Buf, duplicate.Timestamp = append([]byte(nil), packet.Buf...), time.Now()
			select {
			case to.in <- &duplicate:
			default:
			}
		})
	}
	return now, nil
}

func (p *gossipTransport) PacketCh() <-chan *memberlist.Packet { return p.in }
func (p *gossipTransport) StreamCh() <-chan net.Conn           { return p.streams }

func (p *gossipTransport) DialTimeout(address string, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return p.network.dial(ctx, p.host, address)
}

func (p *gossipTransport) Shutdown() error {
	n := p.network
	n.mu.Lock()
	if address := fmt.Sprintf("%s:%d", p.ip, p.port); n.transports[address] == p {
		delete(n.transports, address)
	}
	n.mu.Unlock()
	err := p.listener.Close()
	p.serving.Wait()
	for {
		select {
		case c := <-p.streams:
			err = errors.Join(err, c.Close())
		default:
			return err
		}
	}
}
