package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/admission"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/export"
	"github.com/cairn-storage/cairn/internal/loops"
	"github.com/cairn-storage/cairn/internal/nvme"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// portalCheckInterval is how often a node checks that the cluster knows its portal.
const portalCheckInterval = time.Second

// NVMeConfig configures NVMe/TCP exports of volumes. NVMe is disabled if the section is absent.
type NVMeConfig struct {
	Listen string `toml:"listen"`
	Plain  bool   `toml:"plain"`
}

func (c *NVMeConfig) validate() error {
	if c.Listen == "" {
		return fmt.Errorf("nvme.listen: is missing; set it to an address such as 0.0.0.0:%d: %w", nvme.Port, cairn.ErrInvalid)
	}
	return wrapWithConfigKey("nvme.listen", checkHostPort("nvme.listen", c.Listen))
}

func (c *NVMeConfig) validateForStartup(config Config) error { return c.checkForCluster(config) }

func (c *NVMeConfig) checkForCluster(config Config) error {
	_, err := c.portal(config)
	return wrapWithConfigKey("nvme.listen", err)
}

func (c *NVMeConfig) droppedValue(row *cairn.Setting) string {
	if c.Plain && row.Values["plain"] != "true" {
		return "plain = false"
	}
	return ""
}

// footprint has no port, because hosts notice a lost connection and choose another node themselves.
func (c *NVMeConfig) footprint(config Config) footprint {
	return footprint{address: config.advertisedAddress(c.Listen)}
}

// portal returns the address that hosts get. Their kernels resolve no names.
func (c *NVMeConfig) portal(config Config) (netip.AddrPort, error) {
	address := config.advertisedAddress(c.Listen)
	portal, err := netip.ParseAddrPort(address)
	if err != nil {
		return portal, fmt.Errorf("nvme.listen: hosts would get %q, which is not an IP address with a port; set it to one of this node's: %w", address, cairn.ErrInvalid)
	}
	return portal, nil
}

// nvmeServer is the NVMe target with its listener.
type nvmeServer struct {
	*nvme.Target
	listener net.Listener
}

// Close closes the listener, even if the server was never started.
func (s nvmeServer) Close() error {
	if err := s.listener.Close(); !errors.Is(err, net.ErrClosed) {
		return err
	}
	return nil
}

func (c *NVMeConfig) open(_ context.Context, n *Node, config Config) (*protocolServer, error) {
	portal, err := c.portal(config)
	if err != nil {
		return nil, err
	}
	listener, err := config.listen("nvme.listen", c.Listen)
	if err != nil {
		return nil, err
	}
	key := n.member.Identity().ClusterKey
	target := nvme.New(nvme.Config{
		Config:  export.Config{Guard: n.guard, Logger: admission.NewRateLimitedLogger(n.logger, "nvme"), StateDir: config.DataDir},
		Cluster: nvmeCluster{n.member}, Portal: portal, IsPlain: n.admitsPlainNVMeHosts,
		Secret: func(id cairn.RuleID) string { secret, _ := cairn.AttachmentSecret(key, id); return secret },
	})
	return &protocolServer{
		protocol: cairn.ProtocolNVMe, exporter: nvmeServer{target, listener}, portal: portal.String(), paths: target.Paths,
		table: target.Table, serve: func(ctx context.Context) error { return target.Serve(ctx, listener) },
	}, nil
}

// admitsPlainNVMeHosts reads the cluster's setting each time, so that a change needs no restart.
func (n *Node) admitsPlainNVMeHosts() bool {
	if n.config.NVMe != nil {
		return n.config.NVMe.Plain
	}
	row := n.member.View().Setting(string(cairn.ProtocolNVMe))
	return row != nil && row.Values["plain"] == "true"
}

// portalToPublish returns the node's portal, unless other nodes might not decode it.
func (n *Node) portalToPublish() string {
	server, v := n.served().servers[cairn.ProtocolNVMe], n.member.View()
	if server == nil || v.Node(n.member.Identity().Node) == nil || v.CommandVersion() < fsm.MultipathVersion {
		return ""
	}
	return server.portal
}

// republishMissingPortal follows a registration that had to omit the portal.
func (n *Node) republishMissingPortal(ctx context.Context) {
	for ticks := time.Tick(portalCheckInterval); ; {
		select {
		case <-ticks:
		case <-ctx.Done():
			return
		}
		if portal := n.portalToPublish(); portal != "" {
			if row := n.member.View().Node(n.member.Identity().Node); row != nil && row.Portal == portal {
				return
			}
			n.requestNodeRepublish()
		}
	}
}

// checkPaths reports the hosts that lack their path to this node, until ctx is done.
func (n *Node) checkPaths(ctx context.Context) {
	loops.PathCheck{Node: n.member.Identity().Node, Tracker: &n.loops, View: n.member.View, ListPaths: n.listPaths}.Run(ctx)
}

// listPaths implements loops.PathCheck.ListPaths.
func (n *Node) listPaths(ctx context.Context, node cairn.NodeID) (map[cairn.RuleID]bool, error) {
	var response *peerv1.ListPathsResponse
	if node == n.member.Identity().Node {
		response = n.localPaths()
	} else if conn, err := n.member.Conn(ctx, node); err != nil {
		return nil, err
	} else if response, err = peerv1.NewConnectionServiceClient(conn).ListPaths(ctx, &peerv1.ListPathsRequest{}); err != nil {
		return nil, err
	}
	paths := make(map[cairn.RuleID]bool)
	for _, id := range response.GetAttachments() {
		paths[cairn.RuleID(id)] = true
	}
	return paths, nil
}

func (n *Node) localPaths() *peerv1.ListPathsResponse {
	response := &peerv1.ListPathsResponse{}
	if server := n.served().servers[cairn.ProtocolNVMe]; server != nil {
		for _, id := range server.paths() {
			response.Attachments = append(response.Attachments, string(id))
		}
	}
	return response
}

func (s connectionService) ListPaths(context.Context, *peerv1.ListPathsRequest) (*peerv1.ListPathsResponse, error) {
	return s.node.localPaths(), nil
}

// nvmeCluster implements nvme.Cluster.
type nvmeCluster struct{ member *cluster.Node }

func (c nvmeCluster) Lookup(id cairn.ShareID) (s nvme.Subsystem) {
	v := c.member.View()
	share := v.Share(id)
	if share == nil || share.Deleted() || share.Protocol != cairn.ProtocolNVMe {
		return s
	}
	for rule := range v.RulesOf(id, "") {
		s.Rules = append(s.Rules, *rule)
	}
	s.Size, s.SectorSize = share.Size, share.SectorSize // An extension changes the size at its end.
	return s
}

func (c nvmeCluster) Discover(host string) (paths []nvme.Path) {
	v := c.member.View()
	for _, rule := range v.AttachmentsOfMultipathHost(host) {
		for _, address := range slices.Sorted(slices.Values(v.PortalsOf(v.Share(rule.Share)))) {
			if portal, err := netip.ParseAddrPort(address); err == nil { // Nodes publish no others.
				paths = append(paths, nvme.Path{Subsystem: cairn.SubsystemNQN(rule.Share, rule.ID), Portal: portal})
			}
		}
	}
	return paths
}

func (c nvmeCluster) NodeIndex() (index int) {
	for node := range c.member.View().Nodes() {
		if node.ID < c.member.Identity().Node {
			index++
		}
	}
	return index
}

func (c nvmeCluster) CatchUp(ctx context.Context) error {
	_, err := c.member.ReadView(ctx)
	return err
}

func (c nvmeCluster) TakeOver(ctx context.Context, rule cairn.AccessRule) error {
	meta := fsm.Meta{At: time.Now().UnixNano(), Actor: "node/" + string(c.member.Identity().Node)}
	result, err := c.member.Apply(ctx, meta, &fsm.AllowAccess{
		Rule: cairn.AccessRule{ID: rule.ID, Share: rule.Share, Kind: rule.Kind, Who: rule.Who}, IsTakeover: true,
	})
	return errors.Join(err, result.Err)
}
