package node

import (
	"context"
	"net/netip"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/portcheck"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

func (n *Node) newPortChecker() *portcheck.Checker {
	id := n.member.Identity()
	return &portcheck.Checker{
		Node: id.Node, Addresses: func() map[string]string { return n.served().config.clientAddresses() }, Network: portcheck.Sockets{},
		View: n.member.View, Record: n.loops.RecordResult, TimeoutScale: id.Patience,
		CallPeer: func(ctx context.Context, peer cairn.NodeID, request *peerv1.ProbePortsRequest) (*peerv1.ProbePortsResponse, error) {
			conn, err := n.member.Conn(ctx, peer)
			if err != nil {
				return nil, err
			}
			return peerv1.NewPortServiceClient(conn).ProbePorts(ctx, request)
		},
		WasFencedSince: func(protocol cairn.Protocol, since time.Time) bool {
			gate := n.served().fences()[protocol]
			return gate != nil && gate.MayHaveBlockedSince(since)
		},
	}
}

// clientAddresses returns the first host and port that clients get for each protocol. The exporters
// report invalid addresses.
func (c *Config) clientAddresses() map[string]string {
	all := map[string]string{string(cairn.ProtocolWebDAV): c.advertisedAddress(c.HTTP)}
	add := func(protocol cairn.Protocol, hosts []string, port uint16) {
		if parsed, err := parseServiceAddresses(string(protocol), hosts, c.advertisedAddress(c.Listen)); err == nil {
			all[string(protocol)] = netip.AddrPortFrom(parsed[0], port).String()
		}
	}
	if c.NFS != nil {
		add(cairn.ProtocolNFS, c.NFS.Addresses, c.NFS.port())
	}
	if c.SMB != nil {
		add(cairn.ProtocolSMB, c.SMB.Addresses, c.SMB.port())
	}
	if c.NBD != nil {
		all[string(cairn.ProtocolNBD)] = c.advertisedAddress(c.NBD.Listen)
	}
	if c.ISCSI != nil {
		if portals, err := c.ISCSI.portals(*c); err == nil {
			all[string(cairn.ProtocolISCSI)] = portals[0].String()
		}
	}
	return all
}
