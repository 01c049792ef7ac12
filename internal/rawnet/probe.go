package rawnet

import (
	"bytes"
	"cmp"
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
	maxResponses  = 16
	macSize       = 6

	solicitation, advertisement, ipv6HeaderSize = 135, 136, 40
)

// prober asks who has an address.
type prober struct {
	conn    *socket.Conn
	card    *net.Interface
	address netip.Addr
}

// FindOwner returns the MAC address of another machine on the link that has an IP address, or nil. It
// needs CAP_NET_RAW. The first probe waits for the rate of ARP packets. The others make up for packet
// loss, and are omitted while the rate is exhausted.
//
// A standard probe has no sender address, so a bridge does not forward it to ports with
// neigh_suppress. Every other probe is therefore an ordinary request from the node's own address.
func (n *Neighbors) FindOwner(ctx context.Context, iface string, address netip.Addr) (net.HardwareAddr, error) {
	card, err := net.InterfaceByName(iface)
	if err != nil || len(card.HardwareAddr) != macSize { // Other links have no such probes.
		return nil, err
	}
	if address.Is4() {
		if err := n.reserve(ctx); err != nil {
			return nil, err
		}
	}
	own, err := findSender(card, address)
	if err != nil {
		return nil, err
	}
	conn, err := socket.Socket(unix.AF_PACKET, unix.SOCK_DGRAM, 0, "packet", nil)
	if err != nil {
		return nil, fmt.Errorf("raw socket: %w", err)
	}
	defer conn.Close()
	p := prober{conn, card, address}
	if err := errors.Join(p.filterResponses(), conn.Bind(p.linkAddress(nil))); err != nil {
		return nil, err
	}
	for i := range probes {
		isAllowed := i == 0 || address.Is6()
		if !isAllowed {
			_, isAllowed = n.tryReserve()
		}
		if !isAllowed {
			time.Sleep(probeInterval) // A slow response can still arrive.
		} else if err := p.send(ctx, []netip.Addr{own, {}}[i%2], nil); err != nil {
			return nil, err
		}
		if owner, err := n.readOwner(ctx, p, own.IsValid()); owner != nil || err != nil {
			return owner, err
		}
	}
	return nil, nil
}

// readOwner returns who has responded, or nil. A bridge may respond to an ordinary ARP request from its
// cache, in the name of a previous owner. So a standard probe to that machine alone must confirm it.
func (n *Neighbors) readOwner(ctx context.Context, p prober, needsConfirmation bool) (net.HardwareAddr, error) {
	senders, err := p.readSenders()
	if len(senders) > 0 && needsConfirmation && p.address.Is4() {
		for _, sender := range senders[:min(len(senders), probes)] {
			if err := n.reserve(ctx); err != nil {
				return nil, err
			}
			if err := p.send(ctx, netip.Addr{}, sender); err != nil {
				return nil, err
			}
		}
		senders, err = p.readSenders()
	}
	if len(senders) == 0 {
		return nil, err
	}
	return senders[0], nil
}

// findSender returns an address of the node from which it can ask for another one, if it has one.
func findSender(card *net.Interface, target netip.Addr) (netip.Addr, error) {
	all, err := dumpAddresses()
	if err != nil && !errors.Is(err, ErrInterrupted) {
		return netip.Addr{}, err
	}
	for _, a := range all {
		own := a.Prefix.Addr()
		isUsable := a.Index == card.Index && own != target && a.Flags&(unix.IFA_F_DEPRECATED|unix.IFA_F_TENTATIVE) == 0
		if isUsable && (target.Is4() && a.Prefix.Contains(target) || target.Is6() && own.Is6() && own.IsLinkLocalUnicast()) {
			return own, nil
		}
	}
	return netip.Addr{}, nil
}

// linkAddress returns the address of a machine, or of all that could be the owner if to is nil.
func (p prober) linkAddress(to net.HardwareAddr) *unix.SockaddrLinklayer {
	if ip := p.address.As16(); p.address.Is6() {
		return linkAddress(p.card, unix.ETH_P_IPV6, net.HardwareAddr{0x33, 0x33, 0xff, ip[13], ip[14], ip[15]})
	}
	if to == nil {
		to = broadcastMAC()
	}
	return linkAddress(p.card, unix.ETH_P_ARP, to)
}

// send sends a request, and gives the owner time to respond. If from is the zero value, the request
// is a probe of RFC 5227, 2.1.1, or of RFC 4862, 5.4.2.
func (p prober) send(ctx context.Context, from netip.Addr, to net.HardwareAddr) error {
	var packet []byte
	if p.address.Is4() {
		packet = newARP(arpRequest, p.card.HardwareAddr, cmp.Or(from, netip.IPv4Unspecified()), p.address)
	} else {
		packet = newSolicitation(p.card.HardwareAddr, cmp.Or(from, netip.IPv6Unspecified()), p.address)
	}
	if err := p.conn.Sendto(ctx, packet, 0, p.linkAddress(to)); err != nil {
		return err
	}
	// A read with a deadline could expire in a starved process although the response has arrived.
	time.Sleep(probeInterval)
	return nil
}

func newSolicitation(own net.HardwareAddr, from, target netip.Addr) []byte {
	const sourceLinkAddress = 1
	ip := target.As16()
	group := netip.AddrFrom16([16]byte{0xff, 2, 11: 1, 0xff, ip[13], ip[14], ip[15]})
	message := append([]byte{solicitation, 7: 0}, ip[:]...)
	if !from.IsUnspecified() {
		message = slices.Concat(message, []byte{sourceLinkAddress, 1}, own)
	}
	binary.BigEndian.PutUint16(message[2:], checksum(from, group, unix.IPPROTO_ICMPV6, message))
	header := []byte{6 << 4, 5: byte(len(message)), unix.IPPROTO_ICMPV6, 255}
	return slices.Concat(header, from.AsSlice(), group.AsSlice(), message)
}

// filterResponses lets the kernel discard all other packets, of which a busy link has many.
func (p prober) filterResponses() error {
	var program []bpf.Instruction
	require := func(offset uint32, size int, value uint32) {
		program = append(program, bpf.LoadAbsolute{Off: offset, Size: size}, bpf.JumpIf{Val: value, SkipTrue: 1}, bpf.RetConstant{})
	}
	var kind, kindOffset, addressOffset uint32 = arpReply, 7, 14
	if p.address.Is6() {
		kind, kindOffset, addressOffset = advertisement, ipv6HeaderSize, ipv6HeaderSize+8
	}
	require(kindOffset, 1, kind)
	for i, ip := 0, p.address.AsSlice(); i < len(ip); i += 4 {
		require(addressOffset+uint32(i), 4, binary.BigEndian.Uint32(ip[i:]))
	}
	raw, err := bpf.Assemble(append(program, bpf.RetConstant{Val: 1}))
	if err != nil {
		return err
	}
	return p.conn.SetBPF(raw)
}

// readSenders returns the machines that have responded. This machine's other interfaces do not count.
func (p prober) readSenders() (senders []net.HardwareAddr, _ error) {
	for range maxResponses {
		from, err := readSender(p.conn)
		if from == nil {
			return senders, err
		}
		sender := from.(*unix.SockaddrLinklayer).Addr[:macSize]
		cards, err := net.Interfaces()
		if err != nil {
			return senders, err
		}
		if !slices.ContainsFunc(cards, func(card net.Interface) bool { return bytes.Equal(card.HardwareAddr, sender) }) {
			senders = append(senders, sender)
		}
	}
	return senders, nil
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
