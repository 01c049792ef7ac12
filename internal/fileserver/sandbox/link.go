package sandbox

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/fence"
)

const (
	// linkName is the server's interface. Older kernels reject a name that the node has, too.
	linkName = "cairn0"
	// portPrefix starts the name of a server's port on a bridge.
	portPrefix = "cairn"
	// inUseTimeout limits the wait for the kernel to remove the devices of a dead process.
	inUseTimeout = 10 * time.Second
)

// link is a server's interface to its segment.
type link struct {
	network   *namespace
	addresses []netip.Prefix
	release   func() error // releases the segment
}

// createLink creates the server's interface in its namespace. The interface is down.
func (h *Host) createLink(ctx context.Context, spec Spec, inside *namespace) (*link, error) {
	network, device, err := h.findNetwork(spec.Segment)
	if err != nil {
		return nil, err
	}
	if err := inside.run(func() error { return disableRouting(spec.Addresses) }); err != nil {
		return nil, err
	}
	l := &link{network: inside, addresses: spec.Addresses, release: func() error { return nil }}
	routes := &netlink.Handle{} // the node's namespace
	if spec.Segment.Kind != cairn.SegmentFlat && spec.Segment.Kind != cairn.SegmentNodes {
		g := h.segments.acquire(spec.Segment)
		l.release = func() error { return h.segments.release(g) }
		if device, err = g.ensureDevice(ctx, network, device); err != nil {
			return nil, errors.Join(err, l.release())
		}
		routes = g.network.routes
	}
	attrs := newLinkAttrs(linkName, inside)
	attrs.HardwareAddr, attrs.MTU = DeriveMAC(spec.ID), cmp.Or(spec.MTU, device.Attrs().MTU)
	switch {
	case attrs.MTU > device.Attrs().MTU:
		err = fmt.Errorf("MTU %d: device %s allows at most %d: %w", attrs.MTU, network.Device, device.Attrs().MTU, cairn.ErrPrecondition)
	case device.Type() == "bridge":
		err = addVeth(attrs, device)
	default:
		attrs.ParentIndex = device.Attrs().Index
		if err = routes.LinkAdd(&netlink.Macvlan{LinkAttrs: attrs, Mode: netlink.MACVLAN_MODE_BRIDGE}); err != nil {
			err = fmt.Errorf("create macvlan on %s: %w", network.Device, err)
		}
	}
	if err != nil {
		return nil, errors.Join(err, l.remove())
	}
	return l, nil
}

// disableRouting configures the calling thread's namespace, which has inherited the node's IPv4
// settings, as a host that its neighbors cannot reconfigure.
func disableRouting(addresses []netip.Prefix) (err error) {
	for _, name := range []string{"forwarding", "accept_redirects", "proxy_arp", "route_localnet"} {
		err = errors.Join(err, setSysctl("ipv4/conf/all/"+name, "0"), setSysctl("ipv4/conf/default/"+name, "0"))
	}
	if slices.ContainsFunc(addresses, func(p netip.Prefix) bool { return p.Addr().Is6() }) {
		// Skip duplicate address detection: the previous node has just had the addresses.
		for _, name := range []string{"disable_ipv6", "forwarding", "accept_ra", "accept_redirects", "accept_dad"} {
			err = errors.Join(err, setSysctl("ipv6/conf/all/"+name, "0"), setSysctl("ipv6/conf/default/"+name, "0"))
		}
	} else {
		err = errors.Join(err, disableIPv6())
	}
	return err
}

// findNetwork returns the segment's network and device, if servers may attach to it now.
func (h *Host) findNetwork(segment cairn.Segment) (Network, netlink.Link, error) {
	if segment.Kind == cairn.SegmentNodes {
		network, _, err := findNodeNetwork(segment.Physical)
		if err != nil {
			return network, nil, err
		}
		device, err := network.findActiveDevice()
		return network, device, err
	}
	i := slices.IndexFunc(h.config.Networks, func(n Network) bool { return n.Name == segment.Physical })
	if i < 0 {
		return Network{}, nil, fmt.Errorf("this node is not connected to network %s: %w", segment.Physical, cairn.ErrNotSupported)
	}
	network := h.config.Networks[i]
	device, err := network.findActiveDevice()
	if err != nil {
		return network, nil, err
	}
	switch {
	case (network.VXLAN != nil) != (segment.Kind == cairn.SegmentVXLAN):
		err = fmt.Errorf("network %s has no %s segments on this node: %w", network.Name, segment.Kind, cairn.ErrNotSupported)
	case segment.Kind == cairn.SegmentFlat:
		var kinds []cairn.SegmentKind
		if kinds, err = network.Kinds(h.config.Management); err == nil && !slices.Contains(kinds, cairn.SegmentFlat) {
			err = fmt.Errorf("device %s of network %s: is on the cluster's management network: %w", network.Device, network.Name, cairn.ErrDenied)
		}
	}
	return network, device, err
}

func newLinkAttrs(name string, inside *namespace) netlink.LinkAttrs {
	attrs := netlink.NewLinkAttrs()
	attrs.Name, attrs.Namespace = name, netlink.NsFd(inside.handle)
	return attrs
}

// DeriveMAC returns a locally administered address that is the same on every node, so that the
// neighbor caches of clients stay valid when the server moves.
func DeriveMAC(id cairn.ShareServerID) net.HardwareAddr {
	sum := sha256.Sum256([]byte(id))
	return append(net.HardwareAddr{0x02}, sum[:5]...)
}

// createVeth creates an interface with the given attributes, and returns its other end on the node.
func createVeth(inner netlink.LinkAttrs, mtu int) (*netlink.Veth, error) {
	// A bridge adopts the lowest MAC address and MTU of its ports, so the port has high ones.
	outer := netlink.NewLinkAttrs()
	outer.Name, outer.MTU = fmt.Sprintf("%s%x", portPrefix, []byte(inner.HardwareAddr[1:])), mtu
	outer.HardwareAddr = append(net.HardwareAddr{0xfe}, inner.HardwareAddr[1:]...)
	veth := netlink.NewVeth(outer)
	veth.PeerName, veth.PeerHardwareAddr, veth.PeerNamespace, veth.PeerMTU = inner.Name, inner.HardwareAddr, inner.Namespace, uint32(inner.MTU)
	// The kernel may not have removed the port of the server's previous process yet.
	err := deleteLink(&netlink.Handle{}, outer.Name)
	if err == nil {
		err = netlink.LinkAdd(veth)
	}
	if err == nil {
		// The port needs no link-local address. The call fails on a kernel without IPv6.
		_ = netlink.LinkSetIP6AddrGenMode(veth, nl.IN6_ADDR_GEN_MODE_NONE)
	}
	return veth, err
}

// addVeth connects an interface with the given attributes to a bridge.
func addVeth(inner netlink.LinkAttrs, bridge netlink.Link) error {
	veth, err := createVeth(inner, bridge.Attrs().MTU)
	if err == nil {
		err = netlink.LinkSetMaster(veth, bridge)
	}
	if err == nil {
		err = netlink.LinkSetUp(veth)
	}
	if err != nil {
		return fmt.Errorf("add port %s to bridge %s: %w", veth.Name, bridge.Attrs().Name, err)
	}
	return nil
}

// configure brings the interface up, with its addresses and default routes.
func (l *link) configure(ctx context.Context, gateways []netip.Addr) error {
	routes := l.network.routes
	var device netlink.Link
	for _, name := range []string{"lo", linkName} {
		var err error
		if device, err = routes.LinkByName(name); err == nil {
			err = retryWhileInUse(ctx, func() error { return routes.LinkSetUp(device) })
		}
		if err != nil {
			return fmt.Errorf("bring up %s: %w", name, err)
		}
	}
	for _, prefix := range l.addresses {
		address := &netlink.Addr{IPNet: &net.IPNet{IP: prefix.Addr().AsSlice(), Mask: net.CIDRMask(prefix.Bits(), prefix.Addr().BitLen())}}
		if prefix.Addr().Is6() {
			address.Flags = unix.IFA_F_NODAD
		}
		if err := routes.AddrAdd(device, address); err != nil {
			return fmt.Errorf("address %s: %w", prefix, err)
		}
	}
	for _, gateway := range gateways {
		if err := routes.RouteAdd(&netlink.Route{LinkIndex: device.Attrs().Index, Gw: gateway.AsSlice()}); err != nil {
			return fmt.Errorf("gateway %s: %w", gateway, err)
		}
	}
	return nil
}

// announce tells switches and neighbors where the addresses are.
func (l *link) announce() error {
	return l.network.run(func() (err error) {
		for _, address := range l.addresses {
			err = errors.Join(err, fence.Announce(linkName, address.Addr()))
		}
		return err
	})
}

// check returns nil if the interface exists and has a carrier.
func (l *link) check() error {
	return l.network.use(func() error {
		device, err := l.network.routes.LinkByName(linkName)
		switch {
		case isLinkMissing(err):
			return fmt.Errorf("its network device was removed: %w", cairn.ErrUnavailable)
		case err == nil && !hasCarrier(device):
			return fmt.Errorf("its network device has no carrier: %w", cairn.ErrUnavailable)
		}
		return err
	})
}

// remove deletes the interface at once. The kernel would do so only some time after the last use
// of the namespace.
func (l *link) remove() error {
	return errors.Join(deleteLink(l.network.routes, linkName), deleteLink(l.network.routes, shortcutName), l.release())
}

// deleteLink deletes a device if it exists.
func deleteLink(routes *netlink.Handle, name string) error {
	device, err := routes.LinkByName(name)
	if err == nil {
		err = routes.LinkDel(device)
	}
	if err != nil && !isLinkMissing(err) && !errors.Is(err, unix.ENODEV) {
		return fmt.Errorf("delete %s: %w", name, err)
	}
	return nil
}

// retryWhileInUse repeats a call while the kernel reports that its tag or MAC address is taken. The
// devices of a dead process disappear in the background, and cannot be reached to delete them.
func retryWhileInUse(ctx context.Context, do func() error) error {
	ctx, cancel := context.WithTimeout(ctx, inUseTimeout)
	defer cancel()
	for {
		err := do()
		if !errors.Is(err, unix.EEXIST) && !errors.Is(err, unix.EADDRINUSE) {
			return err
		}
		if !sleep(ctx, 20*time.Millisecond) {
			return fmt.Errorf("another device has the same tag or address: %w: %w", err, cairn.ErrInUse)
		}
	}
}

// sleep waits for the duration, and returns false if ctx is done first.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
		return false
	}
}
