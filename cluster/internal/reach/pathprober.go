package reach

import (
	"context"
	"io"
	"net"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
)

// pathProbesPerConn is probesPerConn for the more frequent probes of a path.
const pathProbesPerConn = 150

// PathProber probes both paths to the peers that have two. A response is as large as its probe,
// because each node chooses the path of its own connections, for both directions.
type PathProber struct {
	Dial  func(context.Context, cairn.NodeID, Path) (net.Conn, error)
	Clock func() time.Duration
	// Interval returns the pause between two probes of a path.
	Interval func() time.Duration
	Timeout  time.Duration // limits a dial and an exchange
	Timing   PathTiming
	// Changed is called when a verdict has changed. It must not block.
	Changed func()

	mu    sync.Mutex
	peers map[cairn.NodeID]*pathHistory
}

// Probe probes a peer until ctx is done. Calls for one peer must not overlap.
func (p *PathProber) Probe(ctx context.Context, id cairn.NodeID) {
	history := new(pathHistory)
	p.mu.Lock()
	if p.peers == nil {
		p.peers = make(map[cairn.NodeID]*pathHistory)
	}
	p.peers[id] = history
	p.mu.Unlock()
	var running sync.WaitGroup
	for _, path := range []Path{First, Second} {
		running.Go(func() {
			for ok := true; ok; ok = pause(ctx, p.Interval()) {
				p.probeOnNewConn(ctx, id, path, history)
			}
		})
	}
	running.Wait()
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.peers, id)
}

// probeOnNewConn ignores errors, because only successes count.
func (p *PathProber) probeOnNewConn(ctx context.Context, id cairn.NodeID, path Path, history *pathHistory) {
	dialing, cancel := context.WithTimeout(ctx, p.Timeout)
	conn, err := p.Dial(dialing, id, path)
	cancel()
	if err != nil {
		return
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	buffer := make([]byte, 1+padding)
	for i := 0; i < pathProbesPerConn && (i == 0 || pause(ctx, p.Interval())); i++ {
		message := buffer[:1]
		if message[0] = 0; i%padEvery == 0 {
			message, buffer[0] = buffer, flagPadded
		}
		if conn.SetDeadline(time.Now().Add(p.Timeout)) != nil {
			return
		}
		if _, err := conn.Write(message); err != nil {
			return
		}
		if _, err := io.ReadFull(conn, message); err != nil {
			return
		}
		p.recordSuccess(history, path)
	}
}

func (p *PathProber) recordSuccess(history *pathHistory, path Path) {
	p.mu.Lock()
	defer p.mu.Unlock()
	before := history.states
	if history.recordSuccess(path, p.Clock(), p.Timing); history.states != before {
		p.Changed()
	}
}

// Serve returns a peer's probes until they stop or ctx is done. It closes conn.
func (p *PathProber) Serve(ctx context.Context, conn net.Conn) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
	for buffer := make([]byte, 1+padding); conn.SetDeadline(time.Now().Add(p.Interval()+2*p.Timeout)) == nil; {
		message := buffer[:1]
		_, err := io.ReadFull(conn, message)
		if err == nil && message[0]&flagPadded != 0 {
			message = buffer
			_, err = io.ReadFull(conn, buffer[1:])
		}
		if err == nil {
			_, err = conn.Write(message)
		}
		if err != nil {
			return // The peer dials again, and judges the failure.
		}
	}
}

// Paths returns the verdicts on the paths to a peer. They are zero if it responds on neither.
func (p *PathProber) Paths(id cairn.NodeID) Paths {
	p.mu.Lock()
	defer p.mu.Unlock()
	if history := p.peers[id]; history != nil && history.isCurrent(p.Clock(), p.Timing) {
		return history.states
	}
	return Paths{}
}
