package cluster

import (
	"context"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
)

// maxLeaseLapses is how often the lease may lapse on a slow link before the heartbeats pause.
const maxLeaseLapses = 3

// slowLink detects that a leader's responses arrive too late for a continuous lease. The leader still
// gets heartbeats and sees the node as up, so its shares would be neither served nor failed over.
type slowLink struct {
	leader cairn.NodeID
	ttl    time.Duration

	mu      sync.Mutex
	lapses  int // since the last timely response
	lapseAt time.Duration
}

// record notes how long a heartbeat has waited for its response. It counts one lapse for each lease
// duration, because a single pause delays several responses.
func (s *slowLink) record(now, waited time.Duration, hasLease bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case waited < s.ttl/2:
		s.lapses = 0
	case !hasLease && (s.lapses == 0 || now-s.lapseAt >= s.ttl):
		s.lapses, s.lapseAt = s.lapses+1, now
	}
}

// takeVerdict reports whether the link is too slow, and then starts counting again.
func (s *slowLink) takeVerdict() (isTooSlow bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if isTooSlow = s.lapses >= maxLeaseLapses; isTooSlow {
		s.lapses = 0
	}
	return isTooSlow
}

// pauseHeartbeats waits until the leader must have marked this node as down.
func (n *Node) pauseHeartbeats(ctx context.Context) {
	terms := n.config.Timing.Lease
	n.config.Logger.Warn("node: the leader's responses arrive too late for a lease; pausing heartbeats, so that shares fail over")
	select {
	case <-time.After(2 * (terms.TTL + terms.Margin)):
	case <-ctx.Done():
	}
}
