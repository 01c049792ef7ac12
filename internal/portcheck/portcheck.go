// Package portcheck detects a firewall that blocks the port of a client protocol on one node. The
// node asks peers to probe its ports, and judges the results itself, because only it knows when
// its own fence blocks them. See failover/DESIGN.md.
package portcheck

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

const (
	interval     = 2 * time.Second
	probeTimeout = time.Second
	maxPeers     = 3
	// A verdict must repeat this often to start a failure, and to end one.
	failureRounds  = 3
	recoveryRounds = 5
)

// Network observes TCP ports.
type Network interface {
	// Probe reports whether a port responds. An error means that this is unknown.
	Probe(ctx context.Context, address string, timeout time.Duration) (bool, error)
	// HasClientSince reports whether another machine is connected to the port of a local address,
	// and has sent data since the time. An error means that this is unknown.
	HasClientSince(address string, since time.Time) (bool, error)
}

// Checker checks the ports of its node, and probes those of other nodes at their request.
type Checker struct {
	peerv1.UnimplementedPortServiceServer
	Node      cairn.NodeID
	Addresses func() map[string]string // the host and port that clients use, by protocol
	Network   Network
	View      func() *fsm.View
	// CallPeer calls ProbePorts on another node.
	CallPeer func(context.Context, cairn.NodeID, *peerv1.ProbePortsRequest) (*peerv1.ProbePortsResponse, error)
	// WasFencedSince reports whether Cairn itself may have blocked the port since the time.
	WasFencedSince func(cairn.Protocol, time.Time) bool
	Record         func(cairn.LoopID, error)
	// TimeoutScale multiplies the interval and the timeouts.
	TimeoutScale int
}

type verdict int

const (
	unknown    verdict = iota
	reached            // by a peer or a client
	blocked            // only on this node
	restricted         // between the nodes, which operators may intend
)

type port struct {
	protocol  string
	address   string
	reachedBy map[cairn.NodeID]bool
	lostAt    time.Time // when peers first missed the port; zero while they reach it
	verdict   verdict
	rounds    int // consecutive rounds with that verdict
	isFailing bool
	// listErr is why the last round, which needed the clients, could not list them.
	listErr error
}

func (p *port) loopID() cairn.LoopID { return cairn.LoopID{Loop: cairn.LoopPort, Instance: p.protocol} }

func (p *port) observationID() cairn.LoopID {
	return cairn.LoopID{Loop: cairn.LoopObserve, Instance: "port " + p.protocol}
}

type responses map[cairn.NodeID]*peerv1.ProbePortsResponse

func (c *Checker) scale(d time.Duration) time.Duration {
	return d * time.Duration(max(1, c.TimeoutScale))
}

// ProbePorts implements peerv1.PortServiceServer. It skips the protocols that this node lacks,
// because the caller would have no port to compare with.
func (c *Checker) ProbePorts(ctx context.Context, request *peerv1.ProbePortsRequest) (*peerv1.ProbePortsResponse, error) {
	own := c.Addresses()
	results := collect(slices.Collect(maps.Keys(own)), func(protocol string) (bool, error) {
		return c.probe(ctx, request.GetAddresses()[protocol])
	})
	return &peerv1.ProbePortsResponse{Reached: results, Addresses: own}, nil
}

func (c *Checker) probe(ctx context.Context, address string) (bool, error) {
	if address == "" {
		return false, cairn.ErrNotFound
	}
	return c.Network.Probe(ctx, address, c.scale(probeTimeout))
}

// Run checks the node's ports until ctx is cancelled.
func (c *Checker) Run(ctx context.Context) {
	ports := make(map[string]*port)
	tick := time.NewTicker(c.scale(interval))
	defer tick.Stop()
	for {
		start, peers, addresses := time.Now(), c.choosePeers(), c.Addresses()
		c.updatePorts(ports, addresses)
		all := collect(peers, func(peer cairn.NodeID) (*peerv1.ProbePortsResponse, error) {
			ctx, cancel := context.WithTimeout(ctx, c.scale(interval))
			defer cancel()
			return c.CallPeer(ctx, peer, &peerv1.ProbePortsRequest{Addresses: addresses})
		})
		var running sync.WaitGroup
		for _, p := range ports {
			running.Go(func() { c.record(p, c.judge(ctx, p, all, start)) })
		}
		running.Wait()
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
	}
}

// updatePorts forgets the ports that the node has closed, and adds those that it has opened.
func (c *Checker) updatePorts(ports map[string]*port, addresses map[string]string) {
	for protocol, p := range ports {
		if addresses[protocol] != p.address {
			c.Record(p.loopID(), nil)
			c.Record(p.observationID(), nil)
			delete(ports, protocol)
		}
	}
	for protocol, address := range addresses {
		if ports[protocol] == nil {
			p := &port{protocol: protocol, address: address, reachedBy: make(map[cairn.NodeID]bool)}
			p.isFailing = c.View().LoopFailure(c.Node, p.loopID()) != nil
			ports[protocol] = p
		}
	}
}

// choosePeers returns the nodes that follow this one in a ring, which spreads the probes evenly.
func (c *Checker) choosePeers() (peers []cairn.NodeID) {
	for node := range c.View().StorageNodes() {
		if node.ID != c.Node && node.State == cairn.NodeUp && node.CommandVersion >= fsm.ServiceChecksVersion {
			peers = append(peers, node.ID)
		}
	}
	slices.Sort(peers)
	next, _ := slices.BinarySearch(peers, c.Node)
	return slices.Concat(peers[next:], peers[:next])[:min(len(peers), maxPeers)]
}

// judge returns the verdict of a round that began at start.
func (c *Checker) judge(ctx context.Context, p *port, all responses, start time.Time) verdict {
	var lostBy []cairn.NodeID
	isReached := false
	p.listErr = nil
	for peer, response := range all {
		if ok, isKnown := response.GetReached()[p.protocol]; ok {
			p.reachedBy[peer], isReached = true, true
		} else if isKnown && (p.reachedBy[peer] || p.isFailing) {
			lostBy = append(lostBy, peer)
		}
	}
	switch {
	case isReached:
		p.lostAt = time.Time{}
		return reached
	case len(lostBy) == 0 || c.WasFencedSince(cairn.Protocol(p.protocol), start):
		return unknown
	case p.lostAt.IsZero():
		p.lostAt = time.Now()
	}
	theirs := collect(lostBy, func(peer cairn.NodeID) (bool, error) { return c.probe(ctx, all[peer].GetAddresses()[p.protocol]) })
	switch {
	case len(theirs) == 0:
		return unknown
	case !slices.Contains(slices.Collect(maps.Values(theirs)), true):
		return restricted
	}
	switch hasClient, err := c.Network.HasClientSince(p.address, p.lostAt); {
	case err != nil:
		p.listErr = fmt.Errorf("%s: other nodes no longer reach %s, and it is unknown whether clients do: %w", p.protocol, p.address, err)
		return unknown
	case hasClient:
		return reached
	}
	return blocked
}

// record counts a verdict, and reports the state of the port.
func (c *Checker) record(p *port, v verdict) {
	c.Record(p.observationID(), p.listErr)
	if v != p.verdict {
		p.verdict, p.rounds = v, 0
	}
	switch p.rounds++; {
	case v == blocked && p.rounds >= failureRounds:
		p.isFailing = true
	case v == restricted && p.rounds >= recoveryRounds:
		clear(p.reachedBy) // Otherwise this node would be blamed when another one lifts the rule.
		p.isFailing = false
	case v == reached && p.rounds >= recoveryRounds:
		p.isFailing = false
	}
	switch {
	case !p.isFailing:
		c.Record(p.loopID(), nil)
	case v == blocked: // A failure that no peer confirms after a restart expires in the reporter.
		c.Record(p.loopID(), fmt.Errorf("%s: other nodes no longer reach %s", p.protocol, p.address))
	}
}

// collect calls get for all keys concurrently, and returns the results of the calls that succeed.
func collect[K comparable, V any](keys []K, get func(K) (V, error)) map[K]V {
	var mu sync.Mutex
	var running sync.WaitGroup
	results := make(map[K]V)
	for _, key := range keys {
		running.Go(func() {
			if value, err := get(key); err == nil {
				mu.Lock()
				defer mu.Unlock()
				results[key] = value
			}
		})
	}
	running.Wait()
	return results
}
