package cluster

import (
	"sync"
	"time"
)

// marginWindow is the length of the time windows in which the lowest remaining lease time is
// tracked. A low value is remembered for one to two windows.
const marginWindow = 30 * time.Second

// leaseMargin tracks the minimum remaining lease time seen at renewal, in the current and the
// previous window.
type leaseMargin struct {
	mu                sync.Mutex
	windowStart       time.Duration
	current, previous time.Duration
}

func (m *leaseMargin) recordRenewal(at, left time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.rotateWindow(at)
	m.current = min(m.current, left)
}

func (m *leaseMargin) minRemaining(at time.Duration) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.rotateWindow(at)
	return min(m.current, m.previous)
}

// rotateWindow starts a new window if the current one has elapsed.
func (m *leaseMargin) rotateWindow(at time.Duration) {
	const none = 1<<63 - 1
	switch age := at - m.windowStart; {
	case m.windowStart == 0 || age >= 2*marginWindow:
		m.windowStart, m.current, m.previous = at, none, none
	case age >= marginWindow:
		m.windowStart, m.current, m.previous = at, none, m.current
	}
}

// LeaseMargin reports how close this node came to losing its lease. It returns the smallest
// remaining lease time at any renewal in the last half minute, or the current remaining time if
// that is smaller. Zero or less means that the lease expired.
func (n *Node) LeaseMargin() time.Duration {
	return min(n.margin.minRemaining(n.config.Clock()), n.LeaseLeft())
}
