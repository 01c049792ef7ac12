// Package node implements the node service of the CSI driver. It derives its state from the mount
// table and the kernel's devices, so it can be killed at any time.
package node

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sync/singleflight"

	"github.com/cairn-storage/cairn/rpc/csi/internal/plugin"
)

// registrationInterval is how often a node checks that its unchanged registration still exists.
const registrationInterval = 10 * time.Minute

// Service implements csi.NodeServer.
type Service struct {
	csi.UnimplementedNodeServer
	ID, Zone string
	// Addresses are those from which this node mounts NFS shares. The default is the source
	// addresses of its routes to the cluster.
	Addresses []netip.Addr
	Cluster   *plugin.Cluster
	Host      *Host
	Log       *slog.Logger

	probes singleflight.Group

	registering  sync.Mutex
	registered   plugin.Node
	registeredAt time.Time
}

// NodeGetCapabilities implements csi.NodeServer.
func (*Service) NodeGetCapabilities(context.Context, *csi.NodeGetCapabilitiesRequest) (*csi.NodeGetCapabilitiesResponse, error) {
	response := &csi.NodeGetCapabilitiesResponse{}
	for _, rpc := range []csi.NodeServiceCapability_RPC_Type{
		csi.NodeServiceCapability_RPC_STAGE_UNSTAGE_VOLUME,
		csi.NodeServiceCapability_RPC_EXPAND_VOLUME,
		csi.NodeServiceCapability_RPC_SINGLE_NODE_MULTI_WRITER,
		csi.NodeServiceCapability_RPC_GET_VOLUME_STATS,
		csi.NodeServiceCapability_RPC_GET_VOLUME_HEALTH,
	} {
		response.Capabilities = append(response.Capabilities, &csi.NodeServiceCapability{
			Type: &csi.NodeServiceCapability_Rpc{Rpc: &csi.NodeServiceCapability_RPC{Type: rpc}},
		})
	}
	return response, nil
}

// NodeGetInfo implements csi.NodeServer. It succeeds while the cluster is unreachable, because the
// kubelet could otherwise not even unmount volumes.
func (s *Service) NodeGetInfo(ctx context.Context, _ *csi.NodeGetInfoRequest) (*csi.NodeGetInfoResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	_ = s.Register(ctx) // The background job repeats it and logs its error.
	segments := map[string]string{plugin.NodeKey: "true"}
	if s.Zone != "" {
		segments[plugin.ZoneKey] = s.Zone
	}
	return &csi.NodeGetInfoResponse{NodeId: s.ID, AccessibleTopology: &csi.Topology{Segments: segments}}, nil
}

// Register reports this node's addresses and initiators to the cluster, if they have changed.
func (s *Service) Register(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 15*time.Second)
	defer cancel()
	initiator, err := s.Host.initiatorName()
	if err != nil {
		return err
	}
	node := plugin.Node{ID: s.ID, Zone: s.Zone, Addresses: s.Addresses, Initiator: initiator}
	if node.NVMe, err = s.Host.describeNVMe(ctx); err != nil {
		return err
	}
	if len(node.Addresses) == 0 {
		if node.Addresses, err = sourceAddresses(ctx, s.Cluster.Config().Addresses); err != nil {
			return err
		}
	}
	s.registering.Lock()
	defer s.registering.Unlock()
	if reflect.DeepEqual(node, s.registered) && time.Since(s.registeredAt) < registrationInterval {
		return nil
	}
	if err := s.Cluster.Register(ctx, node); err != nil {
		return err
	}
	s.registered, s.registeredAt = node, time.Now()
	return nil
}

// sourceAddresses returns this machine's addresses on its routes to the servers.
func sourceAddresses(ctx context.Context, servers []string) (addresses []netip.Addr, err error) {
	for _, server := range servers {
		var conn net.Conn
		if conn, err = new(net.Dialer).DialContext(ctx, "udp", server); err == nil { // This sends no packet.
			addresses = append(addresses, conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap())
			conn.Close()
		}
	}
	if len(addresses) == 0 {
		return nil, fmt.Errorf("route to the cluster: %w", err)
	}
	slices.SortFunc(addresses, netip.Addr.Compare)
	return slices.Compact(addresses), nil
}
