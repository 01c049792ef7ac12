package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"path/filepath"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/admission"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/fence"
	"github.com/cairn-storage/cairn/drivers/iscsi"
	"github.com/cairn-storage/cairn/drivers/lio"
	"github.com/cairn-storage/cairn/drivers/tgt"
	"github.com/cairn-storage/cairn/internal/block/localdisk"
)

// ISCSIConfig configures iSCSI exports of volumes. iSCSI is disabled if the section is absent.
type ISCSIConfig struct {
	Server    string   `toml:"server"`
	Listen    []string `toml:"listen"`
	Interface string   `toml:"interface"`
}

// Supported values of iscsi.server.
const (
	ISCSILIO = "lio"
	ISCSITgt = "tgt"
)

// ModuleNBD is the kernel module that only synchronous or limited volumes over iSCSI need.
const ModuleNBD = "nbd"

// clearTimeout limits the removal of kernel targets that an earlier process left behind.
const clearTimeout = 30 * time.Second

func (c *ISCSIConfig) validate() error {
	if c.Server != ISCSILIO && c.Server != ISCSITgt {
		return wrapWithConfigKey("iscsi.server", fmt.Errorf("iscsi.server %q: want %s or %s: %w", c.Server, ISCSILIO, ISCSITgt, cairn.ErrInvalid))
	}
	_, err := c.listenAddresses()
	return wrapWithConfigKey("iscsi.listen", err)
}

func (c *ISCSIConfig) validateForStartup(config Config) error {
	portals, err := c.portals(config)
	if err != nil || c.Server != ISCSITgt {
		return err
	}
	return tgtConfig(config.DataDir, portals, nil).Validate()
}

// checkForCluster rejects a wildcard of another address family than the node's. The target would not
// listen on service addresses in the node's family, and release 0.4.0 not even on the node's own.
func (c *ISCSIConfig) checkForCluster(config Config) error {
	listen, _ := c.listenAddresses() // withProtocol has checked both.
	portals, _ := c.portals(config)
	if listen[0].Addr().Is4() != portals[0].Addr().Is4() {
		return fmt.Errorf("listen %s does not include the node's address %s; set 0.0.0.0:PORT for IPv4, or [::]:PORT for IPv6", listen[0], portals[0].Addr())
	}
	return nil
}

func (*ISCSIConfig) droppedValue(*cairn.Setting) string { return "" }

func (c *ISCSIConfig) footprint(config Config) footprint {
	f := footprint{modules: []string{ModuleNBD}}
	listen, err := c.listenAddresses()
	if err == nil {
		f.port = listen[0].Port()
	}
	if portals, err := c.portals(config); err == nil {
		f.address = portals[0].String()
	}
	switch c.Server {
	case ISCSILIO:
		f.modules = append(f.modules, "target_core_mod", "target_core_file", "target_core_iblock", "iscsi_target_mod")
	case ISCSITgt:
		f.program = requirement{"tgtd", "tgt", "tgt"}
		for _, address := range listen {
			f.childPorts = append(f.childPorts, Port{"iscsi.listen", address.String()})
		}
	}
	return f
}

func (*ISCSIConfig) open(ctx context.Context, n *Node, config Config) (*protocolServer, error) {
	server, err := n.openISCSI(ctx, config)
	return server, prefixError("iscsi", err)
}

func (c *ISCSIConfig) listenAddresses() ([]netip.AddrPort, error) {
	return parseTargetAddresses("iscsi.listen", c.Listen, iscsi.Port)
}

// parseTargetAddresses parses the value of a key that lists addresses with one port.
func parseTargetAddresses(key string, texts []string, defaultPort uint16) ([]netip.AddrPort, error) {
	if len(texts) == 0 {
		return []netip.AddrPort{netip.AddrPortFrom(netip.IPv4Unspecified(), defaultPort)}, nil
	}
	var all []netip.AddrPort
	for _, text := range texts {
		address, err := netip.ParseAddrPort(text)
		switch {
		case err != nil || address.Port() == 0:
			return nil, fmt.Errorf("%s %q: want an IP address with a port, such as 10.0.0.1:%d: %w", key, text, defaultPort, cairn.ErrInvalid)
		case len(all) > 0 && all[0].Port() != address.Port():
			return nil, fmt.Errorf("%s %q: has another port than %s: %w", key, text, all[0], cairn.ErrInvalid)
		}
		all = append(all, address)
	}
	return all, nil
}

// portals returns the addresses to publish to initiators. It replaces a wildcard address with the
// node's advertised address.
func (c *ISCSIConfig) portals(config Config) ([]netip.AddrPort, error) {
	listen, err := c.listenAddresses()
	if err != nil {
		return nil, err
	}
	var portals []netip.AddrPort
	for _, address := range listen {
		if address.Addr().IsUnspecified() {
			advertised := config.advertisedAddress(config.Listen)
			public, err := netip.ParseAddrPort(advertised)
			if err != nil {
				return nil, fmt.Errorf("listen: has no address that hosts can use, and neither has %q: %w", advertised, cairn.ErrInvalid)
			}
			address = netip.AddrPortFrom(public.Addr(), address.Port())
		}
		if !slices.Contains(portals, address) {
			portals = append(portals, address)
		}
	}
	return portals, nil
}

// withPortals adds the portals that no listen address includes. A wildcard covers only its own address
// family, except that LIO also accepts IPv4 on [::].
func (c *ISCSIConfig) withPortals(listen, portals []netip.AddrPort) []netip.AddrPort {
	for _, portal := range portals {
		if !slices.ContainsFunc(listen, func(at netip.AddrPort) bool {
			hasFamily := at.Addr().Is4() == portal.Addr().Is4() || at.Addr().Is6() && c.Server == ISCSILIO
			return at == portal || at.Addr().IsUnspecified() && hasFamily
		}) {
			listen = append(listen, portal)
		}
	}
	return listen
}

// newTargetServer creates the configured iSCSI server. For tgt it also returns a function that
// checks that no other process listens on the iSCSI port.
func (c *ISCSIConfig) newTargetServer(ctx context.Context, listen []netip.AddrPort, dataDir string, devices localdisk.Devices, logger *slog.Logger) (iscsi.Server, func() error, error) {
	if c.Server == ISCSILIO {
		ctx, cancel := context.WithTimeout(ctx, clearTimeout)
		defer cancel()
		server, err := lio.New(ctx, lio.Config{Listen: listen, Logger: logger, RemoveDevices: devices.RemoveLeftovers})
		if err != nil {
			return nil, nil, err
		}
		createReservationDir(logger)
		return server, nil, nil
	}
	// An earlier process's tgtd was killed with it, but cannot exit while its requests wait.
	if err := devices.RemoveLeftovers(ctx); err != nil {
		return nil, nil, err
	}
	server, err := tgt.New(tgtConfig(dataDir, listen, logger))
	if err != nil {
		return nil, nil, err
	}
	return server, func() error { return fence.CheckPortOwner(listen[0].Port(), server.PID) }, nil
}

func createReservationDir(logger *slog.Logger) {
	if dir, err := lio.CreateReservationDir(); err != nil {
		logger.Warn("lio: hosts cannot register for persistent reservations until this directory exists; create it", "directory", dir, "error", err)
	}
}

func tgtConfig(dataDir string, listen []netip.AddrPort, logger *slog.Logger) tgt.Config {
	return tgt.Config{StateDir: filepath.Join(dataDir, "tgt"), Listen: listen, Logger: logger}
}

func (n *Node) attachmentSecrets() iscsi.Secrets {
	key := n.member.Identity().ClusterKey
	return func(id cairn.RuleID) string { secret, _ := cairn.AttachmentSecret(key, id); return secret }
}

// openISCSI creates the iSCSI exporter. The target server runs outside this process, so a packet
// filter must block clients when the node's lease expires.
func (n *Node) openISCSI(ctx context.Context, config Config) (*protocolServer, error) {
	c, guard := config.ISCSI, n.guard
	listen, err := c.listenAddresses()
	if err != nil {
		return nil, err
	}
	portals, err := c.portals(config)
	if err != nil {
		return nil, err
	}
	listen = c.withPortals(listen, portals)
	devices := localdisk.Devices{Node: n.member.Identity().Node, Guard: guard, Logger: admission.NewRateLimitedLogger(n.logger, "iscsi")}
	server, checkListener, err := c.newTargetServer(ctx, listen, config.DataDir, devices, n.logger)
	if err != nil {
		return nil, err
	}
	exporter := iscsi.NewExporter(iscsi.Config{
		Server: server, Portals: portals, Listen: listen, Guard: guard, Logger: n.logger, ConnectDevice: n.localDevices.track(devices.Connect),
		Secrets: n.attachmentSecrets(), Registrations: registrationStore{n.member, n.newReplicaResultRecorder(cairn.LoopReservations)},
	})
	gate, err := n.newFencedExporter(ctx, fence.Config{
		Protocol: cairn.ProtocolISCSI, Exporter: exporter, Guard: guard, Logger: n.logger,
		Foreign: checkListener,
		Gate:    config.newGate(cairn.ProtocolISCSI, listen[0].Port()),
	}, c.Interface)
	if err != nil {
		return nil, errors.Join(err, exporter.Close())
	}
	exporter.StartChecking(func() { n.actor.InvalidateExports(cairn.ProtocolISCSI) })
	return &protocolServer{protocol: cairn.ProtocolISCSI, gate: gate, hasLocalDisks: localdisk.CheckSupported(ctx) == nil, exporter: struct {
		*fence.FencedExporter
		drivers.Quiescer
		drivers.PrimaryServer
	}{gate, exporter, exporter}}, nil
}
