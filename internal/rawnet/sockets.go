// Package rawnet manages the kernel's addresses and TCP sockets, and sends the packets with which an
// address moves between machines. Each function acts in the network namespace of the calling thread.
package rawnet

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

const netlinkTimeout = 10 * time.Second

// Socket is one end of a TCP connection.
type Socket struct {
	Local, Remote netip.AddrPort
	UID, Inode    uint32

	family, state uint8
	id            socketID
}

// IsEstablished reports whether neither end has closed the connection.
func (s Socket) IsEstablished() bool { return s.state == unix.BPF_TCP_ESTABLISHED }

// IsOpenAtPeer reports whether the other end may consider the connection established.
func (s Socket) IsOpenAtPeer() bool { return s.IsEstablished() || s.state == unix.BPF_TCP_FIN_WAIT1 }

// socketID, diagRequest and diagReply are inet_diag_sockid, inet_diag_req_v2 and inet_diag_msg
// in sock_diag(7).
type (
	socketID struct {
		LocalPort, RemotePort [2]byte
		Local, Remote         [16]byte
		InterfaceAndCookie    [3]uint32
	}
	diagRequest struct {
		Family, Protocol, Extensions, _ uint8
		States                          uint32
		ID                              socketID
	}
	diagReply struct {
		Family, State, _, _ uint8
		ID                  socketID
		_                   [3]uint32
		UID, Inode          uint32
	}
)

// ListSockets returns the sockets that can still send data.
func ListSockets() ([]Socket, error) {
	return listSockets(^uint32(1<<unix.BPF_TCP_LISTEN | 1<<unix.BPF_TCP_TIME_WAIT | 1<<unix.BPF_TCP_CLOSE))
}

// ListListeners returns the sockets that accept connections. Unlike a read of /proc/net/tcp, it does
// not make the kernel walk its table of all connections.
func ListListeners() ([]Socket, error) { return listSockets(1 << unix.BPF_TCP_LISTEN) }

func listSockets(states uint32) (all []Socket, _ error) {
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		request := diagRequest{Family: family, States: states}
		replies, err := request.send(unix.SOCK_DIAG_BY_FAMILY, netlink.Dump)
		if err != nil {
			return nil, fmt.Errorf("list TCP sockets: %w", err)
		}
		for _, message := range replies {
			var r diagReply
			if _, err := binary.Decode(message.Data, binary.NativeEndian, &r); err != nil {
				return nil, fmt.Errorf("list TCP sockets: %w", err)
			}
			all = append(all, Socket{
				Local: r.endpoint(r.ID.Local, r.ID.LocalPort), Remote: r.endpoint(r.ID.Remote, r.ID.RemotePort),
				UID: r.UID, Inode: r.Inode, family: family, state: r.State, id: r.ID,
			})
		}
	}
	return all, nil
}

func (r diagReply) endpoint(ip [16]byte, port [2]byte) netip.AddrPort {
	address := netip.AddrFrom16(ip).Unmap()
	if r.Family == unix.AF_INET {
		address = netip.AddrFrom4([4]byte(ip[:]))
	}
	return netip.AddrPortFrom(address, binary.BigEndian.Uint16(port[:]))
}

// Abort ends the connection for the process that has it, unless it has ended. It needs CAP_NET_ADMIN,
// and returns errors.ErrUnsupported on a kernel without CONFIG_INET_DIAG_DESTROY.
func (s Socket) Abort() error {
	_, err := diagRequest{Family: s.family, ID: s.id}.send(unix.SOCK_DESTROY, netlink.Acknowledge)
	if err != nil && !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.ESTALE) {
		return fmt.Errorf("abort the connection of %s to %s: %w", s.Remote, s.Local, err)
	}
	return nil
}

// CheckAbort returns why sockets cannot be aborted, or nil. It tries one that cannot exist.
func CheckAbort() error {
	_, err := diagRequest{Family: unix.AF_INET}.send(unix.SOCK_DESTROY, netlink.Acknowledge)
	if errors.Is(err, unix.ENOENT) {
		return nil
	}
	return err
}

func (r diagRequest) send(kind netlink.HeaderType, flags netlink.HeaderFlags) ([]netlink.Message, error) {
	r.Protocol = unix.IPPROTO_TCP
	data, err := binary.Append(nil, binary.NativeEndian, r)
	if err != nil {
		return nil, err
	}
	return execute(unix.NETLINK_SOCK_DIAG, kind, flags, data)
}

func execute(family int, kind netlink.HeaderType, flags netlink.HeaderFlags, data []byte) ([]netlink.Message, error) {
	conn, err := dial(family)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	return conn.Execute(netlink.Message{Header: netlink.Header{Type: kind, Flags: netlink.Request | flags}, Data: data})
}

func dial(family int) (*netlink.Conn, error) {
	conn, err := netlink.Dial(family, nil)
	if err != nil {
		return nil, err
	}
	if err := conn.SetDeadline(time.Now().Add(netlinkTimeout)); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return conn, nil
}
