package rawnet

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// diagInfo is INET_DIAG_INFO, the attribute that has a socket's tcp_info.
const diagInfo = 2

// ListSilences returns the addresses that have established connections to a local port, and for how
// long each has sent no data on any of them. It ignores connections that have never had data.
func ListSilences(port uint16) (map[netip.Addr]time.Duration, error) {
	silences := make(map[netip.Addr]time.Duration)
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		request := diagRequest{Family: family, Extensions: 1 << (diagInfo - 1), States: 1 << unix.BPF_TCP_ESTABLISHED}
		binary.BigEndian.PutUint16(request.ID.LocalPort[:], port)
		replies, err := request.send(unix.SOCK_DIAG_BY_FAMILY, netlink.Dump)
		if err != nil {
			return nil, fmt.Errorf("connections to port %d: %w", port, err)
		}
		for _, message := range replies {
			remote, info, err := parseInfo(message.Data)
			if err != nil {
				return nil, fmt.Errorf("connections to port %d: %w", port, err)
			}
			silence := time.Duration(info.Last_data_recv) * time.Millisecond
			if other, ok := silences[remote.Addr()]; info.Bytes_received > 0 && (!ok || silence < other) {
				silences[remote.Addr()] = silence
			}
		}
	}
	return silences, nil
}

func parseInfo(data []byte) (remote netip.AddrPort, info unix.TCPInfo, _ error) {
	var r diagReply
	size, err := binary.Decode(data, binary.NativeEndian, &r)
	if err != nil {
		return remote, info, err
	}
	remote = r.endpoint(r.ID.Remote, r.ID.RemotePort)
	attributes, err := netlink.UnmarshalAttributes(data[size:])
	if err != nil {
		return remote, info, err
	}
	for _, a := range attributes {
		if a.Type == diagInfo {
			// The structure is shorter in older kernels.
			_, err := binary.Decode(slices.Concat(a.Data, make([]byte, unix.SizeofTCPInfo)), binary.NativeEndian, &info)
			return remote, info, err
		}
	}
	return remote, info, fmt.Errorf("%s: the kernel reports no times", remote)
}
