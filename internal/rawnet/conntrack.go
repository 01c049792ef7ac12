package rawnet

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"

	"github.com/mdlayher/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// trackAsClosed records a connection in the kernel's connection tracking as one that the client has
// opened and that has ended, unless the kernel has an entry for it.
//
// Otherwise a tickle would create an entry with this node as the origin. A SYN from the other side is
// invalid for such an entry, so a firewall like ufw would drop it when the client reconnects from the
// same port. This entry passes the tickle and its response. A SYN replaces it, and so is subject to
// the firewall's rules for new connections.
func trackAsClosed(local, remote netip.AddrPort) error {
	// The values are from linux/netfilter/nf_conntrack_tcp.h. The timeout is that state's default.
	const stateClose, flagCloseInit, flagBeLiberal, timeoutSeconds = 8, 0x04, 0x08, 10
	// The request would load the module on a machine that tracks no connections.
	if _, err := os.Stat("/proc/sys/net/netfilter/nf_conntrack_max"); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	attributes := netlink.NewAttributeEncoder()
	attributes.ByteOrder = binary.BigEndian
	attributes.Nested(nl.CTA_TUPLE_ORIG, encodeTuple(remote, local))
	attributes.Nested(nl.CTA_TUPLE_REPLY, encodeTuple(local, remote))
	attributes.Uint32(nl.CTA_TIMEOUT, timeoutSeconds)
	attributes.Nested(nl.CTA_PROTOINFO, func(info *netlink.AttributeEncoder) error {
		info.Nested(nl.CTA_PROTOINFO_TCP, func(tcp *netlink.AttributeEncoder) error {
			flagsAndMask := []byte{flagCloseInit | flagBeLiberal, flagCloseInit | flagBeLiberal}
			tcp.Uint8(nl.CTA_PROTOINFO_TCP_STATE, stateClose)
			tcp.Bytes(nl.CTA_PROTOINFO_TCP_FLAGS_ORIGINAL, flagsAndMask)
			tcp.Bytes(nl.CTA_PROTOINFO_TCP_FLAGS_REPLY, flagsAndMask)
			return nil
		})
		return nil
	})
	data, err := attributes.Encode()
	if err == nil {
		family, _ := socketAddress(local.Addr())
		data = append([]byte{byte(family), unix.NFNETLINK_V0, 0, 0}, data...)
		_, err = execute(unix.NETLINK_NETFILTER, unix.NFNL_SUBSYS_CTNETLINK<<8|nl.IPCTNL_MSG_CT_NEW, netlink.Acknowledge|netlink.Create|netlink.Excl, data)
	}
	// A node without CAP_NET_ADMIN has no service address, and tickles only after its own reboot.
	if err != nil && !errors.Is(err, unix.EEXIST) && !errors.Is(err, unix.EPERM) {
		return fmt.Errorf("connection tracking: add the connection of %s to %s: %w", remote, local, err)
	}
	return nil
}

func encodeTuple(from, to netip.AddrPort) func(*netlink.AttributeEncoder) error {
	source, destination := uint16(nl.CTA_IP_V4_SRC), uint16(nl.CTA_IP_V4_DST)
	if from.Addr().Is6() {
		source, destination = nl.CTA_IP_V6_SRC, nl.CTA_IP_V6_DST
	}
	return func(tuple *netlink.AttributeEncoder) error {
		tuple.Nested(nl.CTA_TUPLE_IP, func(ip *netlink.AttributeEncoder) error {
			ip.Bytes(source, from.Addr().AsSlice())
			ip.Bytes(destination, to.Addr().AsSlice())
			return nil
		})
		tuple.Nested(nl.CTA_TUPLE_PROTO, func(ports *netlink.AttributeEncoder) error {
			ports.Uint8(nl.CTA_PROTO_NUM, unix.IPPROTO_TCP)
			ports.Uint16(nl.CTA_PROTO_SRC_PORT, from.Port())
			ports.Uint16(nl.CTA_PROTO_DST_PORT, to.Port())
			return nil
		})
		return nil
	}
}
