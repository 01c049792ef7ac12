package node

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/drivers/fence"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/portcheck"
	"github.com/cairn-storage/cairn/internal/rawnet"
)

func newServiceAddresses(runner tool.Runner, device string, member *cluster.Node, logger *slog.Logger) *fence.Addresses {
	return &fence.Addresses{
		Runner: runner, Interface: device, Logger: logger,
		Announce: fence.Announce, Protect: rawnet.PromoteSecondaries, FindOwner: rawnet.FindOwner,
		ListWithheld: func() []netip.Addr { return listWithheldAddresses(member.View()) },
	}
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
	}
}

// listServiceAddresses returns the addresses of this node's exports, and records those that other nodes
// withhold.
func (n *Node) listServiceAddresses() (all []portcheck.ServiceAddress) {
	v, served := n.member.View(), n.served()
	for protocol, port := range served.config.clientPorts() {
		addresses := served.addresses(protocol)
		if addresses == nil {
			continue
		}
		addresses.RememberWithheld()
		for _, address := range addresses.Exported() {
			if share := v.ShareAt(address); share != nil {
				all = append(all, portcheck.ServiceAddress{Share: share.ID, Protocol: protocol, Prefix: v.ServiceAddress(share.ID), Port: port})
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
