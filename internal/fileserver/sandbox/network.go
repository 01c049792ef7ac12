package sandbox

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"

	"github.com/cairn-storage/cairn"
)

// DefaultVXLANPort is the UDP port that IANA has assigned to VXLAN.
const DefaultVXLANPort = 4789

// Network is a physical network that the node is connected to.
type Network struct {
	Name string
	// Device is a bridge or another interface. With VXLAN, it carries the encapsulated packets.
	Device string
	// VXLAN is nil for a network with a flat segment and VLANs.
	VXLAN *VXLAN
}

// VXLAN specifies where broadcasts go: to each of Peers, or to the multicast Group.
type VXLAN struct {
	Peers []netip.Addr // may include this node
	Group netip.Addr
	Port  uint16 // 0 selects DefaultVXLANPort
}

// Kinds returns the kinds of segment that servers can attach to. The management network, which
// has one of the given addresses, has no flat segment.
func (n Network) Kinds(management []netip.Addr) ([]cairn.SegmentKind, error) {
	if n.VXLAN != nil {
		return []cairn.SegmentKind{cairn.SegmentVXLAN}, nil
	}
	addresses, err := n.NodeAddresses()
	if err != nil && !errors.Is(err, cairn.ErrNotFound) {
		return nil, err
	}
	if slices.ContainsFunc(addresses, func(a netip.Addr) bool { return slices.Contains(management, a) }) {
		return []cairn.SegmentKind{cairn.SegmentVLAN}, nil
	}
	return []cairn.SegmentKind{cairn.SegmentFlat, cairn.SegmentVLAN}, nil
}

// NodeAddresses returns the node's own addresses in the device's untagged network. It returns
// cairn.ErrNotFound if the device does not exist.
func (n Network) NodeAddresses() ([]netip.Addr, error) {
	device, err := n.findDevice()
	if err != nil {
		return nil, err
	}
	all, err := listAddresses()
	if err != nil {
		return nil, err
	}
	base, err := findBaseDevice(device.Attrs().Index)
	if err != nil {
		return nil, err
	}
	var found []netip.Addr
	for _, address := range all {
		if other, err := findBaseDevice(address.LinkIndex); err != nil && !isLinkMissing(err) {
			return nil, err
		} else if other == base {
			found = append(found, toAddr(address.IP))
		}
	}
	return found, nil
}

// findBaseDevice returns the same index for devices that share an untagged network: a bridge or
// bond, its ports, and the macvlans on them.
func findBaseDevice(index int) (int, error) {
	const maxNesting = 8 // the kernel's MAX_NEST_DEV
	for range maxNesting {
		device, err := netlink.LinkByIndex(index)
		if err != nil {
			return 0, fmt.Errorf("device %d: %w", index, err)
		}
		switch attrs := device.Attrs(); {
		case attrs.MasterIndex != 0 && (attrs.Slave == nil || attrs.Slave.SlaveType() != "vrf"):
			index = attrs.MasterIndex
		case (device.Type() == "macvlan" || device.Type() == "ipvlan") && attrs.NetNsID < 0:
			index = attrs.ParentIndex
		default:
			return index, nil
		}
	}
	return index, nil
}

// CheckDevice returns nil if the network's device exists and is up.
func (n Network) CheckDevice() error {
	_, err := n.findActiveDevice()
	return err
}

func (n Network) findActiveDevice() (netlink.Link, error) {
	device, err := n.findDevice()
	if err == nil && device.Attrs().Flags&net.FlagUp == 0 {
		return nil, fmt.Errorf("device %s of network %s: is down: %w", n.Device, n.Name, cairn.ErrUnavailable)
	}
	return device, err
}

func (n Network) findDevice() (netlink.Link, error) {
	device, err := netlink.LinkByName(n.Device)
	if isLinkMissing(err) {
		err = cairn.ErrNotFound
	}
	if err != nil {
		return nil, fmt.Errorf("device %s of network %s: %w", n.Device, n.Name, err)
	}
	return device, nil
}

func isLinkMissing(err error) bool {
	_, missing := errors.AsType[netlink.LinkNotFoundError](err)
	return missing
}

// listAddresses returns the node's addresses.
func listAddresses() ([]netlink.Addr, error) {
	all, err := listCompletely(func() ([]netlink.Addr, error) { return netlink.AddrList(nil, netlink.FAMILY_ALL) })
	if err != nil {
		return nil, fmt.Errorf("list addresses: %w", err)
	}
	return all, nil
}

// listCompletely repeats a listing that a concurrent change of any device has interrupted.
func listCompletely[T any](list func() ([]T, error)) (all []T, err error) {
	for range 100 {
		if all, err = list(); !errors.Is(err, netlink.ErrDumpInterrupted) {
			break
		}
	}
	return all, err
}

func toAddr(ip net.IP) netip.Addr {
	address, _ := netip.AddrFromSlice(ip)
	return address.Unmap()
}
