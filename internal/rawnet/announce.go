package rawnet

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/mdlayher/socket"
	"golang.org/x/sys/unix"
)

const (
	packetsPerAnnouncement = 2
	arpRequest, arpReply   = 1, 2
	sendTimeout            = 100 * time.Millisecond
)

// Announce tells the neighbors that an address has moved to an interface, whatever the rate. It
// needs CAP_NET_RAW.
//
// The first packet is a gratuitous ARP request (RFC 5227), or an unsolicited neighbor advertisement
// (RFC 4861). A Linux bridge does not forward those to ports with neigh_suppress, as in EVPN. So the
// second has the same content in a form that such a bridge forwards.
func (n *Neighbors) Announce(iface string, address netip.Addr) error {
	card, err := net.InterfaceByName(iface)
	if err != nil || len(card.HardwareAddr) != macSize { // Only Ethernet has neighbor caches to update.
		return err
	}
	if address.Is6() {
		return advertise(card, address)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.arp == nil {
		if n.arp, err = socket.Socket(unix.AF_PACKET, unix.SOCK_DGRAM, 0, "packet", nil); err != nil {
			return fmt.Errorf("raw socket: %w", err)
		}
	}
	n.countRecent()
	n.sentAt = append(n.sentAt, time.Now(), time.Now())
	ctx, cancel := context.WithTimeout(context.Background(), sendTimeout)
	defer cancel()
	to := linkAddress(card, unix.ETH_P_ARP, broadcastMAC())
	if err := n.arp.Sendto(ctx, newARP(arpRequest, card.HardwareAddr, address, address), 0, to); err != nil {
		return err
	}
	// A receiver updates its entry for the sender of any ARP packet, whatever the target (RFC 826).
	return n.arp.Sendto(ctx, newARP(arpReply, card.HardwareAddr, address, netip.IPv4Unspecified()), 0, to)
}

func newARP(operation byte, own net.HardwareAddr, sender, target netip.Addr) []byte {
	header := []byte{0, 1, 8, 0, macSize, 4, 0, operation} // Ethernet, IPv4, their address lengths
	return slices.Concat(header, own, sender.AsSlice(), make([]byte, macSize), target.AsSlice())
}

func broadcastMAC() net.HardwareAddr { return slices.Repeat(net.HardwareAddr{0xff}, macSize) }

func linkAddress(card *net.Interface, etherType uint16, to net.HardwareAddr) *unix.SockaddrLinklayer {
	protocol := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, etherType))
	link := &unix.SockaddrLinklayer{Protocol: protocol, Ifindex: card.Index, Halen: macSize}
	copy(link.Addr[:], to)
	return link
}

func advertise(card *net.Interface, address netip.Addr) error {
	const flagOverride, targetLinkAddress = 0x20, 2
	fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_ICMPV6)
	if err != nil {
		return fmt.Errorf("raw socket: %w", err)
	}
	// The kernel fills in the checksum.
	message := slices.Concat([]byte{advertisement, 4: flagOverride, 7: 0}, address.AsSlice(), []byte{targetLinkAddress, 1}, card.HardwareAddr)
	allNodes := &unix.SockaddrInet6{Addr: netip.IPv6LinkLocalAllNodes().As16(), ZoneId: uint32(card.Index)}
	err = errors.Join(
		// Receivers discard neighbor advertisements whose hop limit is not 255.
		unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_MULTICAST_HOPS, 255),
		unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_MULTICAST_IF, card.Index),
		unix.Bind(fd, &unix.SockaddrInet6{Addr: address.As16()}),
	)
	// A bridge suppresses an advertisement only if it has no extension header. This one is padding.
	for _, header := range []string{"", "\x00\x00\x01\x04\x00\x00\x00\x00"} {
		if err == nil && header != "" {
			err = unix.SetsockoptString(fd, unix.IPPROTO_IPV6, unix.IPV6_DSTOPTS, header)
		}
		if err == nil {
			err = unix.Sendto(fd, message, unix.MSG_DONTWAIT, allNodes)
		}
	}
	return errors.Join(err, unix.Close(fd))
}
