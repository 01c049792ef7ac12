package virtual

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/assembly"
	"github.com/cairn-storage/cairn/internal/loops"
)

// clientSide has the faults that keep clients from a machine, while its cluster still reaches it.
type clientSide struct {
	isServerBroken atomic.Bool // the servers of the protocols do not start
	isLinkDown     atomic.Bool // the interface of the service addresses has no link
	isPortBlocked  atomic.Bool // a firewall drops the ports of the protocols
}

func (c *clientSide) acceptsClients() bool {
	return !c.isServerBroken.Load() && !c.isLinkDown.Load() && !c.isPortBlocked.Load()
}

// newChecks shows the faults of clientSide to the real detectors.
func (p *process) newChecks() assembly.Checks {
	service := loops.Service{
		CheckServer: func() error { return errorIf(p.isServerBroken.Load(), "another program has the port") },
		CheckLinks: func(_ context.Context, addresses []netip.Prefix) ([]error, error) {
			return slices.Repeat([]error{errorIf(p.isLinkDown.Load(), "the interface has no link")}, len(addresses)), nil
		},
	}
	services, addresses := make(map[cairn.Protocol]loops.Service), make(map[string]string)
	for _, protocol := range p.describePool().Protocols {
		services[protocol], addresses[string(protocol)] = service, net.JoinHostPort(p.name, string(protocol))
	}
	return assembly.Checks{
		Services: func() map[cairn.Protocol]loops.Service { return services }, Network: clientPorts{p},
		ClientAddresses: func() map[string]string { return addresses },
		WasFencedSince:  func(cairn.Protocol, time.Time) bool { return false },
	}
}

func errorIf(isTrue bool, text string) error {
	if isTrue {
		return errors.New(text)
	}
	return nil
}

// clientPorts implements portcheck.Network. Its addresses are a machine's name and a protocol.
type clientPorts struct{ from *process }

func (c clientPorts) Probe(ctx context.Context, address string, timeout time.Duration) (bool, error) {
	name, _, err := net.SplitHostPort(address)
	if err != nil {
		return false, err
	}
	w := c.from.world
	to, _ := w.clientSides.Load(name)
	w.network.mu.Lock()
	isUp := w.network.isLinkUp(c.from.name, name) && w.network.isLinkUp(name, c.from.name)
	w.network.mu.Unlock()
	if isUp && !to.(*clientSide).isPortBlocked.Load() {
		return true, nil
	}
	select {
	case <-time.After(timeout):
	case <-ctx.Done():
	}
	return false, nil
}

// HasClientSince is false, because the probes fail only if no client gets through, or the node is cut off.
func (clientPorts) HasClientSince(string, time.Time) (bool, error) { return false, nil }
