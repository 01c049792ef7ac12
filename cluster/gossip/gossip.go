// Package gossip uses encrypted memberlist gossip to share the addresses and apparent reachability
// of nodes.
//
// All of this information is only a hint. Any holder of the gossip key can forge it, so it never
// causes a node to be promoted, removed or trusted. Certificates verify addresses, and leases
// decide which nodes are down.
package gossip

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"log/slog"
	"maps"
	"net"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/cairn-storage/cairn"
)

// leaveTimeout is how long a stopping node waits for its leave message to be sent.
const leaveTimeout = time.Second

// Config configures a gossip member.
type Config struct {
	Bind      string // listen address as host:port; port 0 selects a free port
	Advertise string // host:port that other nodes use; "" means the bound address
	Key       []byte // the cluster's 32-byte gossip key
	Label     string // cluster ID; packets with another label are ignored
	Self      Member
	// Transport, if set, replaces the UDP and TCP listeners on Bind.
	Transport memberlist.Transport
	// Probe is the interval between liveness probes, 200 ms by default. The other gossip timings
	// scale with it.
	Probe  time.Duration
	Logger *slog.Logger
}

// Member is the metadata that a node publishes about itself.
type Member struct {
	ID      cairn.NodeID `json:"id"`
	Address string       `json:"address"` // address of the node's cluster port
}

// Gossip is a running gossip member. Close stops memberlist's goroutines.
type Gossip struct {
	list    *memberlist.Memberlist
	address string
	known   *memberCache
	logger  *slog.Logger
}

// Open starts listening. The member knows no peers until Join is called.
func Open(c Config) (*Gossip, error) {
	meta, err := json.Marshal(c.Self)
	if err != nil {
		return nil, fmt.Errorf("gossip: %w", err)
	}
	if len(meta) > memberlist.MetaMaxSize {
		return nil, fmt.Errorf("gossip: address %q is too long: %w", c.Self.Address, cairn.ErrInvalid)
	}
	config := memberlist.DefaultLANConfig()
	config.Name = string(c.Self.ID)
	config.Label = c.Label
	config.SecretKey = c.Key
	config.GossipVerifyIncoming, config.GossipVerifyOutgoing = true, true
	probe := cmp.Or(c.Probe, 200*time.Millisecond)
	config.ProbeInterval, config.ProbeTimeout, config.GossipInterval = probe, probe/2, probe/4
	config.PushPullInterval = 150 * probe
	config.SuspicionMult, config.Transport = 3, c.Transport
	// Packets of names and addresses barely compress, and compression doubles the cost of gossip.
	config.EnableCompression = false
	members := &memberCache{members: make(map[string]Member)}
	config.Delegate, config.Events = delegate{meta}, members
	config.Logger = log.New(debugLogWriter{c.Logger}, "", 0)
	if config.BindAddr, config.BindPort, err = parseHostPort(c.Bind); err != nil {
		return nil, err
	}
	config.AdvertisePort = config.BindPort
	if c.Advertise != "" {
		address, err := net.ResolveUDPAddr("udp", c.Advertise)
		if err != nil {
			return nil, fmt.Errorf("gossip address: %w: %w", err, cairn.ErrInvalid)
		}
		config.AdvertiseAddr, config.AdvertisePort = address.IP.String(), address.Port
	}
	if config.Transport == nil {
		transport, err := newBoundedTransport(config.BindAddr, config.BindPort, config.Logger)
		if err != nil {
			return nil, err
		}
		if config.Transport = transport; config.BindPort == 0 {
			config.BindPort = transport.GetAutoBindPort()
			config.AdvertisePort = config.BindPort
		}
	}
	list, err := memberlist.Create(config)
	if err != nil {
		return nil, fmt.Errorf("gossip: %w", err)
	}
	return &Gossip{list: list, address: list.LocalNode().Address(), known: members, logger: c.Logger}, nil
}

func parseHostPort(address string) (string, int, error) {
	host, text, err := net.SplitHostPort(address)
	if err != nil {
		return "", 0, fmt.Errorf("gossip address: %w: %w", err, cairn.ErrInvalid)
	}
	port, err := strconv.ParseUint(text, 10, 16)
	if err != nil {
		return "", 0, fmt.Errorf("gossip address %q: port: %w: %w", address, err, cairn.ErrInvalid)
	}
	return host, int(port), nil
}

// Address returns this member's advertised gossip address.
func (g *Gossip) Address() string { return g.address }

// Join contacts the members at the given addresses. It blocks while connecting.
func (g *Gossip) Join(addresses ...string) error {
	if _, err := g.list.Join(addresses); err != nil {
		return fmt.Errorf("gossip: %w", err)
	}
	return nil
}

// Members returns the members that seem reachable, including this one, in no particular order.
func (g *Gossip) Members() []Member {
	g.known.mu.Lock()
	defer g.known.mu.Unlock()
	return slices.Collect(maps.Values(g.known.members))
}

// Find returns a node's metadata if the node seems reachable.
func (g *Gossip) Find(id cairn.NodeID) (Member, bool) {
	g.known.mu.Lock()
	defer g.known.mu.Unlock()
	m, ok := g.known.members[string(id)]
	return m, ok
}

// Close broadcasts a leave message, so that other members need not detect a failure, and stops
// gossip.
func (g *Gossip) Close() error {
	leaveErr := g.list.Leave(leaveTimeout)
	if err := g.list.Shutdown(); err != nil {
		return fmt.Errorf("gossip: %w", err)
	}
	if leaveErr != nil && g.list.NumMembers() > 1 {
		g.logger.Warn("gossip: other nodes may notice this stop late", "error", leaveErr)
	}
	return nil
}

// memberCache holds a copy of the live members. memberlist itself returns pointers to data that it
// keeps modifying.
type memberCache struct {
	mu      sync.Mutex
	members map[string]Member
}

// NotifyJoin implements memberlist.EventDelegate. It must not block, so it takes only a briefly
// held lock.
func (k *memberCache) NotifyJoin(node *memberlist.Node) {
	var m Member
	// Ignore metadata that is unreadable or that names another node.
	if json.Unmarshal(node.Meta, &m) != nil || string(m.ID) != node.Name {
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.members[node.Name] = m
}

// NotifyUpdate implements memberlist.EventDelegate.
func (k *memberCache) NotifyUpdate(node *memberlist.Node) { k.NotifyJoin(node) }

// NotifyLeave implements memberlist.EventDelegate.
func (k *memberCache) NotifyLeave(node *memberlist.Node) {
	k.mu.Lock()
	defer k.mu.Unlock()
	delete(k.members, node.Name)
}

// delegate serves this node's metadata from memory. Its callbacks run on memberlist's receive path
// and must not block.
type delegate struct{ meta []byte }

// NodeMeta implements memberlist.Delegate.
func (d delegate) NodeMeta(int) []byte { return d.meta }

// NotifyMsg implements memberlist.Delegate. Cairn sends no user messages over gossip.
func (delegate) NotifyMsg([]byte) {}

// GetBroadcasts implements memberlist.Delegate.
func (delegate) GetBroadcasts(int, int) [][]byte { return nil }

// LocalState implements memberlist.Delegate.
func (delegate) LocalState(bool) []byte { return nil }

// MergeRemoteState implements memberlist.Delegate.
func (delegate) MergeRemoteState([]byte, bool) {}

// debugLogWriter forwards memberlist's log output at debug level.
type debugLogWriter struct{ logger *slog.Logger }

var _ io.Writer = debugLogWriter{}

// Write implements io.Writer; the log package calls it once per line.
func (l debugLogWriter) Write(line []byte) (int, error) {
	l.logger.Debug("gossip", "line", string(line))
	return len(line), nil
}
