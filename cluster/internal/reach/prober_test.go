package reach

import (
	"context"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
)

// lossyConn discards the writes that drops selects.
type lossyConn struct {
	net.Conn
	drops func(size int) bool
}

func (c lossyConn) Write(p []byte) (int, error) {
	if c.drops(len(p)) {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

func TestBothEndsLearnOfLastingFault(t *testing.T) {
	for _, c := range []struct {
		name     string
		lasts    time.Duration
		maxWrite int // a's larger probes are lost
		refuses  bool
		isBroken bool
	}{
		{name: "all probes", lasts: 7 * time.Second, isBroken: true},
		{name: "large probes", lasts: 8 * time.Second, maxWrite: 9000, isBroken: true},
		{name: "new connections", lasts: 21 * time.Second, maxWrite: 1 << 20, refuses: true, isBroken: true},
		{name: "a brief stall", lasts: 2 * time.Second},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				start := time.Now()
				var isFaulty atomic.Bool
				probers := make(map[cairn.NodeID]*Prober)
				for _, self := range ids("ab") {
					probers[self] = &Prober{
						Clock: func() time.Duration { return time.Since(start) }, Interval: time.Second / 2, Timeout: 2 * time.Second,
						Dial: func(_ context.Context, to cairn.NodeID) (net.Conn, error) {
							if self == "a" && c.refuses && isFaulty.Load() {
								return nil, syscall.ECONNREFUSED
							}
							near, far := net.Pipe()
							go probers[to].Serve(t.Context(), far, self)
							return lossyConn{near, func(size int) bool { return self == "a" && isFaulty.Load() && size > c.maxWrite }}, nil
						},
					}
				}
				go probers["a"].Run(t.Context(), func() []cairn.NodeID { return ids("b") })
				go probers["b"].Run(t.Context(), func() []cairn.NodeID { return ids("a") })
				expect := func(after time.Duration, isBroken bool) {
					t.Helper()
					time.Sleep(after)
					for id, p := range probers {
						if links := p.Links(); len(links) != 1 || links[0].IsBroken != isBroken || !links[0].IsAlive {
							t.Fatalf("%s at %s: %+v, want alive and broken = %t", id, time.Since(start), links, isBroken)
						}
					}
				}
				expect(1100*time.Millisecond, false)
				isFaulty.Store(true)
				expect(c.lasts, c.isBroken)
				for i := 0; c.isBroken && i < 100; i++ {
					expect(time.Second/4, true)
				}
				isFaulty.Store(false)
				for i := 0; !c.isBroken && i < 20; i++ {
					expect(time.Second/4, false)
				}
				expect(4*time.Second, false)
			})
		})
	}
}
