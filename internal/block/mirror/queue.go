package mirror

import (
	"cmp"
	"encoding/json"
	"math/bits"
	"slices"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
)

// This file limits how many volumes catch up concurrently on a node.

// kindQueue is a query with a ticket. It returns 1 if the catch-up must wait. Only a primary that has a
// record of changes sends it.
const kindQueue kind = 46

const (
	maxCatchUps = 4
	// A catch-up with up to shortCatchUp bytes left neither waits nor counts.
	shortCatchUp = 64 << 20
	// No catch-up waits for one that has muchLonger times as much left.
	muchLonger = 16
)

// A ticket describes a catch-up to the nodes of its primary and its mirror.
type ticket struct {
	Volume   cairn.ShareID
	Mirror   cairn.ReplicaID
	IsUrgent bool
	Bytes    int64 // that are left to compare; 0 withdraws the ticket
	expiry   time.Time
}

// precedes has no cycles and is the same on all nodes, so some catch-up is first on both of its nodes.
func (t ticket) precedes(other ticket) bool {
	if t.IsUrgent != other.IsUrgent {
		return t.IsUrgent && t.Bytes/muchLonger < other.Bytes
	}
	// With exact sizes, each of many equal catch-ups would be ahead of the older tickets of the others.
	return cmp.Or(bits.Len64(uint64(t.Bytes))-bits.Len64(uint64(other.Bytes)), cmp.Compare(t.Mirror, other.Mirror)) < 0
}

// Queue orders the catch-ups that a node sends or receives. The zero value is ready to use.
type Queue struct {
	mu      sync.Mutex
	tickets map[cairn.ReplicaID]ticket
}

// renew stores a ticket for a while. A catch-up that hangs then blocks no other.
func (q *Queue) renew(t ticket, lifetime time.Duration) (mustWait bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if t.Bytes <= 0 {
		delete(q.tickets, t.Mirror)
		return false
	}
	if q.tickets == nil {
		q.tickets = make(map[cairn.ReplicaID]ticket)
	}
	now := time.Now()
	t.expiry = now.Add(lifetime)
	q.tickets[t.Mirror] = t
	var ahead []cairn.ShareID
	for id, other := range q.tickets {
		if now.After(other.expiry) {
			delete(q.tickets, id)
		} else if other.Volume != t.Volume && other.precedes(t) && !slices.Contains(ahead, other.Volume) {
			if ahead = append(ahead, other.Volume); len(ahead) == maxCatchUps {
				return true
			}
		}
	}
	return false
}

func (r *Replica) renewTicket(t ticket) (mustWait bool) {
	return r.cfg.Queue.renew(t, patientTimeouts*r.cfg.Timeout)
}

// withdrawTicket follows each stream. Mirrors that fail repeatedly, as on a full pool, would otherwise
// keep their places forever.
func (r *Replica) withdrawTicket(mirror cairn.ReplicaID) { r.renewTicket(ticket{Mirror: mirror}) }

func (r *Replica) answerTicket(m *message) ([]byte, error) {
	var t ticket
	if json.Unmarshal(m.payload, &t) != nil {
		return nil, protocolError("a ticket is malformed")
	}
	if r.renewTicket(t) {
		return []byte{1}, nil
	}
	return nil, nil
}

// awaitQueues waits while too many other volumes go first. An asynchronous standby takes no part, because
// its transfers recur forever, and its link may be slow.
func (c *comparison) awaitQueues() {
	if c.peer.IsAsync || !c.mustWait() {
		return
	}
	p, start := c.p, time.Now()
	p.mu.Lock()
	c.isQueued = true
	wasLosing, debt, skipped := c.isLosing, c.debt, c.skipped
	c.wakeHosts()
	p.mu.Unlock()
	for isWaiting := true; isWaiting; {
		isWaiting = sleep(c.ctx, c.renewalInterval()) && c.mustWait()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	// The wait says nothing about the mirror's speed.
	if c.isQueued, c.isLosing, c.debt = false, wasLosing, debt; c.skipped != skipped {
		c.skipped = ""
	}
	c.forecast.sampledAt = c.forecast.sampledAt.Add(time.Since(start))
}

func (l *link) renewalInterval() time.Duration { return l.p.r.cfg.Timeout / 2 }

// mustWait renews or withdraws the ticket on both nodes, if that is due.
func (c *comparison) mustWait() bool {
	p := c.p
	p.mu.Lock()
	t := ticket{Volume: p.r.cfg.Volume, Mirror: c.peer.Replica, IsUrgent: c.isUrgent(), Bytes: c.mirror.status.Total - c.mirror.status.Compared}
	// Some pools cannot delete a snapshot until the pass has closed it.
	isDeleted := c.from.id != "" && !slices.Contains(p.snapshots, c.from.id)
	p.mu.Unlock()
	switch isShort := t.Bytes <= p.r.cfg.shortCatchUp; {
	case isDeleted, isShort && c.renewedAt.IsZero(), !isShort && time.Since(c.renewedAt) < c.renewalInterval():
		return false
	case isShort:
		t.Bytes, c.renewedAt = 0, time.Time{}
	default:
		c.renewedAt = time.Now()
	}
	var reply []byte
	if p.r.data.Changes() != nil {
		text, _ := json.Marshal(t)                                  // It has only strings and numbers.
		reply, _ = c.query(message{kind: kindQueue, payload: text}) // The next request notices a broken link.
	}
	return p.r.renewTicket(t) || len(reply) > 0
}
