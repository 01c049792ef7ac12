package cluster

import (
	"cmp"
	"context"
	"log/slog"
	"net"
	"net/netip"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/raft"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/consensus"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/cluster/lease"
)

// Config configures a Node. DataDir, Listener, Advertise and Logger are required.
type Config struct {
	DataDir string
	Key     identity.Key // opens DataDir if it is locked
	// Listener is the cluster port. The node owns it, even if Open fails. It must limit the number
	// of connections; see package mux.
	Listener net.Listener
	// Advertise is the host:port at which other nodes reach Listener.
	Advertise string
	// Hosts lists the DNS names and IP addresses for the node's certificate, as in Init and Join.
	// If nil, the certificate keeps its current hosts.
	Hosts  []string
	Gossip GossipPort
	// Deprecated: Use Gossip. GossipBind and GossipAdvertise apply only if the matching field of
	// Gossip is empty.
	GossipBind, GossipAdvertise string
	// Seeds lists member addresses at which to look for the leader when no known address works, for
	// example after all nodes have moved.
	Seeds []string
	// Free reports the free bytes of the node's pools; it is called with every heartbeat and must
	// not block. May be nil.
	Free func() map[cairn.PoolID]int64
	// Latency reports the latency of a pool that Free lists, under the same rules.
	Latency func(cairn.PoolID) cairn.DiskLatency
	// Duties are additional jobs that run while this node is the leader. Each starts in its own
	// goroutine when a term starts, and its context is canceled when the term ends. The node's next
	// term waits until every job has returned.
	Duties []func(ctx context.Context)
	// Timing must be the same on all nodes. The zero value means DefaultTiming, scaled by the
	// timeout factor that the cluster was created with.
	Timing Timing
	// Clock is a monotonic clock that includes suspend time, and Now is the wall clock. Tests may
	// replace both.
	Clock lease.Clock
	Now   func() time.Time
	// Network connects this node to other nodes. If nil, the host's network is used.
	Network *Network
	// Middleware, if set, wraps the Raft log store: for fault injection and measurement.
	Middleware func(raft.LogStore) raft.LogStore
	Logger     *slog.Logger
	// Refused is called when a peer on the cluster port presents no valid certificate, for example
	// an expired one. It must not block. May be nil.
	Refused func(peer net.Addr, why error)
	// Renewed receives the result of each attempt to renew the node's certificate. It must not
	// block. May be nil.
	Renewed func(error)
	// SyncedKeys receives the result of each check of the wrapping keys, under the same rules.
	SyncedKeys func(error)
	// SavedDowntime receives the result of each attempt to store when the node has had a leader, under the
	// same rules.
	SavedDowntime func(error)
	// CheckedSecondNetwork receives the result of each check that the node listens on the second network
	// and has stored it, under the same rules.
	CheckedSecondNetwork func(error)
	// LimitListener gives a listener on the second network the limits of Listener. May be nil.
	LimitListener func(net.Listener) net.Listener
}

// GossipPort holds a node's gossip addresses, each as host:port.
type GossipPort struct {
	Bind      string // listen address; "" picks a free port on the node's advertised host
	Advertise string // address at which other nodes reach this node's gossip
}

// Network replaces the host's network, so that tests can run whole clusters in virtual time.
type Network struct {
	// Dial connects to the cluster port of a node, as net.Dialer does.
	Dial Dial
	// Gossip is the transport for gossip packets. The node owns it and shuts it down.
	Gossip memberlist.Transport
	// Addresses lists the addresses of the machine's interfaces, and Listen binds one of them. Only a
	// second network needs them. If they are nil, the host's are used.
	Addresses func() ([]netip.Prefix, error)
	Listen    func(address string) (net.Listener, error)
}

// Dial connects to host:port.
type Dial func(ctx context.Context, address string) (net.Conn, error)

// Timing holds all timeouts and intervals of a node.
type Timing struct {
	Raft      consensus.Timing
	Lease     lease.Terms
	Heartbeat time.Duration // interval between lease renewals
	// Probe is the interval between gossip's liveness probes. Once every ten intervals, the node
	// also searches for members that gossip does not know yet.
	Probe time.Duration
	// Election is how long a call waits for a leader before it fails.
	Election time.Duration
	// Stable is how long a new node must be healthy before it may vote. Pilot is the interval at
	// which Raft's autopilot checks node health.
	Stable, Pilot time.Duration
	// Checkpoint is the interval at which nodes compare their states, provided that the state
	// changed. CheckpointEntries is the number of log entries that triggers an earlier comparison.
	Checkpoint        time.Duration
	CheckpointEntries uint64
	// Dial is the timeout for connecting to another node. The maximum backoff between attempts is
	// half of it.
	Dial time.Duration
	// Handshake is the timeout for the TLS handshake of an incoming connection.
	Handshake time.Duration
	// Call is the timeout for calls whose context has no deadline.
	Call time.Duration
}

// DefaultTiming returns the timing for nodes on one local network.
func DefaultTiming() Timing {
	return Timing{
		Raft:              consensus.DefaultTiming(),
		Lease:             lease.Terms{TTL: 2 * time.Second, Margin: 500 * time.Millisecond},
		Heartbeat:         250 * time.Millisecond,
		Probe:             200 * time.Millisecond,
		Election:          1500 * time.Millisecond,
		Stable:            3 * time.Second,
		Pilot:             time.Second,
		Checkpoint:        30 * time.Second,
		CheckpointEntries: 10_000,
		Dial:              dialTimeout,
		Handshake:         5 * time.Second,
		Call:              10 * time.Second,
	}
}

// scaleBy returns t with all failure-detection timeouts and heartbeat intervals multiplied by n.
func (t Timing) scaleBy(n int) Timing {
	for _, wait := range []*time.Duration{
		&t.Raft.Heartbeat, &t.Raft.Commit, &t.Raft.DiskLimit, &t.Raft.RPC, &t.Lease.TTL, &t.Lease.Margin, &t.Heartbeat, &t.Election,
		&t.Probe, &t.Handshake,
	} {
		*wait *= time.Duration(max(1, n))
	}
	return t
}

// connectTimeout limits the TLS handshake with another node. Unlike Dial, it grows with the cluster's
// patience. A slow node would otherwise never reach its leader.
func (t Timing) connectTimeout() time.Duration { return max(t.Dial, t.Election) }

// maxSkew is the largest clock difference accepted when a node joins. Token and certificate expiry
// and event timestamps use the wall clock; fencing does not.
const maxSkew = 60 * time.Second

func (c *Config) setDefaults(timeoutScale int) {
	if c.Timing == (Timing{}) {
		c.Timing = DefaultTiming().scaleBy(timeoutScale)
	}
	if c.Clock == nil {
		c.Clock = lease.Boottime
	}
	if c.Now == nil {
		c.Now = time.Now
	}
	c.Gossip = GossipPort{Bind: cmp.Or(c.Gossip.Bind, c.GossipBind), Advertise: cmp.Or(c.Gossip.Advertise, c.GossipAdvertise)}
	if c.Gossip.Bind == "" {
		host, _, _ := net.SplitHostPort(c.Advertise) // Open has validated the address.
		if net.ParseIP(host) == nil {
			// Listen on all interfaces, because a host name may resolve to an address that is not
			// local.
			host = "0.0.0.0"
		}
		c.Gossip.Bind = net.JoinHostPort(host, "0")
	}
	if c.Network == nil {
		c.Network = &Network{Dial: dialTCP}
	}
	if c.Network.Addresses == nil {
		c.Network = &Network{Dial: c.Network.Dial, Gossip: c.Network.Gossip, Addresses: hostAddresses, Listen: listenTCP}
	}
	if c.LimitListener == nil {
		c.LimitListener = func(l net.Listener) net.Listener { return l }
	}
	if c.CheckedSecondNetwork == nil {
		c.CheckedSecondNetwork = func(error) {}
	}
	if c.Latency == nil {
		c.Latency = func(cairn.PoolID) cairn.DiskLatency { return cairn.DiskLatency{} }
	}
	if c.SavedDowntime == nil {
		c.SavedDowntime = func(error) {}
	}
	if c.Free == nil {
		c.Free = func() map[cairn.PoolID]int64 { return nil }
	}
}
