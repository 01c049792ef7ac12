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
	HasClient func(netip.Addr) bool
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
	// A peer counts only if it reaches the node's own address in the same network.
	if err == nil && own.IsValid() && !c.isReached(ctx, a, a.Prefix.Addr()) && c.isReached(ctx, a, own) && !c.HasClient(a.Prefix.Addr()) {
		err = errors.New("other nodes reach this node, but not this address")
	}
	if err != nil {
		err = fmt.Errorf("service address %s: %s", a.Prefix.Addr(), cairn.FaultOf(err).Message)
	} else {
		*passedAt = time.Now()
	}
	c.Ports.Record(a.loopID(), err)
}

// isReached reports whether any peer reaches the port of a share at a host.
func (c *AddressChecker) isReached(ctx context.Context, a ServiceAddress, host netip.Addr) bool {
	ctx, cancel := context.WithTimeout(ctx, c.Ports.scale(interval))
	defer cancel()
	request := &peerv1.ProbePortsRequest{Addresses: map[string]string{string(a.Protocol): netip.AddrPortFrom(host, a.Port).String()}}
	results := collect(c.Ports.choosePeers(), func(peer cairn.NodeID) (bool, error) {
		response, err := c.Ports.CallPeer(ctx, peer, request)
		return response.GetReached()[string(a.Protocol)], err
	})
	return slices.Contains(slices.Collect(maps.Values(results)), true)
}
