package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/iscsi"
	"github.com/cairn-storage/cairn/drivers/lio"
)

// ISERConfig configures iSER exports of volumes. iSER is disabled if the section is absent.
type ISERConfig struct {
	Listen []string `toml:"listen"`
}

// iserPort differs from iSCSI's port, because the kernel also listens on it with TCP.
const iserPort = 3261

func (c *ISERConfig) listenAddresses() ([]netip.AddrPort, error) {
	return parseTargetAddresses("iser.listen", c.Listen, iserPort)
}

func (c *ISERConfig) validate() error {
	_, err := c.listenAddresses()
	return wrapWithConfigKey("iser.listen", err)
}

func (c *ISERConfig) validateForStartup(config Config) error {
	listen, err := c.listenAddresses()
	if err == nil && config.ISCSI != nil && config.ISCSI.footprint(config).port == listen[0].Port() {
		err = fmt.Errorf("iser.listen: port %d is also that of iscsi.listen; give each its own: %w", listen[0].Port(), cairn.ErrInvalid)
	}
	return err
}

func (c *ISERConfig) checkForCluster(Config) error {
	_, err := c.portals()
	return err
}

func (*ISERConfig) droppedValue(*cairn.Setting) string { return "" }

// footprint has no address, because other nodes need not reach the RDMA network.
func (*ISERConfig) footprint(Config) footprint {
	return footprint{modules: []string{"target_core_mod", "target_core_file", "target_core_iblock", "iscsi_target_mod", "ib_isert"}}
}

func (c *ISERConfig) portals() ([]netip.AddrPort, error) {
	listen, err := c.listenAddresses()
	if err != nil {
		return nil, err
	}
	adapters, err := listRDMAAddresses()
	if err != nil {
		return nil, fmt.Errorf("RDMA adapters: %w", err)
	}
	return findRDMAPortals(listen, adapters)
}

// listRDMAAddresses returns the addresses of each interface that has an RDMA device and is enabled.
func listRDMAAddresses() (adapters [][]netip.Addr, _ error) {
	names, err := lio.RDMAInterfaces(os.DirFS("/sys"))
	if err != nil {
		return nil, err
	}
	interfaces, err := net.Interfaces()
	if err != nil {
		return nil, err
	}
	for _, link := range interfaces {
		if !slices.Contains(names, link.Name) || link.Flags&net.FlagUp == 0 {
			continue
		}
		addresses, err := link.Addrs()
		if err != nil {
			return nil, err
		}
		var own []netip.Addr
		for _, address := range addresses {
			if prefix, err := netip.ParsePrefix(address.String()); err == nil && prefix.Addr().IsGlobalUnicast() {
				own = append(own, prefix.Addr())
			}
		}
		adapters = append(adapters, own)
	}
	return adapters, nil
}

// findRDMAPortals returns the addresses to publish to hosts. A wildcard stands for only the first
// address of each adapter, because the others may be service addresses.
func findRDMAPortals(listen []netip.AddrPort, adapters [][]netip.Addr) (portals []netip.AddrPort, _ error) {
	for _, at := range listen {
		count := len(portals)
		for _, addresses := range adapters {
			if i := slices.IndexFunc(addresses, func(a netip.Addr) bool {
				return a == at.Addr() || at.Addr().IsUnspecified() && a.Is4() == at.Addr().Is4()
			}); i >= 0 {
				portals = append(portals, netip.AddrPortFrom(addresses[i], at.Port()))
			}
		}
		if len(portals) == count {
			return nil, fmt.Errorf("listen %s: no RDMA adapter of this machine has such an address; see: rdma link: %w", at, cairn.ErrNotSupported)
		}
	}
	return portals, nil
}

func (c *ISERConfig) open(ctx context.Context, n *Node, _ Config) (*protocolServer, error) {
	exporter, err := c.newExporter(ctx, n)
	if err != nil {
		return nil, prefixError("iser", err)
	}
	return &protocolServer{protocol: cairn.ProtocolISER, exporter: exporter}, nil
}

func (c *ISERConfig) newExporter(ctx context.Context, n *Node) (*iscsi.Exporter, error) {
	ctx, cancel := context.WithTimeout(ctx, clearTimeout)
	defer cancel()
	listen, err := c.listenAddresses()
	if err != nil {
		return nil, err
	}
	// This comes first, so that the targets of an earlier process end even if an adapter is missing.
	server, err := lio.New(ctx, lio.Config{Listen: listen, IsISER: true, Logger: n.logger})
	if err != nil {
		return nil, err
	}
	portals, err := c.portals()
	if err == nil {
		err = server.CheckListen(ctx)
	}
	if err != nil {
		return nil, errors.Join(err, server.Close())
	}
	createReservationDir(n.logger)
	exporter := iscsi.NewExporter(iscsi.Config{
		Server: server, Fabric: iscsi.ISER{}, Portals: portals, Secrets: n.attachmentSecrets(), Guard: n.guard, Logger: n.logger,
	})
	exporter.StartChecking(func() { n.actor.InvalidateExports(cairn.ProtocolISER) })
	return exporter, nil
}
