// Package reach observes which nodes can exchange messages, and derives from these observations
// which node or link is faulty. It commits nothing, and no safety property depends on it.
package reach

import (
	"context"
	"io"
	"math"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
)

// A message is one byte of flags, and then the padding if flagPadded is set. Responses have none,
// because the peer's own probes cover that direction.
const (
	flagPadded  = 1 << iota
	flagFailing // the sender's own probes to the receiver keep failing

	padding = 10 << 10 // more than a jumbo frame
	// padEvery is the number of probes per padded one. The first on each connection is padded, so
	// small probes cannot hide that large ones fail.
	padEvery = 3
	// probesPerConn limits the use of a connection, because a firewall may reject only new ones.
	probesPerConn = 30
)

// Never is the age of something that has not happened.
const Never = time.Duration(math.MaxInt64)

// Link is what one node has observed of its connection to a peer.
type Link struct {
	Peer       cairn.NodeID
	IsBroken   bool          // probes keep failing in at least one direction
	IsAlive    bool          // a probe has recently passed in at least one direction
	SuccessAge time.Duration // time since the last successful probe was sent, or Never
}

// Prober probes peers and responds to their probes. Each message carries its sender's verdict, so
// both ends learn of a fault that affects one direction.
type Prober struct {
	Dial     func(context.Context, cairn.NodeID) (net.Conn, error)
	Clock    func() time.Duration
	Interval time.Duration // pause between two probes of a peer
	// Timeout limits a dial and an exchange. A link is broken after two failures in a row that
	// span twice this time.
	Timeout time.Duration

	mu    sync.Mutex
	peers map[cairn.NodeID]*peer
}

type peer struct {
	hasSucceeded bool
	succeededAt  time.Duration // send time of the last successful probe
	failures     int           // consecutive failed probes
	failingSince time.Duration // send time of the first of these
	isFailing    bool
	wasHeard     bool
	heardAt      time.Duration // arrival of the peer's last message
	heardFlags   byte
}

// Run probes the nodes that targets returns, until ctx is done.
func (p *Prober) Run(ctx context.Context, targets func() []cairn.NodeID) {
	var running sync.WaitGroup
	defer running.Wait()
	cancels := make(map[cairn.NodeID]context.CancelFunc)
	for {
		wanted := targets()
		for _, id := range wanted {
			if cancels[id] == nil {
				probing, cancel := context.WithCancel(ctx)
				cancels[id] = cancel
				running.Go(func() { p.probePeer(probing, id) })
			}
		}
		for id, cancel := range cancels {
			if !slices.Contains(wanted, id) {
				cancel()
				delete(cancels, id)
			}
		}
		if !pause(ctx, p.Interval) {
			return
		}
	}
}

func pause(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}

func (p *Prober) probePeer(ctx context.Context, id cairn.NodeID) {
	for {
		if sent, err := p.probeOnNewConn(ctx, id); err != nil {
			p.update(id, func(s *peer) {
				if s.failures++; s.failures == 1 {
					s.failingSince = sent
				}
				// One failure proves nothing, because this process may have been paused.
				s.isFailing = s.failures > 1 && p.Clock()-s.failingSince >= 2*p.Timeout
			})
		}
		if !pause(ctx, p.Interval) {
			break
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.peers, id)
}

// probeOnNewConn sends probes on one connection. With an error, it returns when the failed attempt
// started.
func (p *Prober) probeOnNewConn(ctx context.Context, id cairn.NodeID) (sent time.Duration, err error) {
	sent = p.Clock()
	dialing, cancel := context.WithTimeout(ctx, p.Timeout)
	conn, err := p.Dial(dialing, id)
	cancel()
	if err != nil {
		return sent, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	for i := 0; i < probesPerConn && (i == 0 || pause(ctx, p.Interval)); i++ {
		sent = p.Clock()
		if err := conn.SetDeadline(time.Now().Add(p.Timeout)); err != nil {
			return sent, err
		}
		if err := p.send(conn, id, i%padEvery == 0); err != nil {
			return sent, err
		}
		if err := p.receive(conn, id); err != nil {
			return sent, err
		}
		p.update(id, func(s *peer) { s.hasSucceeded, s.succeededAt, s.failures, s.isFailing = true, sent, 0, false })
	}
	return sent, nil
}

// Serve responds to a peer's probes until they stop or ctx is done. It closes conn.
func (p *Prober) Serve(ctx context.Context, conn net.Conn, from cairn.NodeID) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	for conn.SetDeadline(time.Now().Add(p.Interval+2*p.Timeout)) == nil {
		if p.receive(conn, from) != nil || p.send(conn, from, false) != nil {
			return // The peer dials again, and judges the failure.
		}
	}
}

func (p *Prober) send(conn net.Conn, to cairn.NodeID, isPadded bool) error {
	message := []byte{0}
	if isPadded {
		message = make([]byte, 1+padding)
		message[0] = flagPadded
	}
	p.update(to, func(s *peer) {
		if s.isFailing {
			message[0] |= flagFailing
		}
	})
	_, err := conn.Write(message)
	return err
}

func (p *Prober) receive(conn net.Conn, from cairn.NodeID) error {
	var flags [1]byte
	if _, err := io.ReadFull(conn, flags[:]); err != nil {
		return err
	}
	if flags[0]&flagPadded != 0 {
		if _, err := io.CopyN(io.Discard, conn, padding); err != nil {
			return err
		}
	}
	p.update(from, func(s *peer) { s.wasHeard, s.heardAt, s.heardFlags = true, p.Clock(), flags[0] })
	return nil
}

func (p *Prober) update(id cairn.NodeID, change func(*peer)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.peers == nil {
		p.peers = make(map[cairn.NodeID]*peer)
	}
	if p.peers[id] == nil {
		p.peers[id] = &peer{}
	}
	change(p.peers[id])
}

// Links returns the current observations, in no particular order.
func (p *Prober) Links() (links []Link) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := p.Clock()
	for id, s := range p.peers {
		link := Link{Peer: id, IsAlive: s.wasHeard && now-s.heardAt < p.Timeout, SuccessAge: Never}
		link.IsBroken = s.isFailing || link.IsAlive && s.heardFlags&flagFailing != 0
		if s.hasSucceeded {
			link.SuccessAge = now - s.succeededAt
		}
		if link.IsAlive || link.IsBroken {
			links = append(links, link)
		}
	}
	return links
}
