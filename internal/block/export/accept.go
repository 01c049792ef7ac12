package export

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

const (
	// maxClients and maxClientsPerAddress limit the authenticated connections.
	maxClients           = 4096
	maxClientsPerAddress = 2048
	// maxHandshakes limits the unauthenticated connections. At the limit, a new connection evicts
	// an old one.
	maxHandshakes = 512
	// acceptBackoff is the delay after Accept fails for lack of file descriptors or memory.
	acceptBackoff = 100 * time.Millisecond
	// DrainTimeout is how long in-flight requests may take when the server stops.
	DrainTimeout = 10 * time.Second
	// EpochCheckInterval is how often the server looks for volumes that another node serves now.
	EpochCheckInterval = time.Second
	// LeaseGrace is how long requests may stay in flight without a lease. It outlasts an election.
	LeaseGrace = 15 * time.Second
)

// Accept calls serve for each connection, until ctx is done. It then closes the listener, and waits
// for those calls. It returns cairn.ErrTimeout if a disk does not complete their requests in time.
func (t *Table) Accept(ctx context.Context, listener net.Listener, serve func(context.Context, net.Conn)) error {
	defer context.AfterFunc(ctx, func() { _ = listener.Close() })()
	serving, cancel := context.WithCancel(ctx)
	var clients sync.WaitGroup
	clients.Go(func() { t.closeStaleSessions(serving) })
	limited := drivers.LimitConnections(listener, drivers.ConnLimits{Idle: maxHandshakes, Active: maxClients, PerClient: maxClientsPerAddress})
	err := t.acceptLoop(ctx, limited, func(conn net.Conn) { clients.Go(func() { serve(serving, conn) }) })
	cancel()
	idle := make(chan struct{})
	go func() { clients.Wait(); close(idle) }()
	select {
	case <-idle:
		return err
	case <-time.After(DrainTimeout):
		return errors.Join(err, fmt.Errorf("a disk did not complete the in-flight requests: %w", cairn.ErrTimeout))
	}
}

// closeStaleSessions closes the sessions of volumes that another node may serve, until ctx is
// done. A request that hangs in a disk never reaches the next check of the epoch, and the replica's
// actor cannot unexport a volume that it cannot inspect. The client would not follow the failover.
func (t *Table) closeStaleSessions(ctx context.Context) {
	ticker := time.NewTicker(EpochCheckInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		t.mu.RLock()
		volumes := slices.Collect(maps.Values(t.volumes))
		t.mu.RUnlock()
		for _, v := range volumes {
			switch err := v.CheckLeaseAndEpoch(); {
			case errors.Is(err, cairn.ErrStale):
				v.abortSessions(func(*Session) bool { return true })
			case err == nil || !v.settings.Load().Spec.Fenced:
				// Without automatic failover, a client does best to wait for the disk.
				v.rejectedFor = 0
			case v.rejectedFor < LeaseGrace:
				v.rejectedFor += EpochCheckInterval
			default:
				// A partitioned node never learns of a failover. Idle clients stay, because the lease
				// can return.
				v.abortSessions((*Session).isBusy)
			}
		}
	}
}

// acceptLoop passes each new connection to the serve function until ctx is done. ctx must be the
// context that closes the listener. A derived context may be canceled only after Accept has failed.
func (t *Table) acceptLoop(ctx context.Context, listener net.Listener, serve func(net.Conn)) error {
	var shortage throttle
	for {
		conn, err := listener.Accept()
		switch {
		case ctx.Err() != nil:
			if err == nil {
				_ = conn.Close()
			}
			return nil
		case errors.Is(err, unix.ECONNABORTED):
		case errors.Is(err, unix.EMFILE), errors.Is(err, unix.ENFILE), errors.Is(err, unix.ENOBUFS), errors.Is(err, unix.ENOMEM):
			if shortage.shouldLog() {
				t.config.Logger.Error("out of resources to accept a client", "err", err)
			}
			select {
			case <-time.After(acceptBackoff):
			case <-ctx.Done():
			}
		case err != nil:
			return err
		default:
			serve(conn)
		}
	}
}

// Slot counts one connection against the port's limits. The zero value has no limits.
type Slot struct {
	conn    *drivers.LimitedConn
	release func()
}

// Unwrap returns the socket of a connection from Accept, and its slot, which the caller must close.
func Unwrap(accepted net.Conn) (net.Conn, *Slot) {
	if limited, ok := accepted.(*drivers.LimitedConn); ok {
		return limited.Conn, &Slot{conn: limited}
	}
	return accepted, &Slot{}
}

// Acquire protects an authenticated client from eviction by new connections. It is idempotent, and
// fails if the server has too many connections, in total or from that address.
func (s *Slot) Acquire() (err error) {
	if s.conn == nil || s.release != nil {
		return nil
	}
	address, _, _ := net.SplitHostPort(s.conn.RemoteAddr().String()) // All Unix socket clients share one limit.
	s.release, err = s.conn.Acquire(address)
	return err
}

// Close frees the slot after the socket was closed.
func (s *Slot) Close() {
	if s.conn != nil {
		_ = s.conn.Close()
	}
	if s.release != nil {
		s.release()
	}
}
