package consensus

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairn-storage/cairn/fsm"
)

// virtualCluster runs engines in virtual time, with real stores on disk and an in-memory network
// without latency.
type virtualCluster struct {
	t         *testing.T
	dir       string
	timing    Timing
	began     time.Time
	bootstrap raft.Configuration

	mu          sync.Mutex
	ports       map[string]*virtualPort
	partitioned map[string]bool // nodes that are partitioned from all others
}

// virtualPort is the in-memory stream layer of one Raft instance.
type virtualPort struct {
	cluster *virtualCluster
	address string
	accept  chan net.Conn
	closed  chan struct{}
	once    sync.Once
	conns   []net.Conn // guarded by the virtualCluster's mutex
}

func newVirtualCluster(t *testing.T, voters int, timing Timing) *virtualCluster {
	w := &virtualCluster{t: t, dir: t.TempDir(), timing: timing, began: time.Now(), ports: make(map[string]*virtualPort), partitioned: make(map[string]bool)}
	for i := range voters {
		id := fmt.Sprintf("n%d", i+1)
		w.bootstrap.Servers = append(w.bootstrap.Servers, raft.Server{ID: raft.ServerID(id), Address: raft.ServerAddress(id)})
	}
	return w
}

// startNode starts or restarts a node from its directory.
func (w *virtualCluster) startNode(id string) *Engine {
	w.t.Helper()
	e, err := Open(Config{
		Dir: filepath.Join(w.dir, id), ID: raft.ServerID(id), Machine: fsm.New(), Timing: w.timing,
		Clock: func() time.Duration { return time.Since(w.began) }, Logger: slog.New(slog.DiscardHandler),
		Streams: func() raft.StreamLayer { return w.listen(id) },
	}, &w.bootstrap)
	if err != nil {
		w.t.Fatal(err)
	}
	go func() {
		for {
			select {
			case leads := <-e.Terms():
				for leads && !errors.Is(e.BeginTerm(e.ctx), ErrNotLeader) && !e.Leading() && e.ctx.Err() == nil {
				}
			case <-e.ctx.Done():
				return
			}
		}
	}()
	return e
}

// startAll starts all nodes. The caller must stop them.
func (w *virtualCluster) startAll() (engines []*Engine) {
	for _, server := range w.bootstrap.Servers {
		engines = append(engines, w.startNode(string(server.ID)))
	}
	return engines
}

func (w *virtualCluster) stopEngines(engines ...*Engine) {
	w.t.Helper()
	for _, e := range engines {
		if err := e.Close(); err != nil {
			w.t.Error(err)
		}
	}
}

// waitForLeader returns the engine that becomes leader within the given time, or nil.
func (w *virtualCluster) waitForLeader(within time.Duration, engines ...*Engine) *Engine {
	for deadline := time.Now().Add(within); time.Now().Before(deadline); <-time.After(time.Millisecond) {
		for _, e := range engines {
			if e.Leading() {
				return e
			}
		}
	}
	return nil
}

func (w *virtualCluster) listen(address string) *virtualPort {
	p := &virtualPort{cluster: w, address: address, accept: make(chan net.Conn), closed: make(chan struct{})}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.ports[address] = p
	return p
}

// setPartitioned disconnects a node from all others, or reconnects it.
func (w *virtualCluster) setPartitioned(id string, partitioned bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.partitioned[id] = partitioned
	if partitioned {
		for _, p := range w.ports {
			for _, c := range p.conns {
				if p.address == id || c.(*peerConn).peer == id {
					_ = c.Close() // Closing a pipe never fails.
				}
			}
		}
	}
}

// peerConn is one end of a connection, labeled with the address of the other end.
type peerConn struct {
	net.Conn
	peer string
}

// Accept implements net.Listener.
func (p *virtualPort) Accept() (net.Conn, error) {
	select {
	case c := <-p.accept:
		return c, nil
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (p *virtualPort) Close() error {
	p.once.Do(func() { close(p.closed) })
	p.cluster.mu.Lock()
	defer p.cluster.mu.Unlock()
	for _, c := range p.conns {
		_ = c.Close() // Closing a pipe never fails.
	}
	return nil
}

// Addr implements net.Listener.
func (p *virtualPort) Addr() net.Addr { return p }

// Network implements net.Addr.
func (p *virtualPort) Network() string { return "virtual" }

// String implements net.Addr.
func (p *virtualPort) String() string { return p.address }

// Dial implements raft.StreamLayer.
func (p *virtualPort) Dial(address raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	p.cluster.mu.Lock()
	to, partitioned := p.cluster.ports[string(address)], p.cluster.partitioned[p.address] || p.cluster.partitioned[string(address)]
	if to == nil || partitioned {
		p.cluster.mu.Unlock()
		return nil, syscall.ECONNREFUSED
	}
	near, far := net.Pipe()
	p.conns, to.conns = append(p.conns, &peerConn{near, to.address}), append(to.conns, &peerConn{far, p.address})
	p.cluster.mu.Unlock()
	select {
	case to.accept <- far:
		return near, nil
	case <-to.closed:
		return nil, syscall.ECONNREFUSED
	case <-time.After(timeout):
		return nil, syscall.ETIMEDOUT
	}
}

func (w *virtualCluster) createShareType(e *Engine, name string) error {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	result, err := e.Apply(ctx, encodeCreateShareType(w.t, name))
	if err != nil {
		return err
	}
	return result.Err
}
