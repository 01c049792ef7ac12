package disk

import (
	"context"
	"crypto/tls"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/nbd/client"
)

// advance lets the fake clock of a synctest bubble run.
func advance(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

func TestSilenceIsReported(t *testing.T) {
	const ms = time.Millisecond
	read := func(r *Relay, cookie uint64) {
		r.submitRequest(&exchange{Request: client.Request{Command: client.Read, Cookie: cookie, Length: 2}})
	}
	reply := append(client.Reply{Cookie: 1}.Append(nil), "ab"...)
	for name, test := range map[string]struct {
		journal  []client.Request
		hasMoved bool
		script   func(*Relay, *scriptedServer)
		want     []time.Duration // when WaitForMove is called
	}{
		"idle": {script: func(*Relay, *scriptedServer) {}},
		"prompt reply": {script: func(r *Relay, s *scriptedServer) {
			read(r, 1)
			advance(999 * ms)
			_, _ = s.Write(reply)
		}},
		"request after an idle period": {want: []time.Duration{6000 * ms}, script: func(r *Relay, _ *scriptedServer) {
			advance(5000 * ms)
			read(r, 1)
		}},
		"further requests": {want: []time.Duration{1000 * ms}, script: func(r *Relay, _ *scriptedServer) {
			read(r, 1)
			advance(600 * ms)
			read(r, 2)
		}},
		"slow server stops within a reply": {want: []time.Duration{1000 * ms, 31000 * ms}, script: func(r *Relay, s *scriptedServer) {
			read(r, 1)
			advance(30000 * ms)
			_, _ = s.Write(reply[:len(reply)-1])
		}},
		"moved":                 {hasMoved: true, want: []time.Duration{1000 * ms}, script: func(r *Relay, _ *scriptedServer) { read(r, 1) }},
		"moved during a replay": {hasMoved: true, want: []time.Duration{1000 * ms}, journal: disjointWrites(1, 8), script: func(*Relay, *scriptedServer) {}},
		"idle after a replay":   {journal: disjointWrites(1, 8), script: func(_ *Relay, s *scriptedServer) { s.acknowledge(s.received()[0]) }},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r, start := newPipeRelay(t, test.journal...), time.Now()
				var got []time.Duration
				r.config.WaitForMove = func(ctx context.Context) bool {
					if got = append(got, time.Since(start)); !test.hasMoved {
						<-ctx.Done()
					}
					return test.hasMoved
				}
				s := connectPipe(t, r, "new").startReading()
				synctest.Wait()
				test.script(r, s)
				advance(time.Minute)
				if !slices.Equal(got, test.want) {
					t.Errorf("WaitForMove was called at %v, want %v", got, test.want)
				}
				if _, err := s.Write(nil); (err != nil) != test.hasMoved {
					t.Errorf("write to the relay: %v; the connection must be closed only after a move", err)
				}
			})
		})
	}
}

func TestOnlyADeadMachineIsUnreachable(t *testing.T) {
	for name, test := range map[string]struct {
		info unix.TCPInfo
		want bool
	}{
		"data in transit":        {unix.TCPInfo{Unacked: 3, Last_ack_recv: 19_000}, false},
		"data unacknowledged":    {unix.TCPInfo{Unacked: 3, Last_ack_recv: 20_000}, true},
		"probe in transit":       {unix.TCPInfo{Probes: 1, Last_ack_recv: 100_000}, false},
		"probes unacknowledged":  {unix.TCPInfo{Probes: 2, Last_ack_recv: 20_000}, true},
		"closed window, no loss": {unix.TCPInfo{Last_ack_recv: 100_000}, false},
	} {
		if got := isUnreachable(&test.info); got != test.want {
			t.Errorf("%s: isUnreachable() = %t", name, got)
		}
	}
}

func TestRelayDisablesUserTimeout(t *testing.T) {
	m := newFixture(t, size)
	server, err := m.dialServer(m.ctx)
	m.must(err)
	c, timeout := newConnection(server.Conn()), -1
	defer c.close()
	c.controlSocket(func(fd int) { timeout, err = unix.GetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT) })
	if timeout != 0 || err != nil {
		t.Errorf("TCP_USER_TIMEOUT = %d (%v), want 0", timeout, err)
	}
}

// TestCloseBypassesTLS checks that close cannot wait for a silent server to accept an alert.
func TestCloseBypassesTLS(t *testing.T) {
	m := newFixture(t, size)
	server, err := m.dialServer(m.ctx)
	m.must(err)
	newConnection(server.Conn()).close()
	// CloseWrite succeeds if the alert has already been sent.
	if server.Conn().(*tls.Conn).CloseWrite() == nil {
		t.Error("close sent the TLS alert, or left the transport open")
	}
}
