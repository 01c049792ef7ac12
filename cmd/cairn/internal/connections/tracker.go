// Package connections makes clients notice that their server has lost their TCP connections. A client
// that waits for a response sends nothing, so it would wait for its own timeout. See DESIGN.md.
package connections

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/rawnet"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

const (
	// Each listing walks the kernel's table of all connections, so the interval grows with the number
	// of share servers.
	minInterval, intervalPerNetwork = 250 * time.Millisecond, 20 * time.Millisecond
	// Linux responds to one tickle in 500 ms.
	minPause = 500 * time.Millisecond
	// A connection that has ended on this node gets fewTickles, because most end normally. Any other
	// gets maxTickles, because the fault that has moved its address may have cut the client off too.
	fewTickles, maxTickles = 7, 42
	// retention exceeds the two hours after which a client's keep-alive ends a connection.
	retention = 3 * time.Hour
	// maxConnections keeps a node's list within one message.
	maxConnections = 20000
)

// Connection is a TCP connection as its client sees it.
type Connection struct {
	ShareServer   cairn.ShareServerID `json:",omitempty"`
	Local, Remote netip.AddrPort
}

// Network is a network namespace in which this node serves clients.
type Network interface {
	// Observe returns the namespace's addresses, and the connections of its clients.
	Observe(*rawnet.SocketCache) (map[netip.Addr]bool, []Connection, error)
	// Tickle is like rawnet.Tickle.
	Tickle(Connection) error
}

// Config configures a Tracker.
type Config struct {
	Node cairn.NodeID
	// Networks returns the namespaces by their share servers. The node's own has the empty key.
	Networks func() map[cairn.ShareServerID]Network
	Peers    func() []cairn.NodeID
	Publish  func(context.Context, cairn.NodeID, *peerv1.PublishConnectionsRequest) error
	// File retains the node's list through a power failure of all nodes.
	File string
	// TimeoutScale prolongs the interval between listings, which would saturate a slow machine.
	TimeoutScale int
	// Record receives the result of each run of a part: "", "peers" or "file".
	Record func(part string, err error)
}

// Tracker shares a node's connections with its peers, and tickles the lost ones of its addresses.
type Tracker struct {
	config   Config
	run      uint64
	progress map[Connection]progress                     // used only by poll
	caches   map[cairn.ShareServerID]*rawnet.SocketCache // the same

	mu sync.Mutex
	// own has the time at which each connection was last seen. A lost one stays until it is tickled.
	own     map[Connection]time.Time
	version uint64 // increases when the keys of own change
	lists   map[cairn.NodeID]peerList
	awaited map[netip.Addr]bool // the addresses with listed connections, none of which is live here
}

type progress struct {
	wasLive         bool // on this node, since it got the address
	tickles         int
	firstAt, nextAt time.Time
}

func (p progress) isDone() bool {
	return p.tickles == maxTickles || p.wasLive && p.tickles == fewTickles
}

// advance counts a tickle. The few take half a minute, and the others over two hours.
func (p progress) advance() progress {
	now := time.Now()
	if p.tickles == 0 {
		p.firstAt = now
	}
	pause := max(minPause, now.Sub(p.firstAt)/4)
	if p.wasLive {
		pause = minPause << p.tickles
	}
	p.tickles, p.nextAt = p.tickles+1, now.Add(pause)
	return p
}

// NewTracker returns a tracker that accepts the lists of peers. Run does the rest.
func NewTracker(config Config) *Tracker {
	return &Tracker{config: config, run: rand.Uint64(), own: make(map[Connection]time.Time), lists: make(map[cairn.NodeID]peerList)}
}

// Run tracks connections until ctx is done.
func (t *Tracker) Run(ctx context.Context) {
	p := &publisher{Tracker: t, peers: make(map[cairn.NodeID]*delivery)}
	defer p.running.Wait()
	p.running.Go(func() { t.maintainFile(ctx) })
	for {
		networks := t.config.Networks()
		t.config.Record("", t.poll(networks))
		t.config.Record("peers", p.publish(ctx))
		interval := max(minInterval, time.Duration(len(networks))*intervalPerNetwork)
		select {
		case <-time.After(interval * time.Duration(max(1, t.config.TimeoutScale))):
		case <-ctx.Done():
			return
		}
	}
}

func (t *Tracker) poll(networks map[cairn.ShareServerID]Network) (failure error) {
	addresses, live := make(map[cairn.ShareServerID]map[netip.Addr]bool), make(map[Connection]bool)
	caches := make(map[cairn.ShareServerID]*rawnet.SocketCache)
	for id, network := range networks {
		caches[id] = cmp.Or(t.caches[id], new(rawnet.SocketCache))
		found, connections, err := network.Observe(caches[id])
		addresses[id], failure = found, cmp.Or(failure, err)
		for _, c := range connections {
			live[c] = true
		}
	}
	if len(live) > maxConnections {
		failure = fmt.Errorf("clients have more than %d connections, so some would not notice a failover; add nodes", maxConnections)
	}
	next := make(map[Connection]progress)
	for c := range live {
		next[c] = progress{wasLive: addresses[c.ShareServer][c.Local.Addr()]}
	}
	for c := range t.update(live) {
		if !addresses[c.ShareServer][c.Local.Addr()] {
			continue
		}
		p := t.progress[c]
		if !p.isDone() && !time.Now().Before(p.nextAt) {
			if err := networks[c.ShareServer].Tickle(c); !errors.Is(err, rawnet.ErrNotSent) {
				p, failure = p.advance(), cmp.Or(failure, err)
			}
		}
		next[c] = p
	}
	t.progress, t.caches = next, caches
	return failure
}

// update records the live connections, and returns all others that any node lists.
func (t *Tracker) update(live map[Connection]bool) map[Connection]bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	others := make(map[Connection]bool)
	for c, seenAt := range t.own {
		switch {
		case live[c]:
		case t.progress[c].isDone() || time.Since(seenAt) > retention || len(others)+len(live) >= maxConnections:
			delete(t.own, c)
			t.version++
		default:
			others[c] = true
		}
	}
	for c := range live {
		t.add(c)
	}
	maps.DeleteFunc(t.lists, func(_ cairn.NodeID, list peerList) bool { return time.Since(list.receivedAt) > retention })
	for _, list := range t.lists {
		for _, c := range list.connections {
			if !live[c] {
				others[c] = true
			}
		}
	}
	t.awaited = make(map[netip.Addr]bool, len(t.awaited))
	for c := range others {
		if c.ShareServer == "" {
			t.awaited[c.Local.Addr()] = true
		}
	}
	for c := range live {
		if c.ShareServer == "" {
			delete(t.awaited, c.Local.Addr())
		}
	}
	return others
}

// HasWaitingClients reports whether any node lists clients of a service address, and none of them is
// connected to this node.
func (t *Tracker) HasWaitingClients(address netip.Addr) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.awaited[address]
}

// add puts connections on the node's list. t.mu is held.
func (t *Tracker) add(connections ...Connection) {
	now := time.Now()
	for _, c := range connections {
		if _, isKnown := t.own[c]; isKnown {
			t.own[c] = now
		} else if len(t.own) < maxConnections {
			t.own[c] = now
			t.version++
		}
	}
}
