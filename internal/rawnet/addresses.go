package rawnet

import (
	"fmt"
	"net"
	"net/netip"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// ListAddresses returns the set of the addresses of all interfaces.
func ListAddresses() (map[netip.Addr]bool, error) {
	listed, err := net.InterfaceAddrs()
	if err != nil {
		return nil, fmt.Errorf("list addresses: %w", err)
	}
	all := make(map[netip.Addr]bool)
	for _, address := range listed {
		if prefix, err := netip.ParsePrefix(address.String()); err == nil {
			all[prefix.Addr()] = true
		}
	}
	return all, nil
}

// PromoteSecondaries makes an interface retain the other IPv4 addresses of a subnet when it loses the
// first one. It uses netlink, because /proc/sys is read-only in a container.
func PromoteSecondaries(iface string) error {
	const promoteSecondaries = 20 // IPV4_DEVCONF_PROMOTE_SECONDARIES
	attributes := netlink.NewAttributeEncoder()
	attributes.String(unix.IFLA_IFNAME, iface)
	attributes.Nested(unix.IFLA_AF_SPEC, func(families *netlink.AttributeEncoder) error {
		families.Nested(unix.AF_INET, func(ipv4 *netlink.AttributeEncoder) error {
			ipv4.Nested(unix.IFLA_INET_CONF, func(settings *netlink.AttributeEncoder) error {
				settings.Uint32(promoteSecondaries, 1)
				return nil
			})
			return nil
		})
		return nil
	})
	data, err := attributes.Encode()
	if err == nil {
		data = append(make([]byte, unix.SizeofIfInfomsg), data...)
		_, err = execute(unix.NETLINK_ROUTE, unix.RTM_SETLINK, netlink.Acknowledge, data)
	}
	if err != nil {
		return fmt.Errorf("set promote_secondaries on %s: %w", iface, err)
	}
	return nil
}
