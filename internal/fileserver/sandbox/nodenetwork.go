package sandbox

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/rawnet"
)

// shortcutName is the interface through which a server reaches its own node. A macvlan does not
// reach the device that it is on.
const shortcutName = "cairn1"

// findNodeNetwork returns the network of a cairn.SegmentNodes, and the node's first address in it.
func findNodeNetwork(cidr string) (network Network, own netip.Addr, err error) {
	prefix, err := netip.ParsePrefix(cidr)
	if err != nil {
		return network, own, fmt.Errorf("network %q: %w", cidr, cairn.ErrInvalid)
	}
	all, err := listAddresses()
	if err != nil {
		return network, own, err
	}
	index := 0
	for _, a := range all {
		bits, _ := a.Mask.Size()
		// The kernel lists the node's own address before the service addresses, which are secondary.
		if prefix.Contains(toAddr(a.IP)) && bits < prefix.Addr().BitLen() && index == 0 {
			index, own = a.LinkIndex, toAddr(a.IP)
		}
	}
	if index == 0 {
		return network, own, fmt.Errorf("no interface of this node has an address in %s: %w", cidr, cairn.ErrNotFound)
	}
	device, err := netlink.LinkByIndex(index)
	if err != nil {
		return network, own, fmt.Errorf("interface in %s: %w", cidr, err)
	}
	return Network{Name: cidr, Device: device.Attrs().Name}, own, nil
}

// FindOwner returns the MAC address of the machine that responds at an address in a network of the
// node, or nil. It does not find a share server on this node.
func FindOwner(ctx context.Context, address netip.Prefix) (net.HardwareAddr, error) {
	network, _, err := findNodeNetwork(address.Masked().String())
	if err != nil {
		return nil, err
	}
	var neighbors rawnet.Neighbors
	owner, err := neighbors.FindOwner(ctx, network.Device, address.Addr())
	if err = errors.Join(err, neighbors.Close()); err != nil {
		return nil, fmt.Errorf("probe address %s: %w", address.Addr(), err)
	}
	return owner, nil
}

// checkAddressUnused returns an error if another machine has the server's address.
func checkAddressUnused(ctx context.Context, spec Spec) error {
	owner, err := FindOwner(ctx, spec.Addresses[0])
	if owner != nil && !bytes.Equal(owner, DeriveMAC(spec.ID)) {
		return fmt.Errorf("address %s: the machine with the MAC address %s has it; free it, or delete the server and choose another: %w", spec.Addresses[0].Addr(), owner, cairn.ErrInUse)
	}
	return err
}

// joinNodeNetwork gives a server whose link is up the node's routers, and connects it to the node.
func (l *link) joinNodeNetwork(spec Spec, g *gate) error {
	network, own, err := findNodeNetwork(spec.Segment.Physical)
	if err != nil {
		return err
	}
	device, err := network.findDevice()
	if err != nil {
		return err
	}
	if err := l.copyRoutes(device); err != nil || device.Type() == "bridge" {
		return err
	}
	if err := l.addShortcut(spec, own, device.Attrs().MTU, g); err != nil {
		return fmt.Errorf("connect the server to its node: %w", err)
	}
	return nil
}

// copyRoutes copies the node's routes through the routers in the server's network.
func (l *link) copyRoutes(from netlink.Link) error {
	routes, err := listCompletely(func() ([]netlink.Route, error) { return netlink.RouteList(from, netlink.FAMILY_V4) })
	if err != nil {
		return fmt.Errorf("routes of %s: %w", from.Attrs().Name, err)
	}
	for _, r := range routes {
		if !l.addresses[0].Contains(toAddr(r.Gw)) {
			continue
		}
		if err := l.network.routes.RouteReplace(&netlink.Route{Dst: r.Dst, Gw: r.Gw, Priority: r.Priority}); err != nil {
			return fmt.Errorf("route through %s: %w", r.Gw, err)
		}
	}
	return nil
}

// addShortcut connects the server and its node by a veth pair behind the gate. Each end has one
// route and a fixed neighbor, so the node's settings for ARP do not matter.
func (l *link) addShortcut(spec Spec, node netip.Addr, mtu int, g *gate) error {
	inner := newLinkAttrs(shortcutName, l.network)
	inner.HardwareAddr, inner.MTU = DeriveMAC(spec.ID), mtu
	veth, err := createVeth(inner, mtu)
	if err == nil {
		err = g.cover(shortcutName)
	}
	if err != nil {
		return err
	}
	server := spec.Addresses[0].Addr()
	return errors.Join(routeToPeer(l.network.routes, shortcutName, server, node, veth.HardwareAddr),
		routeToPeer(&netlink.Handle{}, veth.Name, node, server, inner.HardwareAddr))
}

func routeToPeer(routes *netlink.Handle, name string, own, peer netip.Addr, peerMAC net.HardwareAddr) error {
	device, err := routes.LinkByName(name)
	if err == nil {
		err = routes.LinkSetUp(device)
	}
	if err != nil {
		return fmt.Errorf("bring up %s: %w", name, err)
	}
	index, to := device.Attrs().Index, &net.IPNet{IP: peer.AsSlice(), Mask: net.CIDRMask(peer.BitLen(), peer.BitLen())}
	return errors.Join(routes.NeighSet(&netlink.Neigh{LinkIndex: index, State: netlink.NUD_PERMANENT, IP: peer.AsSlice(), HardwareAddr: peerMAC}),
		routes.RouteReplace(&netlink.Route{LinkIndex: index, Dst: to, Src: own.AsSlice(), Scope: netlink.SCOPE_LINK}))
}
