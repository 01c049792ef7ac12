package node

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/admission"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/fence"
	"github.com/cairn-storage/cairn/drivers/nbd"
	"github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/fsm"
)

// NBDConfig configures NBD exports of volumes. NBD is disabled if the section is absent.
type NBDConfig struct {
	Listen    string `toml:"listen"`
	Plain     bool   `toml:"plain"`
	Interface string `toml:"interface"`
}

func (c *NBDConfig) validate() error {
	if c.Listen == "" {
		return fmt.Errorf("nbd.listen: is missing; set it to an address such as 0.0.0.0:10809: %w", cairn.ErrInvalid)
	}
	return wrapWithConfigKey("nbd.listen", checkHostPort("nbd.listen", c.Listen))
}

func (*NBDConfig) validateForStartup(Config) error { return nil }

func (*NBDConfig) checkForCluster(Config) error { return nil }

func (c *NBDConfig) droppedValue(row *cairn.Setting) string {
	if c.Plain && row.Values["plain"] != "true" {
		return "plain = false"
	}
	return ""
}

func (c *NBDConfig) footprint(config Config) footprint {
	_, text, _ := net.SplitHostPort(c.Listen) // openNBD reports an invalid address.
	port, _ := net.LookupPort("tcp", text)
	return footprint{address: config.advertisedAddress(c.Listen), port: uint16(port), tlsListen: c.Listen}
}

func (*NBDConfig) open(_ context.Context, n *Node, config Config) (*protocolServer, error) {
	volumes, err := n.openNBD(config, admission.NewRateLimitedLogger(n.logger, "nbd"))
	if err != nil {
		return nil, err
	}
	return &protocolServer{
		protocol: cairn.ProtocolNBD, exporter: volumes, volumes: volumes,
		table: volumes.Table, serve: func(ctx context.Context) error { return volumes.Serve(ctx, volumes.listener) },
	}, nil
}

func newNBDDrillClient(member *cluster.Node) replica.DrillClient {
	id := member.Identity()
	return replica.DrillClient{Reach: func(ctx context.Context, url, _, password string) error {
		volume, err := client.Dial(ctx, url+"/"+password, id.Roots(), drillTimeout)
		if err != nil {
			return err
		}
		return errors.Join(volume.Read(make([]byte, 512), 0), volume.Close())
	}}
}

// volumeServer is the NBD exporter with its listener and its service addresses.
type volumeServer struct {
	*nbd.Exporter
	listener  net.Listener
	addresses *fence.AddressedExporter
}

// Export implements drivers.Exporter.
func (s *volumeServer) Export(ctx context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	locations, err := s.addresses.Export(ctx, spec)
	if err == nil && spec.Address.IsValid() && s.addresses.Unsupported != nil {
		// Nothing would respond at the service address, so hosts get this node's own.
		locations[1].Preferred = locations[0].Preferred
		locations = locations[1:]
	}
	return locations, err
}

// Unexport implements drivers.Exporter.
func (s *volumeServer) Unexport(ctx context.Context, id drivers.ExportID) error {
	return s.addresses.Unexport(ctx, id)
}

// Close closes the listener, even if the server was never started.
func (s *volumeServer) Close() error {
	if err := s.listener.Close(); !errors.Is(err, net.ErrClosed) {
		return err
	}
	return nil
}

// openNBD binds the NBD port and creates the exporter. It presents the same certificate as the HTTP
// port.
func (n *Node) openNBD(config Config, logger *slog.Logger) (_ *volumeServer, err error) {
	member, certs, guard := n.member, &n.credentials, n.guard
	host, text, _ := net.SplitHostPort(config.advertisedAddress(config.NBD.Listen))
	port, err := net.LookupPort("tcp", text)
	if err != nil {
		return nil, wrapWithConfigKey("nbd.listen", fmt.Errorf("nbd.listen %q: %w", config.NBD.Listen, err))
	}
	id := member.Identity()
	addresses := &fence.AddressedExporter{
		Addresses: n.newServiceAddresses(config.NBD.Interface, logger),
		Guard:     guard, Lease: member.LeaseLeft, Logger: logger,
	}
	// Allow TLS 1.2, because Linux's nbd-client supports nothing newer.
	secure := id.WithClientCAs(&tls.Config{
		MinVersion: tls.VersionTLS12, ClientAuth: tls.VerifyClientCertIfGiven,
		GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
			certificate, err := certs.getCertificate(hello)
			if local, ok := hello.Conn.LocalAddr().(*net.TCPAddr); ok && certificate != certs.custom.Load() && addresses.Has(local.AddrPort().Addr().Unmap()) {
				return id.CredentialWithAddress(local.IP)
			}
			return certificate, err
		},
	})
	exporter, err := nbd.New(nbd.Config{
		Host: host, Port: port, TLS: secure, Plain: config.NBD.Plain, Guard: guard, Logger: logger,
		Forwarding: newNBDForwardingConfig(config, member), StateDir: config.DataDir,
	})
	if err != nil {
		return nil, err
	}
	listener, err := config.listen("nbd.listen", config.NBD.Listen)
	if err != nil {
		return nil, err
	}
	addresses.Exporter, addresses.Unsupported = exporter, prepareForServiceAddresses(listener)
	return &volumeServer{exporter, listener, addresses}, nil
}

// prepareForServiceAddresses lets connections send from an address that has left this node. Clients
// would otherwise not learn that their connection is closed. It returns why the listener cannot
// serve such addresses.
func prepareForServiceAddresses(listener net.Listener) error {
	tcp, ok := listener.(*net.TCPListener)
	if at, isTCP := listener.Addr().(*net.TCPAddr); !ok || !isTCP || !at.IP.IsUnspecified() {
		return fmt.Errorf("this node's nbd.listen names a single address; set it to all of them, such as 0.0.0.0:10809: %w", cairn.ErrNotSupported)
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return err
	}
	controlErr := raw.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_TRANSPARENT, 1) })
	if errors.Is(err, unix.EPERM) {
		return fmt.Errorf("this node's server needs CAP_NET_ADMIN: %w", cairn.ErrDenied)
	}
	return errors.Join(controlErr, err)
}

// newNBDForwardingConfig returns the settings for forwarding NBD connections to the node that
// serves the requested volume. Hosts can thus reach every volume through this node.
func newNBDForwardingConfig(config Config, member *cluster.Node) *nbd.Forwarding {
	wait, _ := config.Gateway.waitTimeout() // Validated when the configuration was read.
	id := member.Identity()
	return &nbd.Forwarding{
		Wait:  wait,
		Route: func(volume cairn.ShareID) nbd.Route { return findRouteToVolume(member.View(), id.Node, volume) },
		TLS: func(node cairn.NodeID) *tls.Config {
			secure := id.ClientConfig("nbd", node)
			// Do not present this node's certificate, so that a forwarded client gains none of the
			// node's rights.
			secure.GetClientCertificate = nil
			return secure
		},
	}
}

// findRouteToVolume returns the route to the node of a volume's active replica. That node also serves
// the volume's snapshots, whose IDs are accepted in place of the volume's.
func findRouteToVolume(v *fsm.View, self cairn.NodeID, volume cairn.ShareID) nbd.Route {
	var snapshot cairn.SnapshotID
	if row := v.Snapshot(cairn.SnapshotID(volume)); row != nil {
		volume, snapshot = row.Share, row.ID
	}
	share := v.Share(volume)
	if share == nil || share.Deleted() || share.Protocol != cairn.ProtocolNBD {
		return nbd.Route{}
	}
	var route nbd.Route
	for rule := range v.RulesOf(volume, snapshot) {
		route.Rules = append(route.Rules, *rule)
	}
	active := v.Replica(share.Active)
	if active == nil || active.Node == self {
		return route
	}
	route.Node = active.Node
	for _, location := range active.Have.Locations {
		if at, err := url.Parse(location.URL); err == nil && !location.ReadOnly {
			route.Address = at.Host // The last one is the node's own address.
		}
	}
	if from, to := v.Node(self), v.Node(active.Node); from != nil && route.Address != "" {
		if fault, _ := v.PathFault(from, to, false); fault.IsBroken {
			_, port, _ := net.SplitHostPort(route.Address)
			route.DeadAddress, route.Address = route.Address, net.JoinHostPort(to.Second.AddressFrom(from.Second).Addr().String(), port)
		}
	}
	return route
}
