package node

import (
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/nbd"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/gateway"
)

// NBDConfig configures NBD exports of volumes. NBD is disabled if the section is absent.
type NBDConfig struct {
	Listen string `toml:"listen"`
	Plain  bool   `toml:"plain"`
}

func (c *NBDConfig) validate() error {
	if c.Listen == "" {
		return fmt.Errorf("nbd.listen: is missing; set it to an address such as 0.0.0.0:10809: %w", cairn.ErrInvalid)
	}
	return wrapWithConfigKey("nbd.listen", checkHostPort("nbd.listen", c.Listen))
}

// volumeServer is the NBD exporter with its listener.
type volumeServer struct {
	*nbd.Exporter
	listener net.Listener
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
func openNBD(config Config, member *cluster.Node, certs *certSelector, guard drivers.Guard, logger *slog.Logger) (_ *volumeServer, err error) {
	host, text, _ := net.SplitHostPort(config.advertisedAddress(config.NBD.Listen))
	port, err := net.LookupPort("tcp", text)
	if err != nil {
		return nil, wrapWithConfigKey("nbd.listen", fmt.Errorf("nbd.listen %q: %w", config.NBD.Listen, err))
	}
	id := member.Identity()
	// Allow TLS 1.2, because Linux's nbd-client supports nothing newer.
	exporter, err := nbd.New(nbd.Config{
		Host: host, Port: port, TLS: tlsConfigForClients(id, certs, tls.VersionTLS12), Plain: config.NBD.Plain, Guard: guard, Logger: logger,
		Forwarding: newNBDForwardingConfig(config, member),
	})
	if err != nil {
		return nil, err
	}
	listener, err := listen("nbd.listen", config.NBD.Listen)
	if err != nil {
		return nil, err
	}
	return &volumeServer{exporter, listener}, nil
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

// findRouteToVolume returns the route to the node of a volume's active replica.
func findRouteToVolume(v *fsm.View, self cairn.NodeID, volume cairn.ShareID) nbd.Route {
	share := v.Share(volume)
	if share == nil || share.Deleted() || share.Protocol != cairn.ProtocolNBD {
		return nbd.Route{}
	}
	route := nbd.Route{Rules: gateway.ShareAccessRules(v, volume)}
	active := v.Replica(share.Active)
	if active == nil || active.Node == self {
		return route
	}
	route.Node = active.Node
	for _, location := range active.Have.Locations {
		if at, err := url.Parse(location.URL); err == nil && !location.ReadOnly {
			route.Address = at.Host
			break
		}
	}
	return route
}
