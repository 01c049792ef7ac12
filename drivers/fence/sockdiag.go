package fence

import (
	"encoding/binary"
	"errors"
	"fmt"
	"syscall"

	"golang.org/x/sys/unix"
)

// The layout of inet_diag_req_v2 and inet_diag_msg in sock_diag(7).
const (
	diagRequestSize, diagStatesOffset              = 56, 4
	diagReplySize, diagPortOffset, diagInodeOffset = 72, 4, 68
	tcpListen                                      = 10
)

// queryListeners returns the inodes of the sockets that listen on a TCP port. Unlike a read of
// /proc/net/tcp, it does not make the kernel walk its table of all connections.
func queryListeners(family byte, port uint16) (inodes []string, err error) {
	socket, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_SOCK_DIAG)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, unix.Close(socket)) }()
	request := make([]byte, unix.SizeofNlMsghdr+diagRequestSize)
	header := unix.NlMsghdr{Len: uint32(len(request)), Type: unix.SOCK_DIAG_BY_FAMILY, Flags: unix.NLM_F_REQUEST | unix.NLM_F_DUMP}
	if _, err := binary.Encode(request, binary.NativeEndian, header); err != nil {
		return nil, err
	}
	body := request[unix.SizeofNlMsghdr:]
	body[0], body[1] = family, unix.IPPROTO_TCP
	binary.NativeEndian.PutUint32(body[diagStatesOffset:], 1<<tcpListen)
	if _, err := unix.Write(socket, request); err != nil {
		return nil, err
	}
	for buffer := make([]byte, 32<<10); ; {
		n, err := unix.Read(socket, buffer)
		if err != nil {
			return nil, err
		}
		replies, err := syscall.ParseNetlinkMessage(buffer[:n])
		if err != nil {
			return nil, err
		}
		for _, r := range replies {
			switch {
			case r.Header.Type == unix.NLMSG_DONE && len(r.Data) >= 4 && binary.NativeEndian.Uint32(r.Data) == 0:
				return inodes, nil
			case r.Header.Type != unix.SOCK_DIAG_BY_FAMILY || len(r.Data) < diagReplySize:
				return nil, errors.New("sock_diag: the kernel has rejected the query")
			case binary.BigEndian.Uint16(r.Data[diagPortOffset:]) == port:
				inodes = append(inodes, fmt.Sprint(binary.NativeEndian.Uint32(r.Data[diagInodeOffset:])))
			}
		}
	}
}
