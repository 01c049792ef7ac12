package sandbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
)

const (
	segmentDevice = "cairnseg0"
	// maxRemoteMACs limits the addresses that a tenant can make a VXLAN device learn.
	maxRemoteMACs = 1 << 16
)

// segments holds the VLAN and VXLAN segments that have servers on this node.
type segments struct {
	mu    sync.Mutex
	inUse map[cairn.Segment]*segment
}

// segment is the one device that the kernel allows for a VLAN or VXLAN. It has a namespace of its
// own, because in the node's namespace the tenant could reach the node's ports through it.
type segment struct {
	id    cairn.Segment
	users int // guarded by segments.mu

	mu      sync.Mutex
	network *namespace // nil until the first ensureDevice
}

// acquire returns the segment, which the caller must release.
func (s *segments) acquire(id cairn.Segment) *segment {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.inUse == nil {
		s.inUse = make(map[cairn.Segment]*segment)
	}
	if s.inUse[id] == nil {
		s.inUse[id] = &segment{id: id}
	}
	s.inUse[id].users++
	return s.inUse[id]
}

// release removes the segment's device and namespace with its last user.
func (s *segments) release(g *segment) error {
	s.mu.Lock()
	g.users--
	last := g.users == 0
	if last {
		delete(s.inUse, g.id)
	}
	s.mu.Unlock()
	if !last || g.network == nil {
		return nil
	}
	return errors.Join(deleteLink(g.network.routes, segmentDevice), g.network.close())
}

// ensureDevice returns the segment's device. It creates the device for the first server, and again
// if the kernel has removed it together with the physical device.
func (g *segment) ensureDevice(ctx context.Context, network Network, physical netlink.Link) (device netlink.Link, err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.network == nil {
		if g.network, err = createNamespace(); err != nil {
			return nil, err
		}
	}
	routes := g.network.routes
	if device, err = routes.LinkByName(segmentDevice); !isLinkMissing(err) {
		return device, err
	}
	wanted := g.describeDevice(network, physical)
	if err := retryWhileInUse(ctx, func() error { return netlink.LinkAdd(wanted) }); err != nil {
		return nil, fmt.Errorf("create %s device on %s: %w", g.id.Kind, network.Device, err)
	}
	if device, err = routes.LinkByName(segmentDevice); err == nil && network.VXLAN != nil {
		err = addPeers(routes, device, network.VXLAN.Peers)
	}
	if err == nil {
		err = routes.LinkSetUp(device)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("set up %s device on %s: %w", g.id.Kind, network.Device, err), deleteLink(routes, segmentDevice))
	}
	return device, nil
}

// describeDevice returns the device to create. It is created from the node's namespace, where a
// VXLAN device keeps its UDP socket, but never appears there.
func (g *segment) describeDevice(network Network, physical netlink.Link) netlink.Link {
	attrs := newLinkAttrs(segmentDevice, g.network)
	v := network.VXLAN
	if v == nil {
		attrs.ParentIndex = physical.Attrs().Index
		return &netlink.Vlan{LinkAttrs: attrs, VlanId: int(g.id.Tag)}
	}
	device := &netlink.Vxlan{
		LinkAttrs: attrs, VxlanId: int(g.id.Tag), VtepDevIndex: physical.Attrs().Index, Group: v.Group.AsSlice(),
		Port: int(cmp.Or(v.Port, DefaultVXLANPort)), Learning: true, Limit: maxRemoteMACs,
	}
	if v.Group.IsValid() {
		device.TTL = 16 // The default for multicast is 1, which no router forwards.
	}
	if slices.ContainsFunc(v.Peers, netip.Addr.Is6) {
		device.SrcAddr = net.IPv6unspecified // The source's family selects the socket's.
	}
	return device
}

// addPeers makes a VXLAN device send broadcasts to each peer other than this node.
func addPeers(routes *netlink.Handle, device netlink.Link, peers []netip.Addr) error {
	own, err := listAddresses()
	if err != nil {
		return err
	}
	for _, peer := range peers {
		if slices.ContainsFunc(own, func(a netlink.Addr) bool { return toAddr(a.IP) == peer }) {
			continue
		}
		err := routes.NeighAppend(&netlink.Neigh{
			LinkIndex: device.Attrs().Index, Family: unix.AF_BRIDGE, State: netlink.NUD_PERMANENT, Flags: netlink.NTF_SELF,
			IP: peer.AsSlice(), HardwareAddr: make(net.HardwareAddr, 6),
		})
		if err != nil {
			return fmt.Errorf("peer %s: %w", peer, err)
		}
	}
	return nil
}
