package portcheck

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

const (
	// passedInterval is the pause after an address has passed, because each check sends broadcasts.
	passedInterval   = 30 * time.Second
	maxAddressChecks = 8
)

// ServiceAddress is the address of a share that this node serves.
type ServiceAddress struct {
	Share    cairn.ShareID
	Protocol cairn.Protocol
	Prefix   netip.Prefix
	Port     uint16
}

func (a ServiceAddress) loopID() cairn.LoopID {
	return cairn.LoopID{Loop: cairn.LoopAddress, Instance: string(a.Share)}
}

// AddressChecker reports the service addresses that another machine has, or that the network filters.
type AddressChecker struct {
	Ports *Checker
	List  func() []ServiceAddress
	// Inspect is like fence.Addresses.Inspect.
	Inspect func(context.Context, ServiceAddress) (own netip.Addr, err error)
	// HasClient reports whether another machine is connected to an address.
	HasClient func(netip.Addr) (bool, error)
}

// Run checks the addresses until ctx is cancelled.
func (c *AddressChecker) Run(ctx context.Context) {
	for passedAt := make(map[ServiceAddress]*time.Time); ; {
		select {
		case <-time.After(c.Ports.scale(interval)):
		case <-ctx.Done():
			return
		}
		addresses := c.List()
		for a := range passedAt {
			if !slices.Contains(addresses, a) {
				c.Ports.Record(a.loopID(), nil)
				delete(passedAt, a)
			}
		}
		var checks errgroup.Group
		checks.SetLimit(maxAddressChecks)
		for _, a := range addresses {
			if passedAt[a] == nil {
				passedAt[a] = new(time.Time)
			}
			if at := passedAt[a]; time.Since(*at) >= passedInterval {
				checks.Go(func() error { c.checkAndRecord(ctx, a, at); return nil })
			}
		}
		_ = checks.Wait() // Each has recorded its result.
	}
}

func (c *AddressChecker) checkAndRecord(ctx context.Context, a ServiceAddress, passedAt *time.Time) {
	own, err := c.Inspect(ctx, a)
	if err == nil && own.IsValid() {
		err = c.checkNotFiltered(ctx, a, own)
	}
	if err != nil {
		err = fmt.Errorf("service address %s: %s", a.Prefix.Addr(), cairn.FaultOf(err).Message)
	} else {
		*passedAt = time.Now()
	}
	c.Ports.Record(a.loopID(), err)
}

// checkNotFiltered returns an error if peers miss the address and no client is known to use it. That
// counts only if a peer reaches the node's own address in the same network.
func (c *AddressChecker) checkNotFiltered(ctx context.Context, a ServiceAddress, own netip.Addr) error {
	if results := c.askPeers(ctx, a, a.Prefix.Addr()); len(results) == 0 || slices.Contains(results, true) {
		return nil
	}
	if !slices.Contains(c.askPeers(ctx, a, own), true) {
		return nil
	}
	switch hasClient, err := c.HasClient(a.Prefix.Addr()); {
	case err != nil:
		return fmt.Errorf("other nodes do not reach it, and it is unknown whether clients do: %w", err)
	case hasClient:
		return nil
	}
	return errors.New("other nodes reach this node, but not this address")
}

// askPeers returns whether the peers reach the port of a share at a host. It omits a peer that does
// not respond or could not probe.
func (c *AddressChecker) askPeers(ctx context.Context, a ServiceAddress, host netip.Addr) []bool {
	ctx, cancel := context.WithTimeout(ctx, c.Ports.scale(interval))
	defer cancel()
	request := &peerv1.ProbePortsRequest{Addresses: map[string]string{string(a.Protocol): netip.AddrPortFrom(host, a.Port).String()}}
	results := collect(c.Ports.choosePeers(), func(peer cairn.NodeID) (bool, error) {
		response, err := c.Ports.CallPeer(ctx, peer, request)
		isReached, isKnown := response.GetReached()[string(a.Protocol)]
		if err == nil && !isKnown {
			err = cairn.ErrNotFound
		}
		return isReached, err
	})
	return slices.Collect(maps.Values(results))
}
