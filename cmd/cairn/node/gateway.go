package node

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/console"
	"github.com/cairn-storage/cairn/drivers/webdav"
	"github.com/cairn-storage/cairn/gateway"
)

// GatewayConfig configures the forwarding of requests for shares on other nodes.
type GatewayConfig struct {
	Wait string `toml:"wait"`
}

// maxGatewayWait is the largest allowed value of the gateway.wait setting. A longer wait is
// useless, because clients time out sooner.
const maxGatewayWait = 5 * time.Minute

func (c *GatewayConfig) waitTimeout() (time.Duration, error) {
	if c.Wait == "" {
		return gateway.DefaultWait, nil
	}
	wait, err := time.ParseDuration(c.Wait)
	if err != nil || wait < 0 || wait > maxGatewayWait {
		return 0, fmt.Errorf("gateway.wait %q: want a time such as 15s, at most 5m: %w", c.Wait, cairn.ErrInvalid)
	}
	return wait, nil
}

func newGateway(config Config, member *cluster.Node, files http.Handler, logger *slog.Logger) *gateway.Gateway {
	wait, _ := config.Gateway.waitTimeout() // Validated when the configuration was read.
	id := member.Identity()
	return gateway.New(gateway.Config{
		Self: id.Node, State: member.Machine(), Local: stripStaleCertificates(member, files), Unchanged: webdav.Unchanged,
		Dial: newPeerHTTPDialer(id), Node: peerNodeID, Roots: id.Roots, Wait: wait, Logger: logger,
	})
}

func newShareIndexHandler(member *cluster.Node) http.Handler {
	return stripStaleCertificates(member, gateway.Index{State: member, Home: console.Path, MayRead: webdav.MayRead, CheckPropfind: webdav.CheckPropfind})
}

// peerNodeID returns the ID of the node that authenticated on a TLS connection.
func peerNodeID(state tls.ConnectionState) (cairn.NodeID, error) {
	subject, err := identity.PeerOf(state)
	if err != nil {
		return "", err
	}
	return subject.Node()
}

// keepAlive detects a peer that lost its network link while a response is outstanding.
var keepAlive = net.KeepAliveConfig{Enable: true, Idle: 5 * time.Second, Interval: 2 * time.Second, Count: 3}

// newPeerHTTPDialer returns a dialer for the HTTP ports of other nodes. It verifies a peer by the
// node ID in its certificate, not by its address.
func newPeerHTTPDialer(id *cluster.Identity) func(context.Context, cairn.NodeID, string) (net.Conn, error) {
	dialer := &net.Dialer{Timeout: 2 * time.Second, KeepAliveConfig: keepAlive}
	return func(ctx context.Context, node cairn.NodeID, address string) (net.Conn, error) {
		conn, err := dialer.DialContext(ctx, "tcp", address)
		if err != nil {
			return nil, err
		}
		ctx, cancel := context.WithTimeout(ctx, dialer.Timeout)
		defer cancel()
		secure := tls.Client(conn, id.ClientConfig("http/1.1", node))
		if err := secure.HandshakeContext(ctx); err != nil {
			return nil, errors.Join(err, conn.Close())
		}
		return secure, nil
	}
}
