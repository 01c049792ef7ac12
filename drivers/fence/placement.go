package fence

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
)

// placementInterval is how often renewals check the placement of the addresses.
const placementInterval = time.Second

// placement is how a service address is configured on this machine.
type placement struct {
	iface string
	// prefix is never longer than that of the node's own address, whose route it would override.
	prefix netip.Prefix
	// hasOwnSubnet is set if an address of the node has the same subnet, and so provides the route.
	hasOwnSubnet bool
}

// place chooses the placement of an address. own is the node's address beside it, if it has one.
func (a *Addresses) place(links []link, address netip.Prefix) (p placement, own netip.Addr, err error) {
	p = placement{iface: a.Interface, prefix: address}
	for _, link := range links {
		for _, info := range link.Addresses {
			switch {
			case info.isService():
			case info.Local == address.Addr():
				return placement{}, own, fmt.Errorf("is configured on %s, and not by Cairn: %w", link.Name, cairn.ErrExists)
			case !p.hasOwnSubnet && (p.iface == "" || p.iface == link.Name) && info.prefix().Contains(address.Addr()):
				bits := min(info.Length, address.Bits())
				p, own = placement{link.Name, netip.PrefixFrom(address.Addr(), bits), bits == info.Length}, info.Local
			}
		}
	}
	if p.iface == "" {
		err = fmt.Errorf("no interface of this node has an address in the same network; name one in the key interface of the protocol's section: %w", cairn.ErrPrecondition)
	}
	return p, own, err
}

// assignmentOf returns the assignment of an address, or prepares a new one. a.mu is held.
func (a *Addresses) assignmentOf(ctx context.Context, address netip.Prefix) (*assignment, error) {
	if h := a.assigned[address]; h != nil && time.Since(a.placedAt) < placementInterval {
		return h, nil
	}
	links, err := a.listLinks(ctx)
	if err != nil {
		return nil, err
	}
	a.placedAt = time.Now()
	if err := a.removeMisplaced(ctx, links); err != nil || a.assigned[address] != nil {
		return a.assigned[address], err
	}
	p, _, err := a.place(links, address)
	if err == nil {
		err = a.protect(p)
	}
	return &assignment{placement: p, announcementsLeft: announcements}, err
}

func (a *Addresses) protect(p placement) error {
	if a.Protect == nil || !p.prefix.Addr().Is4() {
		return nil
	}
	return a.Protect(p.iface)
}

// removeMisplaced removes the addresses whose interface has changed, as in a restart of the network.
// Their next renewal adds them again. a.mu is held.
func (a *Addresses) removeMisplaced(ctx context.Context, links []link) error {
	for address, h := range a.assigned {
		p, own, err := a.place(links, address)
		if err == nil && p == h.placement && !p.precedes(links, own) {
			continue
		}
		// An interface that was created again has lost the setting.
		if slices.ContainsFunc(links, func(l link) bool { return l.Name == h.iface }) {
			if err := a.protect(h.placement); err != nil {
				return err
			}
		}
		if err := a.remove(ctx, links, address); err != nil {
			return err
		}
		delete(a.assigned, address)
	}
	return nil
}

// precedes reports whether the address comes before the node's own in an IPv4 subnet. The first one is
// the source of outgoing connections.
func (p placement) precedes(links []link, own netip.Addr) bool {
	return p.hasOwnSubnet && own.Is4() && slices.ContainsFunc(links, func(l link) bool {
		first := slices.IndexFunc(l.Addresses, func(c addrInfo) bool { return c.Local == own || c.prefix() == p.prefix })
		return first >= 0 && l.Addresses[first].Local != own
	})
}
