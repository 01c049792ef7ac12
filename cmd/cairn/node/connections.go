package node

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/connections"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/fileserver/dedicated"
	"github.com/cairn-storage/cairn/internal/fileserver/sandbox"
	"github.com/cairn-storage/cairn/internal/rawnet"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// clientPorts has the ports of the protocols whose clients keep their connections.
type clientPorts map[cairn.Protocol]uint16

func (c *Config) clientPorts() clientPorts {
	ports := make(clientPorts)
	if c.NFS != nil {
		ports[cairn.ProtocolNFS] = c.NFS.port()
	}
	if c.SMB != nil {
		ports[cairn.ProtocolSMB] = c.SMB.port()
	}
	for protocol, section := range c.blockSections() {
		if port := section.footprint(*c).port; port != 0 {
			ports[protocol] = port
		}
	}
	return ports
}

// protocolOf returns the protocol that a local port serves, or "".
func (p clientPorts) protocolOf(local uint16) cairn.Protocol {
	for protocol, port := range p {
		if port == local {
			return protocol
		}
	}
	if p[cairn.ProtocolNFS] != 0 && dedicated.IsPrivatePort(local) {
		return cairn.ProtocolNFS
	}
	return ""
}

func (p clientPorts) publicPort(local uint16) uint16 { return p[p.protocolOf(local)] }

func (n *Node) newConnectionTracker() *connections.Tracker {
	self := n.member.Identity().Node
	return connections.NewTracker(connections.Config{
		Node: self, Networks: n.clientNetworks, File: filepath.Join(n.config.DataDir, "connections.json"),
		TimeoutScale: n.member.Identity().Patience,
		Peers: func() (peers []cairn.NodeID) {
			for node := range n.member.View().StorageNodes() {
				if node.ID != self && node.State == cairn.NodeUp && node.CommandVersion >= fsm.ConnectionsVersion {
					peers = append(peers, node.ID)
				}
			}
			return peers
		},
		Publish: func(ctx context.Context, peer cairn.NodeID, request *peerv1.PublishConnectionsRequest) error {
			conn, err := n.member.Conn(ctx, peer)
			if err == nil {
				_, err = peerv1.NewConnectionServiceClient(conn).PublishConnections(ctx, request)
			}
			if row := n.member.View().Node(peer); err != nil && row != nil {
				return fmt.Errorf("send the list of clients to node %s: %w", row.Name, err)
			}
			return err
		},
		Record: func(part string, err error) {
			n.loops.RecordResult(cairn.LoopID{Loop: cairn.LoopConnections, Instance: part}, err)
		},
	})
}

func (n *Node) clientNetworks() map[cairn.ShareServerID]connections.Network {
	all := make(map[cairn.ShareServerID]connections.Network)
	if ports := n.served().config.clientPorts(); len(ports) > 0 {
		all[""] = connections.Namespace{Enter: func(do func() error) error { return do() }, PublicPort: ports.publicPort, HasMoved: n.isServedElsewhere}
	}
	if n.sandboxes != nil {
		for id, box := range n.sandboxes.Started() {
			all[id] = connections.Namespace{ShareServer: id, Enter: box.InNetwork, PublicPort: clientPorts(sandbox.Ports()).publicPort}
		}
	}
	return all
}

func (n *Node) isServedElsewhere(address netip.Addr) bool {
	v := n.member.View()
	share := v.ShareAt(address)
	if share == nil {
		return false
	}
	active := v.Replica(share.Active)
	return active != nil && active.Node != n.member.Identity().Node
}

// listClients returns the clients of any node that reconnect only to the address that they use now.
func (n *Node) listClients(ctx context.Context, node cairn.NodeID) ([]*peerv1.Client, error) {
	if node == n.member.Identity().Node {
		return n.served().listClients()
	}
	conn, err := n.member.Conn(ctx, node)
	if err != nil {
		return nil, err
	}
	response, err := peerv1.NewConnectionServiceClient(conn).ListClients(ctx, &peerv1.ListClientsRequest{})
	return response.GetClients(), err
}

func (s *protocolSet) listClients() (all []*peerv1.Client, _ error) {
	ports := s.config.clientPorts()
	for protocol, volumes := range s.volumeServers() {
		delete(ports, protocol)
		for _, host := range volumes.Hosts() {
			local, _, _ := net.SplitHostPort(host.Local.String()) // The listener has only TCP connections.
			remote, _, _ := net.SplitHostPort(host.Remote.String())
			all = append(all, &peerv1.Client{Protocol: string(protocol), Volume: string(host.Volume), Local: local, Remote: remote})
		}
	}
	if len(ports) == 0 {
		return all, nil
	}
	sockets, err := rawnet.ListSockets()
	for _, socket := range sockets {
		local, remote := socket.Local.Addr(), socket.Remote.Addr()
		// The exporters probe their servers over loopback.
		if protocol := ports.protocolOf(socket.Local.Port()); protocol != "" && socket.IsEstablished() && !remote.IsLoopback() {
			all = append(all, &peerv1.Client{Protocol: string(protocol), Local: local.String(), Remote: remote.String()})
		}
	}
	return all, err
}

// connectionService implements peerv1.ConnectionServiceServer.
type connectionService struct {
	peerv1.UnimplementedConnectionServiceServer
	node *Node
}

func (s connectionService) PublishConnections(_ context.Context, request *peerv1.PublishConnectionsRequest) (*peerv1.PublishConnectionsResponse, error) {
	return &peerv1.PublishConnectionsResponse{}, s.node.connections.Receive(request)
}

func (s connectionService) ListClients(context.Context, *peerv1.ListClientsRequest) (*peerv1.ListClientsResponse, error) {
	clients, err := s.node.served().listClients()
	return &peerv1.ListClientsResponse{Clients: clients}, err
}
