package iscsi

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
)

// Constants from sock_diag(7).
const (
	socketIDSize = 48
	// connectedStates selects every TCP state in which a socket can still send data.
	connectedStates = ^uint32(1<<unix.BPF_TCP_LISTEN | 1<<unix.BPF_TCP_TIME_WAIT | 1<<unix.BPF_TCP_CLOSE)
)

// ResetConnections aborts all TCP connections to the portals, without the help of their server.
func ResetConnections(portals []netip.AddrPort) error {
	conn, err := netlink.Dial(unix.NETLINK_SOCK_DIAG, nil)
	if err != nil {
		return fmt.Errorf("reset connections: %w", err)
	}
	defer conn.Close()
	for _, family := range []byte{unix.AF_INET, unix.AF_INET6} {
		sockets, err := conn.Execute(socketRequest(unix.SOCK_DIAG_BY_FAMILY, netlink.Dump, family, make([]byte, socketIDSize)))
		if err != nil {
			return fmt.Errorf("list connections: %w", err)
		}
		for _, socket := range sockets {
			if len(socket.Data) < 4+socketIDSize {
				continue
			}
			id := socket.Data[4:][:socketIDSize]
			if !isAtPortal(family, id, portals) {
				continue
			}
			// ENOENT and ESTALE mean that the connection has ended meanwhile.
			_, err := conn.Execute(socketRequest(unix.SOCK_DESTROY, netlink.Acknowledge, family, id))
			if err != nil && !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.ESTALE) {
				return fmt.Errorf("reset a connection: %w", err)
			}
		}
	}
	return nil
}

// checkCanResetConnections asks the kernel to abort a connection that cannot exist.
func checkCanResetConnections() error {
	conn, err := netlink.Dial(unix.NETLINK_SOCK_DIAG, nil)
	if err == nil {
		defer conn.Close()
		_, err = conn.Execute(socketRequest(unix.SOCK_DESTROY, netlink.Acknowledge, unix.AF_INET, make([]byte, socketIDSize)))
	}
	if errors.Is(err, unix.ENOENT) {
		return nil
	}
	return fmt.Errorf("a synchronous volume needs a kernel with CONFIG_INET_DIAG_DESTROY to be served over iSCSI (%v): %w", err, cairn.ErrNotSupported)
}

// socketRequest returns a message with a struct inet_diag_req_v2.
func socketRequest(kind netlink.HeaderType, flags netlink.HeaderFlags, family byte, id []byte) netlink.Message {
	data := binary.NativeEndian.AppendUint32([]byte{family, unix.IPPROTO_TCP, 0, 0}, connectedStates)
	return netlink.Message{Header: netlink.Header{Type: kind, Flags: netlink.Request | flags}, Data: append(data, id...)}
}

// isAtPortal reports whether the local end in a struct inet_diag_sockid is one of the portals.
func isAtPortal(family byte, id []byte, portals []netip.AddrPort) bool {
	port, local := binary.BigEndian.Uint16(id), netip.AddrFrom16([16]byte(id[4:])).Unmap()
	if family == unix.AF_INET {
		local = netip.AddrFrom4([4]byte(id[4:]))
	}
	return slices.ContainsFunc(portals, func(at netip.AddrPort) bool {
		return at.Port() == port && (at.Addr().IsUnspecified() || at.Addr().WithZone("") == local)
	})
}
