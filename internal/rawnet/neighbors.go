package rawnet

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/mdlayher/socket"
)

const (
	// maxARPRate is the number of ARP packets that a node sends in any second, unless clients wait.
	// Dynamic ARP inspection disables a switch port above 15, which includes the kernel's packets.
	maxARPRate = 8
	// maxRepeatRate leaves room for probes and first announcements.
	maxRepeatRate = 4
)

// Neighbors sends the announcements and probes of a node, and limits their rate. The zero value is
// ready for use. All calls must come from one network namespace.
type Neighbors struct {
	mu     sync.Mutex
	sentAt []time.Time // of the ARP packets of the last second
	// arp sends all announcements, because closing a packet socket takes many milliseconds.
	arp *socket.Conn
}

// Close releases the socket of the announcements.
func (n *Neighbors) Close() error {
	n.mu.Lock()
	defer n.mu.Unlock()
	conn := n.arp
	if n.arp = nil; conn == nil {
		return nil
	}
	return conn.Close()
}

// MayAnnounce reports whether the rate allows the announcement of an IPv4 address now.
func (n *Neighbors) MayAnnounce(isRepeat bool) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if isRepeat {
		return n.countRecent()+packetsPerAnnouncement <= maxRepeatRate
	}
	return n.countRecent()+packetsPerAnnouncement <= maxARPRate
}

// countRecent returns the number of ARP packets in the last second. n.mu is held.
func (n *Neighbors) countRecent() int {
	now := time.Now()
	n.sentAt = slices.DeleteFunc(n.sentAt, func(at time.Time) bool { return now.Sub(at) >= time.Second })
	return len(n.sentAt)
}

// tryReserve counts an ARP packet if the rate allows it. Otherwise it returns how long to wait.
func (n *Neighbors) tryReserve() (wait time.Duration, isReserved bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if count := n.countRecent(); count >= maxARPRate {
		return time.Until(n.sentAt[count-maxARPRate].Add(time.Second)), false
	}
	n.sentAt = append(n.sentAt, time.Now())
	return 0, true
}

// reserve waits until the rate allows an ARP packet, and counts it.
func (n *Neighbors) reserve(ctx context.Context) error {
	for {
		wait, isReserved := n.tryReserve()
		if isReserved {
			return nil
		}
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}
