package fence

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/internal/rawnet"
)

// Addresses manages service addresses on this machine's interfaces. Each address has a lifetime,
// after which the kernel removes it. The lifetime is in whole seconds and starts when the kernel
// receives the command. An address may therefore outlive its lease by a second, or by as long as
// this process was paused. Addresses only direct clients to a node; the Gate does the fencing.
//
// An address that Cairn has not configured is never touched.
type Addresses struct {
	// Runner makes Addresses run the program ip for each change, which is too slow for hundreds of
	// addresses. If it is nil, Addresses uses netlink.
	Runner tool.Runner
	// Interface is the interface for all addresses. If it is "", each address goes to the interface
	// that is in the same subnet.
	Interface string
	// Announce tells the network's neighbors that the address has moved to the interface.
	Announce func(iface string, address netip.Addr) error
	// MayAnnounce reports whether the rate of ARP packets allows an announcement now. It may be nil.
	MayAnnounce func(isRepeat bool) bool
	// HasWaitingClients reports whether an address must be announced whatever the rate. It may be nil.
	HasWaitingClients func(netip.Addr) bool
	// Protect keeps an interface from losing other IPv4 addresses with a service address. It may be nil.
	Protect func(iface string) error
	// FindOwner returns the other machine that has an address, if there is one. It may be nil.
	FindOwner func(ctx context.Context, iface string, address netip.Addr) (net.HardwareAddr, error)
	// WasPublished reports whether an earlier process has exported an address. It may be nil.
	WasPublished func(netip.Addr) bool
	// ListWithheld returns the addresses that any node reports as withheld. It may be nil.
	ListWithheld func() []netip.Addr
	Logger       *slog.Logger

	hasRenewalFailed atomic.Bool // the result of the last renewal
	exported         sync.Map    // the exportedAddress of each drivers.ExportID
	withheld         sync.Map    // each netip.Addr that another machine had before its first use
	reportedAt       sync.Map    // when ListWithheld last returned each netip.Addr

	mu       sync.Mutex
	assigned map[netip.Prefix]*assignment
	lapsedAt map[netip.Prefix]time.Time
	placedAt time.Time // when the placements were last checked
}

// assignment is the state of an address that this process has added.
type assignment struct {
	placement
	// leasedUntil is the end of the lease at the last renewal. expiresAt rounds it up.
	leasedUntil, expiresAt time.Time
	mayExpire              bool // the node has stopped its renewals on purpose
	announced              int  // number of announcements so far
	addedAt, announceAt    time.Time
	announceErr            error // result of the last announcement
}

// AddOrRenew adds the address or extends its lifetime. It does nothing if the wanted callback,
// which runs under a.mu, returns false, or if the address is withheld because of a conflict. It
// returns cairn.ErrExists if the address is configured outside of Cairn.
func (a *Addresses) AddOrRenew(ctx context.Context, address netip.Prefix, life time.Duration, wanted func() bool) error {
	err := a.update(ctx, time.Now().Add(life), placementInterval, func() map[netip.Prefix]bool {
		if !wanted() {
			return nil
		}
		return map[netip.Prefix]bool{address: true}
	})[address]
	a.announceDue()
	a.mu.Lock()
	defer a.mu.Unlock()
	if h := a.assigned[address]; err == nil && h != nil && h.announceErr != nil {
		return fmt.Errorf("service address %s: %w", address, h.announceErr)
	}
	return err
}

// renew is like AddOrRenew for a set of addresses, and returns the errors. It always lists the
// interfaces first, or it would add a lapsed address unnoticed. The caller must also call announceDue,
// several times a second.
func (a *Addresses) renew(ctx context.Context, until time.Time, wanted func() map[netip.Prefix]bool) map[netip.Prefix]error {
	return a.update(ctx, until, 0, wanted)
}

// update adds or renews addresses. It checks their placement unless the last check is newer than maxAge.
func (a *Addresses) update(ctx context.Context, until time.Time, maxAge time.Duration, wanted func() map[netip.Prefix]bool) map[netip.Prefix]error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	a.mu.Lock()
	defer a.mu.Unlock()
	var addresses []netip.Prefix
	for address := range wanted() {
		if !a.IsWithholding(address.Addr()) {
			addresses = append(addresses, address)
		}
	}
	if len(addresses) == 0 {
		return nil
	}
	// In a changing order, the first address of one round could be the last of the next.
	slices.SortFunc(addresses, netip.Prefix.Compare)
	placements, failures := a.placeAll(ctx, addresses, maxAge)
	a.replace(ctx, placements, until, failures)
	a.hasRenewalFailed.Store(len(failures) > 0)
	for address, err := range failures {
		failures[address] = fmt.Errorf("service address %s: %w", address, err)
	}
	return failures
}

// replace gives the placed addresses their lifetime, and adds the errors to failures. a.mu is held.
func (a *Addresses) replace(ctx context.Context, placed []placedAddress, until time.Time, failures map[netip.Prefix]error) {
	now := time.Now()
	if len(placed) == 0 || !now.Before(until) {
		return
	}
	if a.assigned == nil {
		a.assigned = make(map[netip.Prefix]*assignment)
	}
	life := (until.Sub(now) + time.Second - 1).Truncate(time.Second)
	for i, err := range a.table().replace(ctx, placed, uint32(life/time.Second)) {
		address := placed[i].address
		if err != nil {
			failures[address] = err
			continue
		}
		h := a.assigned[address]
		if h == nil {
			h = &assignment{placement: placed[i].placement, addedAt: now}
			a.assigned[address] = h
			a.Logger.Info("service address added", "address", address, "interface", h.iface)
		} else {
			a.recordLapseIfExpired(address, h) // A late request has added it again.
		}
		if h.leasedUntil, h.expiresAt, h.mayExpire = until, now.Add(life), false; h.announceErr != nil {
			failures[address] = h.announceErr
		}
	}
}

// Drop removes the address. It does nothing if the address is absent or was not added by Cairn.
func (a *Addresses) Drop(ctx context.Context, address netip.Prefix) error {
	err := a.dropAll(ctx, map[netip.Prefix]bool{address: true})
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.lapsedAt, address)
	if err != nil {
		return fmt.Errorf("service address %s: %w", address, err)
	}
	return nil
}

func (a *Addresses) dropAll(ctx context.Context, addresses map[netip.Prefix]bool) error {
	if len(addresses) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	a.mu.Lock()
	defer a.mu.Unlock()
	hosts := make(map[netip.Addr]bool)
	for address := range addresses {
		delete(a.assigned, address)
		hosts[address.Addr()] = true
	}
	links, err := a.listLinks(ctx)
	if err != nil {
		return err
	}
	return a.remove(ctx, links, hosts)
}

func (a *Addresses) remove(ctx context.Context, links []rawnet.Link, hosts map[netip.Addr]bool) error {
	for _, link := range links {
		for _, found := range link.Addresses {
			if !hosts[found.Prefix.Addr()] || !isService(found) {
				continue
			}
			if err := a.table().remove(ctx, link.Name, found); err != nil {
				return err
			}
		}
	}
	return nil
}

// listLinks lists the interfaces, for a caller that tolerates a missing address while others change.
func (a *Addresses) listLinks(ctx context.Context) ([]rawnet.Link, error) {
	links, err := a.table().list(ctx)
	if errors.Is(err, rawnet.ErrInterrupted) {
		return links, nil
	}
	return links, err
}
