package fence

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/rawnet"
)

// placementInterval is how often AddOrRenew checks the placement of the addresses.
const placementInterval = time.Second

// placement is how a service address is configured on this machine.
type placement struct {
	iface string
	index int // of the interface; 0 if it does not exist
	// prefix is never longer than that of the node's own address, whose route it would override.
	prefix netip.Prefix
	// hasOwnSubnet is set if an address of the node has the same subnet, and so provides the route.
	hasOwnSubnet bool
}

type placedAddress struct {
	address netip.Prefix
	placement
}

// place chooses the placement of an address. own is the node's address beside it, if it has one.
func (a *Addresses) place(links []rawnet.Link, address netip.Prefix) (p placement, own netip.Addr, err error) {
	p = placement{iface: a.Interface, prefix: address}
	for _, link := range links {
		if link.Name == p.iface {
			p.index = link.Index
		}
		for _, found := range link.Addresses {
			switch {
			case isService(found):
			case found.Prefix.Addr() == address.Addr():
				return placement{}, own, fmt.Errorf("is configured on %s, and not by Cairn: %w", link.Name, cairn.ErrExists)
			case !found.Prefix.Contains(address.Addr()):
			case !p.hasOwnSubnet && (p.iface == "" || p.iface == link.Name),
				// As in routing, the narrower of two subnets wins.
				(a.Interface == "" || a.Interface == link.Name) && p.prefix.Bits() < found.Prefix.Bits() && found.Prefix.Bits() <= address.Bits():
				bits := min(found.Prefix.Bits(), address.Bits())
				p, own = placement{link.Name, link.Index, netip.PrefixFrom(address.Addr(), bits), bits == found.Prefix.Bits()}, found.Prefix.Addr()
			}
		}
	}
	if p.iface == "" {
		err = fmt.Errorf("no interface of this node has an address in the same network; name one in the key interface of the protocol's section: %w", cairn.ErrPrecondition)
	}
	return p, own, err
}

// withoutServices returns the interfaces with only the node's own addresses, so that placing an
// address does not take longer with each service address.
func withoutServices(links []rawnet.Link) []rawnet.Link {
	links = slices.Clone(links)
	for i := range links {
		links[i].Addresses = slices.DeleteFunc(slices.Clone(links[i].Addresses), isService)
	}
	return links
}

// placeAll returns the placements of the addresses, and why the others have none. a.mu is held.
func (a *Addresses) placeAll(ctx context.Context, addresses []netip.Prefix, maxAge time.Duration) ([]placedAddress, map[netip.Prefix]error) {
	var own []rawnet.Link
	var listErr error
	if time.Since(a.placedAt) >= maxAge || slices.ContainsFunc(addresses, func(p netip.Prefix) bool { return a.assigned[p] == nil }) {
		own, listErr = a.checkPlacements(ctx)
	}
	placed, failures := make([]placedAddress, 0, len(addresses)), make(map[netip.Prefix]error)
	isProtected := make(map[string]bool)
	for _, address := range addresses {
		h := a.assigned[address]
		if listErr != nil {
			failures[address] = listErr
			continue
		} else if h != nil {
			placed = append(placed, placedAddress{address, h.placement})
			continue
		}
		p, _, err := a.place(own, address)
		if err == nil {
			err = a.protect(p, isProtected)
		}
		if err != nil {
			failures[address] = err
		} else {
			placed = append(placed, placedAddress{address, p})
		}
	}
	return placed, failures
}

// protect calls Protect for the interface of an IPv4 address, unless isProtected has it.
func (a *Addresses) protect(p placement, isProtected map[string]bool) error {
	if a.Protect == nil || !p.prefix.Addr().Is4() || isProtected[p.iface] {
		return nil
	}
	err := a.Protect(p.iface)
	isProtected[p.iface] = err == nil
	return err
}

// checkPlacements forgets the addresses that are missing or misplaced, so that their next renewal adds
// and announces them again. It returns the node's own addresses. a.mu is held.
func (a *Addresses) checkPlacements(ctx context.Context) ([]rawnet.Link, error) {
	links, err := a.table().list(ctx)
	if errors.Is(err, rawnet.ErrInterrupted) { // The next renewal checks instead.
		return withoutServices(links), nil
	} else if err != nil {
		return nil, err
	}
	a.placedAt = time.Now()
	own := withoutServices(links)
	return own, a.removeMisplaced(ctx, links, own)
}

// removeMisplaced removes the addresses whose interface has changed, as in a restart of the network.
func (a *Addresses) removeMisplaced(ctx context.Context, links, ownLinks []rawnet.Link) error {
	type slot struct {
		iface   string
		address netip.Addr
	}
	order := make(map[slot]int, len(a.assigned))
	for _, link := range links {
		for i, found := range link.Addresses {
			order[slot{link.Name, found.Prefix.Addr()}] = i
		}
	}
	misplaced, isProtected := make(map[netip.Addr]bool), make(map[string]bool)
	for address, h := range a.assigned {
		position, isPresent := order[slot{h.iface, address.Addr()}]
		p, own, err := a.place(ownLinks, address)
		// The first address of an IPv4 subnet is the source of outgoing connections.
		precedesOwn := p.hasOwnSubnet && own.Is4() && position < order[slot{p.iface, own}]
		if isPresent && err == nil && p == h.placement && !precedesOwn {
			continue
		}
		// An interface that was created again has lost the setting.
		if slices.ContainsFunc(links, func(l rawnet.Link) bool { return l.Name == h.iface }) {
			if err := a.protect(h.placement, isProtected); err != nil {
				return err
			}
		}
		if !isPresent && !h.mayExpire {
			a.recordLapse(address)
		}
		misplaced[address.Addr()] = true
	}
	if err := a.remove(ctx, links, misplaced); err != nil {
		return err
	}
	maps.DeleteFunc(a.assigned, func(address netip.Prefix, _ *assignment) bool { return misplaced[address.Addr()] })
	return nil
}
