package connections

import (
	"context"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/rawnet"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// machine is a node that may have the address and the socket of one client.
type machine struct {
	*sync.Mutex // shared by all machines, and held by the test unless time passes
	t           *testing.T
	id          cairn.NodeID
	peer        *machine
	file        string
	tracker     *Tracker // nil without power
	stop        func()
	isNode      bool // the client uses the node itself, and not a share server

	hasAddress, hasSocket, isFenced bool
	tickles                         int
}

func (m *machine) shareServer() cairn.ShareServerID {
	if m.isNode {
		return ""
	}
	return "server"
}

func (m *machine) Observe(*rawnet.SocketCache) (_ map[netip.Addr]bool, live []Connection, _ error) {
	m.Lock()
	defer m.Unlock()
	c := Connection{m.shareServer(), netip.MustParseAddrPort("[fd00::9]:445"), netip.MustParseAddrPort("[fd00::2]:999")}
	if m.hasSocket {
		live = append(live, c)
	}
	return map[netip.Addr]bool{c.Local.Addr(): m.hasAddress}, live, nil
}

func (m *machine) Tickle(Connection) error {
	m.Lock()
	defer m.Unlock()
	if m.isFenced {
		return rawnet.ErrNotSent
	}
	m.tickles++
	return nil
}

func (m *machine) publish(ctx context.Context, to cairn.NodeID, request *peerv1.PublishConnectionsRequest) error {
	m.Lock()
	peer := m.peer.tracker
	m.Unlock()
	if to != m.peer.id || peer == nil {
		<-ctx.Done()
		return ctx.Err()
	}
	return peer.Receive(request)
}

func (m *machine) boot() {
	m.tracker = NewTracker(Config{
		Node: m.id, File: m.file, Publish: m.publish, Record: func(string, error) {},
		Networks: func() map[cairn.ShareServerID]Network { return map[cairn.ShareServerID]Network{m.shareServer(): m} },
		Peers:    func() []cairn.NodeID { return []cairn.NodeID{"silent", m.peer.id} },
	})
	ctx, stop := context.WithCancel(m.t.Context())
	m.stop = stop
	go m.tracker.Run(ctx)
}

func (m *machine) cutPower() {
	m.stop()
	m.tracker, m.hasAddress, m.hasSocket = nil, false, false
}

func (m *machine) pass(d time.Duration) {
	m.Unlock()
	defer m.Lock()
	time.Sleep(d)
	synctest.Wait()
}

func TestClientsWaitUntilTheyReconnect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &machine{Mutex: new(sync.Mutex), t: t, id: "a", file: filepath.Join(t.TempDir(), "a")}
		b := &machine{Mutex: a.Mutex, t: t, id: "b", file: filepath.Join(t.TempDir(), "b"), peer: a}
		a.Lock()
		defer a.Unlock()
		a.peer, a.isNode, b.isNode = b, true, true
		a.boot()
		b.boot()
		for _, step := range []struct {
			name string
			do   func()
			want bool
		}{
			{"no client", func() { a.hasAddress = true }, false},
			{"failover", func() { a.hasSocket = true; a.pass(time.Second); a.cutPower(); b.hasAddress = true }, true},
			{"reconnection", func() { b.hasSocket = true }, false},
		} {
			step.do()
			if a.pass(time.Second); b.tracker.HasWaitingClients(netip.MustParseAddr("fd00::9")) != step.want {
				t.Errorf("%s: HasWaitingClients() = %t", step.name, !step.want)
			}
		}
	})
}

func TestLostConnectionsAreTickled(t *testing.T) {
	const inFiveMinutes = 26
	for name, test := range map[string]struct {
		disrupt func(a, b *machine)
		want    [2]int
	}{
		"no fault":        {func(_, _ *machine) {}, [2]int{}},
		"election":        {func(a, _ *machine) { a.hasAddress = false; a.pass(time.Minute); a.hasAddress = true }, [2]int{}},
		"power failure":   {func(a, b *machine) { a.cutPower(); b.hasAddress = true }, [2]int{0, inFiveMinutes}},
		"reset by a gate": {func(a, _ *machine) { a.hasSocket, a.isFenced = false, true; a.pass(time.Minute); a.isFenced = false }, [2]int{fewTickles}},
		"slow promotion": {func(a, b *machine) {
			a.hasAddress, a.hasSocket = false, false
			a.pass(time.Minute)
			b.hasAddress = true
		}, [2]int{0, inFiveMinutes}},
		"after keep-alive": {func(a, b *machine) { a.cutPower(); a.pass(retention + time.Minute); b.hasAddress = true }, [2]int{}},
		"client is cut off for an hour": {func(a, b *machine) {
			a.cutPower()
			b.hasAddress = true
			a.pass(time.Hour)
			missed := b.tickles
			if a.pass(time.Hour / 4); b.tickles == missed {
				a.t.Error("the client gets no tickle after it is back")
			}
			a.pass(retention / 2)
		}, [2]int{0, maxTickles}},
		"peer has restarted": {func(a, b *machine) {
			b.cutPower()
			b.boot()
			a.pass(2 * repeatInterval)
			a.cutPower()
			b.hasAddress = true
		}, [2]int{0, inFiveMinutes}},
		"reboot with a damaged file": {func(a, _ *machine) {
			a.cutPower()
			if err := os.WriteFile(a.file, []byte("["), 0o600); err != nil {
				a.t.Error(err)
			}
			a.boot()
			a.hasAddress = true
		}, [2]int{inFiveMinutes}},
		"all nodes lose power": {func(a, b *machine) {
			a.pass(saveInterval)
			a.cutPower()
			b.cutPower()
			a.boot()
			b.boot()
			b.hasAddress = true
		}, [2]int{0, inFiveMinutes}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a := &machine{Mutex: new(sync.Mutex), t: t, id: "a", file: filepath.Join(t.TempDir(), "a")}
				b := &machine{Mutex: a.Mutex, t: t, id: "b", file: filepath.Join(t.TempDir(), "b"), peer: a}
				a.Lock()
				defer a.Unlock()
				a.peer = b
				a.boot()
				b.boot()
				a.pass(time.Second)
				a.hasAddress, a.hasSocket = true, true
				a.pass(minInterval)
				test.disrupt(a, b)
				a.pass(5 * time.Minute)
				if got := [2]int{a.tickles, b.tickles}; got != test.want {
					t.Errorf("the nodes have sent %v tickles, want %v", got, test.want)
				}
			})
		})
	}
}
