package client

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
)

const (
	// probeTimeout limits a health check, and so how long a silent node counts as serving.
	probeTimeout = connectTimeout
	// probeInterval is the minimum time between two health checks of a node.
	probeInterval = time.Second
	// fallbackDelay is the head start of the configured nodes over the learned ones.
	fallbackDelay = 300 * time.Millisecond
	// searchTimeout is how long a client looks for a better node once one has responded.
	searchTimeout = time.Second
)

// fitness ranks the nodes by the result of their last health check or failed call.
type fitness int

const (
	unreachable fitness = iota
	responding          // It has no leader, or has failed a call. Some calls still work.
	serving
)

// node is a connection to one address. nodeSet.mu guards the fields after conn.
type node struct {
	address string
	conn    *grpc.ClientConn

	fitness   fitness
	checkedAt time.Time
	isProbing bool
}

// isServing also covers a node that has closed the connection since its last health check.
func (n *node) isServing() bool {
	return n.fitness == serving && n.conn.GetState() == connectivity.Ready
}

// nodeSet chooses the node for each call. It uses the learned nodes only while no configured one is
// serving, because they may be behind NAT, or bypass a load balancer.
type nodeSet struct {
	connect func(address string) (*grpc.ClientConn, error)

	mu                  sync.Mutex
	configured, learned []*node // replaced, never modified
	// byAddress also retains removed nodes, whose calls may be in progress. gRPC stops connecting
	// to them once they are idle.
	byAddress map[string]*node
	turn      int
	changed   chan struct{} // closed and replaced when a health check ends
	isClosed  bool
}

func newNodeSet(addresses []string, connect func(string) (*grpc.ClientConn, error)) (*nodeSet, error) {
	s := &nodeSet{connect: connect, byAddress: make(map[string]*node), changed: make(chan struct{})}
	var err error
	if s.configured, err = s.nodesAt(addresses); err != nil {
		return nil, errors.Join(err, s.close())
	}
	return s, nil
}

// nodesAt returns the nodes with these addresses, except for the configured ones. The caller must
// hold s.mu.
func (s *nodeSet) nodesAt(addresses []string) (nodes []*node, _ error) {
	for _, address := range addresses {
		if s.byAddress[address] == nil {
			conn, err := s.connect(address)
			if err != nil {
				return nil, err
			}
			s.byAddress[address] = &node{address: address, conn: conn}
		}
		if n := s.byAddress[address]; !slices.Contains(s.configured, n) && !slices.Contains(nodes, n) {
			nodes = append(nodes, n)
		}
	}
	return nodes, nil
}

// setLearned replaces the learned nodes. It does not connect to them.
func (s *nodeSet) setLearned(addresses []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isClosed {
		return
	}
	if nodes, err := s.nodesAt(addresses); err == nil { // Otherwise the previous nodes remain.
		s.learned = nodes
	}
}

// hasChoice reports whether more than one node is known.
func (s *nodeSet) hasChoice() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.configured)+len(s.learned) > 1
}

// pick returns the fittest node, and takes turns among equal ones. If none responds, it returns a
// configured one, on which the call then fails with the cause.
func (s *nodeSet) pick(ctx context.Context) *node {
	isChoice, start := s.hasChoice(), time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	if !isChoice {
		return s.configured[0]
	}
	s.turn++
	s.startProbes(s.configured)
	isProbing := func(n *node) bool { return n.isProbing }
	for hasFallenBack := false; ; {
		if n := s.next((*node).isServing); n != nil {
			return n
		}
		waited := time.Since(start)
		if !hasFallenBack && (waited >= fallbackDelay || !slices.ContainsFunc(s.configured, isProbing)) {
			hasFallenBack = true
			s.startProbes(s.learned)
		}
		best := s.next(func(n *node) bool { return n.fitness == responding })
		isPending := slices.ContainsFunc(s.configured, isProbing) || slices.ContainsFunc(s.learned, isProbing)
		if !isPending || ctx.Err() != nil || best != nil && waited >= searchTimeout {
			if best == nil {
				return s.configured[s.turn%len(s.configured)]
			}
			return best
		}
		changed := s.changed
		s.mu.Unlock()
		select {
		case <-changed:
		case <-time.After(fallbackDelay / 3):
		case <-ctx.Done():
		}
		s.mu.Lock()
	}
}

// next returns the matching node whose turn it is, or nil. The caller must hold s.mu.
func (s *nodeSet) next(matches func(*node) bool) *node {
	for _, nodes := range [][]*node{s.configured, s.learned} {
		if found := slices.DeleteFunc(slices.Clone(nodes), func(n *node) bool { return !matches(n) }); len(found) > 0 {
			return found[s.turn%len(found)]
		}
	}
	return nil
}

// startProbes checks the nodes that are not serving, in the background. The caller must hold s.mu.
func (s *nodeSet) startProbes(nodes []*node) {
	for _, n := range nodes {
		// A node that was serving has lost its connection, perhaps only because it was idle.
		if n.isServing() || n.isProbing || n.fitness != serving && time.Since(n.checkedAt) < probeInterval {
			continue
		}
		n.isProbing = true
		go func() {
			result := n.probe(context.Background())
			s.mu.Lock()
			defer s.mu.Unlock()
			n.fitness, n.checkedAt, n.isProbing = result, time.Now(), false
			close(s.changed)
			s.changed = make(chan struct{})
		}()
	}
}

func (n *node) probe(ctx context.Context) fitness {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	response, err := healthpb.NewHealthClient(n.conn).Check(ctx, &healthpb.HealthCheckRequest{})
	switch code := status.Code(err); {
	case code == codes.Unavailable, code == codes.DeadlineExceeded, code == codes.Canceled:
		return unreachable
	case err == nil && response.GetStatus() != healthpb.HealthCheckResponse_SERVING:
		return responding
	}
	// gRPC admits calls before it publishes the state Ready, which isServing requires.
	n.conn.WaitForStateChange(ctx, connectivity.Connecting)
	return serving // The call itself reports other errors, such as a revoked certificate.
}

// demote makes the next calls prefer other nodes, until this one has passed a health check.
func (s *nodeSet) demote(n *node, to fitness) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n.fitness, n.checkedAt = to, time.Now()
}

// isReplaceable reports whether a node has stopped serving while another one serves.
func (s *nodeSet) isReplaceable(ctx context.Context, n *node) bool {
	result := n.probe(ctx)
	if result == serving || ctx.Err() != nil {
		return false
	}
	s.demote(n, result)
	// The others may have failed with it, for example by losing the same leader.
	other := s.pick(ctx)
	return other != n && other.probe(ctx) == serving
}

func (s *nodeSet) close() (err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isClosed = true
	for _, n := range s.byAddress {
		err = errors.Join(err, n.conn.Close())
	}
	return err
}
