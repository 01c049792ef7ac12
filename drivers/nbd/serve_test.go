package nbd

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/block/export"
)

// idleListener accepts no connection.
type idleListener struct {
	net.Listener
	ctx context.Context
}

func (l idleListener) Accept() (net.Conn, error) { <-l.ctx.Done(); return nil, net.ErrClosed }
func (idleListener) Close() error                { return nil }

// isDisconnected reports whether the server has closed the connection of a client that gets no reply.
func (f *fixture) isDisconnected(c *client) bool {
	f.Helper()
	_ = c.SetReadDeadline(time.Now().Add(time.Millisecond)) // It fails on a closed pipe.
	_, _, err := c.readReply(0)
	if !errors.Is(err, io.EOF) && !errors.Is(err, os.ErrDeadlineExceeded) {
		f.Fatalf("reply error = %v, want EOF or a timeout", err)
	}
	return errors.Is(err, io.EOF)
}

func TestHungRequestIsDisconnectedAfterFailover(t *testing.T) {
	type period struct {
		guard  error
		length time.Duration
	}
	const margin = 2 * export.EpochCheckInterval
	election, partition := period{cairn.ErrUnavailable, export.LeaseGrace - margin}, period{cairn.ErrUnavailable, export.LeaseGrace + margin}
	for name, c := range map[string]struct {
		periods            []period
		isManual           bool // whether only an operator can start a failover
		wantHung, wantIdle bool // whether each client is disconnected
	}{
		"slow disk":       {periods: []period{{nil, 2 * export.LeaseGrace}}},
		"new epoch":       {periods: []period{{cairn.ErrStale, margin}}, isManual: true, wantHung: true, wantIdle: true},
		"two elections":   {periods: []period{election, {nil, margin}, election}},
		"partition":       {periods: []period{partition}, wantHung: true},
		"manual failover": {periods: []period{partition}, isManual: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				disk := make(chan struct{})
				defer close(disk)
				f := newMirroredFixture(t, &recordingPrimary{wait: func(context.Context) error { <-disk; return nil }})
				f.spec.Fenced = !c.isManual
				f.mustExport()
				go func() { _ = f.e.Serve(f.ctx, idleListener{ctx: f.ctx}) }()
				hung, idle := f.mustConnect(writer), f.mustConnect(writer)
				f.must(hung.sendRequest(cmdWrite, 0, 16, 4, "data"))
				synctest.Wait()
				for _, p := range c.periods {
					f.guard.setCheck(func() error { return p.guard })
					<-time.After(p.length)
				}
				if got := f.isDisconnected(hung); got != c.wantHung {
					t.Errorf("the client with the hung request is disconnected: %t, want %t", got, c.wantHung)
				}
				if got := f.isDisconnected(idle); got != c.wantIdle {
					t.Errorf("the idle client is disconnected: %t, want %t", got, c.wantIdle)
				}
			})
		})
	}
}
