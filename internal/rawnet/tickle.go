package rawnet

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"
)

// ErrNotSent means that the packet filter or the lack of a link has stopped a packet.
var ErrNotSent = errors.New("the packet was not sent")

// Tickle sends a client a TCP ACK with a wrong sequence number. The client responds with the right one
// (RFC 9293, 3.10.7.4), and the kernel then resets the connection unless it has it. It needs CAP_NET_RAW.
func Tickle(local, remote netip.AddrPort) error {
	const flagSYN, flagACK = 0x02, 0x10
	family, from := socketAddress(local.Addr())
	_, to := socketAddress(remote.Addr())
	socket, err := unix.Socket(family, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_TCP)
	if err != nil {
		return fmt.Errorf("raw socket: %w", err)
	}
	trackErr := trackAsClosed(local, remote) // A tickle without it is better than none.
	if err = unix.Bind(socket, from); err == nil {
		err = unix.Sendto(socket, newSegment(local, remote, flagACK), unix.MSG_DONTWAIT, to)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("%w: %w", ErrNotSent, err), unix.Close(socket))
	}
	// Linux's connection tracking finds most such ACKs invalid, so a client's firewall or NAT drops them.
	// It passes any SYN-ACK of an established connection, which gets the same response (RFC 5961, 4.2).
	// This machine's firewall may reject that packet, and the ACK has then still been sent.
	_ = unix.Sendto(socket, newSegment(local, remote, flagSYN|flagACK), unix.MSG_DONTWAIT, to)
	return errors.Join(trackErr, unix.Close(socket))
}

func newSegment(local, remote netip.AddrPort, flags byte) []byte {
	const headerSize = 20
	segment := make([]byte, headerSize)
	binary.BigEndian.PutUint16(segment, local.Port())
	binary.BigEndian.PutUint16(segment[2:], remote.Port())
	// The client may ignore numbers that happen to be in its window, so each attempt has others.
	binary.BigEndian.PutUint64(segment[4:], rand.Uint64())
	segment[12], segment[13], segment[14] = headerSize/4<<4, flags, 0xff // The last opens the window.
	binary.BigEndian.PutUint16(segment[16:], checksum(local.Addr(), remote.Addr(), unix.IPPROTO_TCP, segment))
	return segment
}

func socketAddress(address netip.Addr) (family int, _ unix.Sockaddr) {
	if address.Is4() {
		return unix.AF_INET, &unix.SockaddrInet4{Addr: address.As4()}
	}
	return unix.AF_INET6, &unix.SockaddrInet6{Addr: address.As16()}
}

// checksum returns the Internet checksum (RFC 1071) of a payload of even length and its pseudo-header.
func checksum(from, to netip.Addr, protocol uint8, payload []byte) uint16 {
	sum := uint32(protocol) + uint32(len(payload))
	for word := range slices.Chunk(slices.Concat(from.AsSlice(), to.AsSlice(), payload), 2) {
		sum += uint32(binary.BigEndian.Uint16(word))
	}
	for sum > 0xffff {
		sum = sum>>16 + sum&0xffff
	}
	return ^uint16(sum)
}
