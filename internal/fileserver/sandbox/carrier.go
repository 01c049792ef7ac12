package sandbox

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
)

// CheckLink returns why clients could not reach a share server in a physical network of this node.
// It needs no running server. An error means that this is unknown.
func (h *Host) CheckLink(physical string) (problem, err error) {
	i := slices.IndexFunc(h.config.Networks, func(n Network) bool { return n.Name == physical })
	var network Network
	var device netlink.Link
	switch {
	case i >= 0:
		network = h.config.Networks[i]
		device, err = network.findActiveDevice()
	case strings.Contains(physical, "/"): // Only the nodes' own networks are named by a CIDR.
		network, device, err = h.findNetwork(cairn.Segment{Physical: physical, Kind: cairn.SegmentNodes})
	default:
		return nil, nil // A standby here would get a server in another subnet.
	}
	if errors.Is(err, cairn.ErrNotFound) || errors.Is(err, cairn.ErrUnavailable) {
		return err, nil
	} else if err != nil {
		return nil, err
	}
	uplinks := []netlink.Link{device}
	if device.Type() == "bridge" {
		all, err := listCompletely(netlink.LinkList)
		if err != nil {
			return nil, fmt.Errorf("ports of bridge %s: %w", network.Device, err)
		}
		uplinks = selectUplinks(all, device)
	}
	// A bridge without uplinks has only local clients.
	if len(uplinks) == 0 || slices.ContainsFunc(uplinks, hasCarrier) {
		return nil, nil
	}
	return fmt.Errorf("device %s of network %s: has no link", uplinks[0].Attrs().Name, network.Name), nil
}

// selectUplinks returns the devices that may connect the bridge to other machines. The ports of share
// servers and guests do not, but they give the bridge itself a carrier.
func selectUplinks(all []netlink.Link, bridge netlink.Link) []netlink.Link {
	var hardware, veths []netlink.Link
	for _, port := range all {
		switch {
		case port.Attrs().MasterIndex != bridge.Attrs().Index, port.Type() == "tuntap":
		case port.Type() != "veth":
			hardware = append(hardware, port)
		case !strings.HasPrefix(port.Attrs().Name, portPrefix):
			veths = append(veths, port)
		}
	}
	if len(hardware) == 0 { // The node itself is a container, or the bridge leads to another one.
		return veths
	}
	return hardware
}

func hasCarrier(device netlink.Link) bool { return device.Attrs().RawFlags&unix.IFF_LOWER_UP != 0 }
