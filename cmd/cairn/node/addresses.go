package node

import (
	"context"
	"log/slog"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/fence"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/portcheck"
	"github.com/cairn-storage/cairn/internal/rawnet"
)

// lapseRetention is how long the lapse of an address counts as a failure. It exceeds the time for
// which a loop may fail unreported.
const lapseRetention = 40 * time.Second

func (n *Node) newServiceAddresses(device string, logger *slog.Logger) *fence.Addresses {
	return &fence.Addresses{
		Interface: device, Logger: logger, Protect: rawnet.PromoteSecondaries,
		Announce: n.neighbors.Announce, MayAnnounce: n.neighbors.MayAnnounce, FindOwner: n.neighbors.FindOwner,
		HasWaitingClients: func(address netip.Addr) bool { return n.connections.HasWaitingClients(address) },
		WasPublished:      func(address netip.Addr) bool { return isPublished(n.member.View(), address) },
		ListWithheld:      func() []netip.Addr { return listWithheldAddresses(n.member.View()) },
	}
}

func (n *Node) checkLapses(addresses *fence.Addresses) error {
	return addresses.CheckLapses(lapseRetention * time.Duration(max(1, n.member.Identity().Patience)))
}

// isPublished reports whether a service address is the host of a location of its share.
func isPublished(v *fsm.View, address netip.Addr) bool {
	share := v.ShareAt(address)
	if share == nil {
		return false
	}
	active := v.Replica(share.Active)
	return active != nil && slices.ContainsFunc(active.Have.Locations, func(l cairn.ExportLocation) bool { return hasHost(l.URL, address) })
}

// hasHost reports whether a URL, or an NFS location such as 10.0.0.9:/docs, has the host.
func hasHost(location string, host netip.Addr) bool {
	if !strings.Contains(location, "://") {
		location = "//" + location
	}
	parsed, err := url.Parse(location)
	return err == nil && parsed.Hostname() == host.String()
}

func listWithheldAddresses(v *fsm.View) (all []netip.Addr) {
	for node := range v.Nodes() {
		for failure := range v.LoopFailuresOn(node.ID) {
			if failure.ID.Loop == cairn.LoopAddress && fence.IsWithheld(failure.Message) {
				all = append(all, v.ServiceAddress(cairn.ShareID(failure.ID.Instance)).Addr())
			}
		}
	}
	return all
}

// addresses returns the manager of a protocol's service addresses, or nil if it can have none.
func (s *protocolSet) addresses(protocol cairn.Protocol) *fence.Addresses {
	switch server := s.servers[protocol]; {
	case server == nil:
	case server.gate != nil:
		return server.gate.Addresses()
	case server.volumes != nil && server.volumes.addresses.Unsupported == nil:
		return server.volumes.addresses.Addresses
	}
	return nil
}

func (n *Node) newAddressChecker() *portcheck.AddressChecker {
	return &portcheck.AddressChecker{
		Ports: n.core.Ports, List: n.listServiceAddresses, HasClient: hasRemoteClient,
		Inspect: func(ctx context.Context, a portcheck.ServiceAddress) (netip.Addr, error) {
			if addresses := n.served().addresses(a.Protocol); addresses != nil {
				return addresses.Inspect(ctx, a.Prefix)
			}
			return netip.Addr{}, nil // The protocol has just been disabled.
		},
		IsSuspect: func(a portcheck.ServiceAddress) bool {
			addresses := n.served().addresses(a.Protocol)
			return addresses != nil && addresses.IsWithholding(a.Prefix.Addr()) ||
				n.member.View().LoopFailure(n.member.Identity().Node, a.LoopID()) != nil
		},
	}
}

// listServiceAddresses returns the addresses of this node's exports, and records those that other nodes
// withhold. It omits those that peers would miss because they are not yet announced.
func (n *Node) listServiceAddresses() (all []portcheck.ServiceAddress) {
	v, served := n.member.View(), n.served()
	for protocol, port := range served.config.clientPorts() {
		addresses := served.addresses(protocol)
		if addresses == nil {
			continue
		}
		addresses.RememberWithheld()
		for _, address := range addresses.Exported() {
			share := v.ShareAt(address)
			if share == nil {
				continue
			}
			if prefix := v.ServiceAddress(share.ID); !addresses.AwaitsAnnouncement(prefix) {
				all = append(all, portcheck.ServiceAddress{Share: share.ID, Protocol: protocol, Prefix: prefix, Port: port})
			}
		}
	}
	return all
}

func hasRemoteClient(address netip.Addr) (bool, error) {
	sockets, err := rawnet.ListSockets()
	if err != nil {
		return false, err
	}
	own, err := rawnet.ListAddresses()
	if err != nil {
		return false, err
	}
	return slices.ContainsFunc(sockets, func(s rawnet.Socket) bool {
		return s.Local.Addr() == address && s.IsEstablished() && !own[s.Remote.Addr()]
	}), nil
}
