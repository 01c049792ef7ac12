package portcheck

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// passedInterval is the pause after an address has passed, because each check sends broadcasts.
const passedInterval = 30 * time.Second

// ServiceAddress is the address of a share that this node serves.
type ServiceAddress struct {
	Share    cairn.ShareID
	Protocol cairn.Protocol
	Prefix   netip.Prefix
	Port     uint16
}

// LoopID returns the loop under which the checks of the address are recorded.
func (a ServiceAddress) LoopID() cairn.LoopID {
	return cairn.LoopID{Loop: cairn.LoopAddress, Instance: string(a.Share)}
}

// AddressChecker reports the service addresses that another machine has, or that the network filters.
type AddressChecker struct {
	Ports *Checker
	List  func() []ServiceAddress
	// Inspect is like fence.Addresses.Inspect.
	Inspect func(context.Context, ServiceAddress) (own netip.Addr, err error)
	// IsSuspect reports whether an address is withheld, or the cluster lists it as failing.
	IsSuspect func(ServiceAddress) bool
	// HasClient reports whether another machine is connected to an address.
	HasClient func(netip.Addr) (bool, error)
}

// addressCheck is the last check of an address.
type addressCheck struct {
	at        time.Time // zero before the first
	hasFailed bool
}

// Run checks the addresses until ctx is cancelled. A check also makes the kernels of this node and of
// its peers send ARP packets, which switches limit. So each interval has one routine check and one of
// a suspect address, however many addresses the node has.
func (c *AddressChecker) Run(ctx context.Context) {
	for checks := make(map[ServiceAddress]addressCheck); ; {
		select {
		case <-time.After(c.Ports.scale(interval)):
		case <-ctx.Done():
			return
		}
		var routine, suspect []ServiceAddress
		old := checks
		checks = make(map[ServiceAddress]addressCheck, len(old))
		for _, a := range c.List() {
			last := old[a]
			if checks[a] = last; last.hasFailed || c.IsSuspect(a) {
				suspect = append(suspect, a)
			} else if time.Since(last.at) >= passedInterval {
				routine = append(routine, a)
			}
		}
		for a := range old {
			if _, isListed := checks[a]; !isListed {
				c.Ports.Record(a.LoopID(), nil)
			}
		}
		for _, due := range [][]ServiceAddress{suspect, routine} {
			if len(due) > 0 {
				a := slices.MinFunc(due, func(x, y ServiceAddress) int { return checks[x].at.Compare(checks[y].at) })
				err := c.check(ctx, a)
				checks[a] = addressCheck{time.Now(), err != nil}
				c.Ports.Record(a.LoopID(), err)
			}
		}
	}
}

func (c *AddressChecker) check(ctx context.Context, a ServiceAddress) error {
	own, err := c.Inspect(ctx, a)
	if err == nil && own.IsValid() {
		err = c.checkNotFiltered(ctx, a, own)
	}
	if err != nil {
		return fmt.Errorf("service address %s: %s", a.Prefix.Addr(), cairn.FaultOf(err).Message)
	}
	return nil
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
