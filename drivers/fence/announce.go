package fence

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/cairn-storage/cairn/internal/rawnet"
)

const (
	// announcements is how many times a new address is announced to the neighbors. One is not enough:
	// it may be lost, and the address's previous node may still answer ARP requests afterwards.
	announcements    = 6
	announceInterval = time.Second
	// If the rate delays the announcements beyond repeatPeriod, one repeat is enough.
	repeatPeriod = 10 * time.Second
)

// Announce tells the neighbors that an address has moved to this interface. It sends a gratuitous
// ARP request (RFC 5227), or an unsolicited neighbor advertisement with the override flag (RFC
// 4861), and a variant that passes bridges with neigh_suppress. It needs CAP_NET_RAW.
func Announce(iface string, address netip.Addr) error {
	var neighbors rawnet.Neighbors
	return errors.Join(neighbors.Announce(iface, address), neighbors.Close())
}

// announceDue sends the announcements that are due. Those for which clients wait come first, and
// ignore the rate. The others take turns.
func (a *Addresses) announceDue() {
	a.mu.Lock()
	defer a.mu.Unlock()
	var paced []*assignment
	now := time.Now()
	for _, h := range a.assigned {
		address := h.prefix.Addr()
		switch {
		case h.announced == announcements || now.Before(h.announceAt):
		case h.announced > 1 && now.Sub(h.addedAt) > repeatPeriod:
		case a.MayAnnounce == nil || address.Is6() || a.HasWaitingClients != nil && a.HasWaitingClients(address):
			a.announce(h)
		default:
			paced = append(paced, h)
		}
	}
	if len(paced) == 0 || !a.MayAnnounce(!slices.ContainsFunc(paced, func(h *assignment) bool { return h.announced == 0 })) {
		return
	}
	slices.SortFunc(paced, func(x, y *assignment) int {
		return cmp.Or(cmp.Compare(x.announced, y.announced), x.announceAt.Compare(y.announceAt))
	})
	for _, h := range paced {
		if !a.MayAnnounce(h.announced > 0) {
			return
		}
		a.announce(h)
	}
}

// announce does nothing after the lease, when another node may have the address. a.mu is held.
func (a *Addresses) announce(h *assignment) {
	if !time.Now().Before(h.leasedUntil) {
		return
	}
	h.announceAt, h.announceErr = time.Now().Add(announceInterval), nil
	if err := a.Announce(h.iface, h.prefix.Addr()); err != nil {
		h.announceErr = fmt.Errorf("announce: %w", err)
	} else {
		h.announced++
	}
}

// AwaitsAnnouncement reports whether an address was added, but the rate has not yet allowed its first
// announcement. Neighbors may still send to its previous node.
func (a *Addresses) AwaitsAnnouncement(address netip.Prefix) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	h := a.assigned[address]
	return h != nil && h.announced == 0 && h.announceErr == nil
}
