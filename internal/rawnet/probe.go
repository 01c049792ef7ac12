package rawnet

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/mdlayher/socket"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"
)

const (
	probes        = 3
	probeInterval = 60 * time.Millisecond
	macSize       = 6
)

// probe asks who has an address. It has no sender address, so it changes no neighbor cache.
type probe struct {
	etherType uint16
	to        [8]byte
	packet    []byte
	// A response has the byte kind at kindOffset, and the address at addressOffset.
	kind, kindOffset, addressOffset uint32
}

// newARPProbe follows RFC 5227, 2.1.1.
func newARPProbe(own net.HardwareAddr, address netip.Addr) probe {
	header := []byte{0, 1, 8, 0, macSize, 4, 0, 1} // Ethernet, IPv4, their address lengths, "request"
	return probe{
		etherType: unix.ETH_P_ARP, to: [8]byte{0xff, 0xff, 0xff, 0xff, 0xff, 0xff},
		packet: slices.Concat(header, own, make([]byte, 4+macSize), address.AsSlice()),
		kind:   2, kindOffset: 7, addressOffset: 14,
	}
}

// newNeighborProbe follows RFC 4862, 5.4.2.
func newNeighborProbe(address netip.Addr) probe {
	const solicitation, advertisement, headerSize = 135, 136, 40
	ip, from := address.As16(), netip.IPv6Unspecified()
	group := netip.AddrFrom16([16]byte{0xff, 2, 11: 1, 0xff, ip[13], ip[14], ip[15]})
	message := append([]byte{solicitation, 7: 0}, ip[:]...)
	binary.BigEndian.PutUint16(message[2:], checksum(from, group, unix.IPPROTO_ICMPV6, message))
	header := []byte{6 << 4, 5: byte(len(message)), unix.IPPROTO_ICMPV6, 255}
	return probe{
		etherType: unix.ETH_P_IPV6, to: [8]byte{0x33, 0x33, 0xff, ip[13], ip[14], ip[15]},
		packet: slices.Concat(header, from.AsSlice(), group.AsSlice(), message),
		kind:   advertisement, kindOffset: headerSize, addressOffset: headerSize + 8,
	}
}

// FindOwner returns the MAC address of another machine on the link that has an IP address, or nil. It
// needs CAP_NET_RAW.
func FindOwner(ctx context.Context, iface string, address netip.Addr) (net.HardwareAddr, error) {
	card, err := net.InterfaceByName(iface)
	if err != nil || len(card.HardwareAddr) != macSize { // Other links have no such probes.
		return nil, err
	}
	p := newARPProbe(card.HardwareAddr, address)
	if address.Is6() {
		p = newNeighborProbe(address)
	}
	conn, err := socket.Socket(unix.AF_PACKET, unix.SOCK_DGRAM, 0, "packet", nil)
	if err != nil {
		return nil, fmt.Errorf("raw socket: %w", err)
	}
	defer conn.Close()
	protocol := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, p.etherType))
	link := &unix.SockaddrLinklayer{Protocol: protocol, Ifindex: card.Index, Halen: macSize, Addr: p.to}
	if err := errors.Join(p.filterResponses(conn, address), conn.Bind(link)); err != nil {
		return nil, err
	}
	for range probes {
		if owner, err := p.exchange(ctx, conn, link); owner != nil || err != nil {
			return owner, err
		}
	}
	return nil, nil
}

// filterResponses lets the kernel discard all other packets, of which a busy link has many.
func (p probe) filterResponses(conn *socket.Conn, address netip.Addr) error {
	var program []bpf.Instruction
	require := func(offset uint32, size int, value uint32) {
		program = append(program, bpf.LoadAbsolute{Off: offset, Size: size}, bpf.JumpIf{Val: value, SkipTrue: 1}, bpf.RetConstant{})
	}
	require(p.kindOffset, 1, p.kind)
	for i, ip := 0, address.AsSlice(); i < len(ip); i += 4 {
		require(p.addressOffset+uint32(i), 4, binary.BigEndian.Uint32(ip[i:]))
	}
	raw, err := bpf.Assemble(append(program, bpf.RetConstant{Val: 1}))
	if err != nil {
		return err
	}
	return conn.SetBPF(raw)
}

// exchange sends the probe, and returns who responds. This machine's other interfaces do not count.
func (p probe) exchange(ctx context.Context, conn *socket.Conn, link unix.Sockaddr) (net.HardwareAddr, error) {
	if err := conn.Sendto(ctx, p.packet, 0, link); err != nil {
		return nil, err
	}
	// A read with a deadline could expire in a starved process although the response has arrived.
	time.Sleep(probeInterval)
	for {
		from, err := readSender(conn)
		if from == nil {
			return nil, err
		}
		sender := from.(*unix.SockaddrLinklayer).Addr[:macSize]
		cards, err := net.Interfaces()
		if err != nil {
			return nil, err
		}
		if !slices.ContainsFunc(cards, func(card net.Interface) bool { return bytes.Equal(card.HardwareAddr, sender) }) {
			return sender, nil
		}
	}
}

// readSender returns the sender of a packet that has arrived, or nil. It does not wait.
func readSender(conn *socket.Conn) (from unix.Sockaddr, _ error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil, err
	}
	controlErr := raw.Control(func(fd uintptr) { _, from, err = unix.Recvfrom(int(fd), make([]byte, 1), unix.MSG_DONTWAIT) })
	if errors.Is(err, unix.EAGAIN) {
		return nil, nil
	}
	return from, errors.Join(controlErr, err)
}
