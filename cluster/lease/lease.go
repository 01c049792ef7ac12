// Package lease implements a node's time-limited right to write, and the leader's record of granted
// leases.
//
// The leader has a Table, and every node has a Holder. Both use a Clock that keeps running during
// suspend. The package starts no goroutines, sends nothing and commits nothing; the caller
// transports heartbeats and drives all checks.
//
// These rules make leases safe, where TTL is the lease duration:
//
//   - A holder counts its lease from the time it sent the heartbeat, minus the age of the leader's
//     proof of leadership. A lease therefore expires at most TTL after a moment at which its
//     grantor was the only leader, regardless of network delays and process pauses.
//   - A new leader's table gives every node a full TTL before the node can be fenced. By then all
//     leases of earlier leaders have expired.
//   - A node is fenced TTL + Margin after its last heartbeat arrived. A fenced node gets no lease
//     until the cluster has committed that it is up again.
//   - A running node may lose its roles only after its lease was withheld and has expired.
//   - A lease requires a current state. A node gets one only after it has applied the entry that
//     marks it as up, and all entries committed before the leader's term. Its earlier roles may
//     have moved to other nodes while it was fenced.
package lease

import (
	"fmt"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
)

// Clock returns a monotonic time that includes suspend. Only differences between readings are
// meaningful.
type Clock func() time.Duration

// Boottime returns the current reading of CLOCK_BOOTTIME.
func Boottime() time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts); err != nil {
		panic(fmt.Sprintf("lease: CLOCK_BOOTTIME: %v", err)) // Linux has supported this clock since 2.6.39.
	}
	return time.Duration(ts.Nano())
}

// Terms holds the lease durations, on which all nodes must agree.
type Terms struct {
	TTL    time.Duration // duration of a lease
	Margin time.Duration // extra wait before an unresponsive node is fenced, to allow for clock drift
}

// Holder is a node's own lease. The zero value holds no lease.
type Holder struct {
	mu    sync.Mutex
	until time.Duration
	held  bool
}

// Grant extends the lease so that it expires at time (sent - age + ttl). The sent parameter is the
// heartbeat's send time. The age parameter is how long before responding the leader last proved its
// leadership. A late response never shortens the lease.
func (h *Holder) Grant(sent, age, ttl time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if until := sent - age + ttl; !h.held || until > h.until {
		h.until, h.held = until, true
	}
}

// Revoke ends the lease immediately. The node calls it when the leader reports that the node is
// fenced.
func (h *Holder) Revoke() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.held = false
}

// Left returns the remaining lease time. The node must not write if it is zero or negative.
func (h *Holder) Left(now time.Duration) time.Duration {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.held {
		return 0
	}
	return h.until - now
}

// Table tracks the leases of all nodes during one leader's term.
type Table struct {
	terms      Terms
	clock      Clock
	startedAt  time.Duration
	startIndex uint64 // log index at which the term started

	mu    sync.Mutex
	nodes map[cairn.NodeID]*nodeLease
}

type nodeLease struct {
	lastHeartbeat time.Duration
	fenced        bool
	withheld      int    // number of Withhold calls that still block this node's lease renewal
	requiredIndex uint64 // log index that the node must apply before it gets a lease
}

// NewTable returns the table for a term that starts now. state is the log index that the leader has
// applied.
func NewTable(terms Terms, clock Clock, state uint64) *Table {
	return &Table{terms: terms, clock: clock, startedAt: clock(), startIndex: state, nodes: make(map[cairn.NodeID]*nodeLease)}
}

func (t *Table) getOrCreate(node cairn.NodeID) *nodeLease {
	e := t.nodes[node]
	if e == nil {
		e = &nodeLease{lastHeartbeat: t.startedAt, requiredIndex: t.startIndex}
		t.nodes[node] = e
	}
	return e
}

// RecordHeartbeat records a heartbeat from a node that had applied the given log index, and reports
// whether the node may be granted a lease. It may not while it is fenced, while its lease is
// withheld, or before it has applied the required index. Only a fenced node must give up a lease
// that it still holds.
func (t *Table) RecordHeartbeat(node cairn.NodeID, applied uint64) (grant, fenced bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	e := t.getOrCreate(node)
	e.lastHeartbeat = t.clock()
	return !e.fenced && e.withheld == 0 && applied >= e.requiredIndex, e.fenced
}

// SinceHeartbeat returns the time since the node's last heartbeat, or since the start of the term
// if there was none.
func (t *Table) SinceHeartbeat(node cairn.NodeID) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.clock() - t.getOrCreate(node).lastHeartbeat
}

// FenceIfSilent fences a node that is committed as up if its heartbeats have stopped for longer
// than TTL + Margin. It reports whether the node is fenced, in which case the caller must commit
// that it is down. The node then gets no lease until RecordCommit marks it as up.
func (t *Table) FenceIfSilent(node cairn.NodeID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	e := t.getOrCreate(node)
	if t.clock()-e.lastHeartbeat > t.terms.TTL+t.terms.Margin {
		e.fenced = true
	}
	return e.fenced
}

// HasReturned reports whether a node that is committed as down sends heartbeats again, in which
// case the caller should commit that it is up. The node stays fenced until RecordCommit.
func (t *Table) HasReturned(node cairn.NodeID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	e := t.getOrCreate(node)
	e.fenced = true
	return e.lastHeartbeat > t.startedAt && t.clock()-e.lastHeartbeat < t.terms.TTL
}

// RecordCommit records that the log entry at index marked the node as up or down. Marking it as up
// lifts the fence.
func (t *Table) RecordCommit(node cairn.NodeID, up bool, index uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	e := t.getOrCreate(node)
	e.fenced, e.requiredIndex = !up, max(e.requiredIndex, index)
}

// Withhold denies the node new leases until Release. It reports whether the node may still hold a
// lease, which lasts at most TTL on a correct clock.
func (t *Table) Withhold(node cairn.NodeID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	e := t.getOrCreate(node)
	e.withheld++
	return !e.fenced
}

// Release undoes one Withhold. The node gets a lease again once it has applied the log entry at
// index.
func (t *Table) Release(node cairn.NodeID, index uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	// The entry is nil if Table.Forget has dropped the node since the Withhold call.
	if e := t.nodes[node]; e != nil && e.withheld > 0 {
		e.withheld--
		e.requiredIndex = max(e.requiredIndex, index)
	}
}

// Forget drops the record of a node that was removed from the cluster.
func (t *Table) Forget(node cairn.NodeID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.nodes, node)
}
