// Package client is the Go client of the Cairn API. It balances calls over several nodes with
// mutual TLS, adds idempotency tokens so that retries are safe, and returns errors that wrap the
// sentinels of package cairn. It depends only on the API, not on the server's internals.
package client

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Client is a connection to a cluster. It is safe for concurrent use. Its methods return service
// clients, whose calls behave as follows:
//
//   - Errors have the server's text, and wrap the matching sentinel of package cairn, if any.
//   - A mutating request gets an idempotency token unless it has one.
//   - A request that names no project uses Config.Project.
//   - A call that fails with cairn.ErrUnavailable or cairn.ErrUnknownOutcome is retried with the
//     same token, on another node if there is one. Retries end at the context's deadline (by
//     default 15 seconds), or after 3 seconds if no attempt can have had an effect. Other errors
//     are not retried.
//   - The client learns the cluster's other nodes from responses. It uses them while none of
//     Config.Addresses responds and has a leader.
type Client struct {
	conn grpc.ClientConnInterface
}

// New returns a client for an existing connection, such as server.Server.Conn. The connection is
// responsible for idempotency tokens, the default project and retries.
func New(conn grpc.ClientConnInterface) *Client { return &Client{conn} }

// window is the HTTP/2 flow-control window. It is static because gRPC would otherwise send a ping
// after each response to estimate the best size.
const window = 1 << 20

// Dial returns a client that connects lazily. It fails only if the configuration is invalid. The
// first call reports unreachable nodes.
func Dial(cfg Config) (*Client, error) {
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	tlsConfig, err := newTLSConfig(cfg)
	if err != nil {
		return nil, err
	}
	options := []grpc.DialOption{grpc.WithTransportCredentials(credentials.NewTLS(tlsConfig))}
	if len(cfg.Metadata) > 0 {
		options = append(options, grpc.WithPerRPCCredentials(fixedMetadata(cfg.Metadata)))
	}
	return dial(cfg, options...)
}

// fixedMetadata implements credentials.PerRPCCredentials.
type fixedMetadata map[string]string

func (m fixedMetadata) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return m, nil
}

func (fixedMetadata) RequireTransportSecurity() bool { return true }

func dial(cfg Config, transport ...grpc.DialOption) (*Client, error) {
	nodes, err := newNodeSet(cfg.Addresses, func(address string) (*grpc.ClientConn, error) { return newNodeConn(address, transport) })
	if err != nil {
		return nil, fmt.Errorf("client: %v: %w", err, cairn.ErrInvalid)
	}
	return &Client{&clusterConn{interceptor{project: cfg.Project}, nodes, newDiscovery(cfg, nodes), cfg.Certificate}}, nil
}

// connectTimeout limits an attempt to connect to a node.
const connectTimeout = 3 * time.Second

func newNodeConn(address string, transport []grpc.DialOption) (*grpc.ClientConn, error) {
	target := manual.NewBuilderWithScheme("cairn")
	target.InitialState(resolver.State{Addresses: []resolver.Address{{Addr: address}}})
	return grpc.NewClient("cairn:///cluster", append([]grpc.DialOption{
		grpc.WithResolvers(target),
		// Ignore HTTPS_PROXY. It is meant for internet traffic, and NO_PROXY cannot exempt a node.
		grpc.WithNoProxy(),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: 2 * time.Second},
			MinConnectTimeout: connectTimeout,
		}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}),
		grpc.WithStaticStreamWindowSize(window), grpc.WithStaticConnWindowSize(window),
	}, transport...)...)
}

// newTLSConfig returns a configuration that presents the user's certificate and accepts any node of
// the cluster. A server counts as a node if the cluster's CA signed its certificate and the
// certificate names a node (cairn://node/…). A user's certificate is rejected.
//
// The host name is not checked: the CA issues node certificates only to members, and any member may
// serve the API. So a node behind a forwarded port or a new DNS name needs no new certificate.
func newTLSConfig(cfg Config) (*tls.Config, error) {
	certificate, err := tls.X509KeyPair(cfg.Certificate, cfg.Key)
	if err != nil {
		return nil, fmt.Errorf("client certificate and key: %v: %w", err, cairn.ErrInvalid)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(cfg.CA) {
		return nil, fmt.Errorf("client: ca contains no certificate: %w", cairn.ErrInvalid)
	}
	// Only commands on the witness's own machine talk to it.
	isLocal := isOfKind(certificate.Leaf, "witness")
	return &tls.Config{
		MinVersion:   tls.VersionTLS13,
		Certificates: []tls.Certificate{certificate},
		NextProtos:   []string{"h2"},
		// Only the host name check is skipped. VerifyConnection verifies the chain.
		InsecureSkipVerify: true,
		VerifyConnection:   func(state tls.ConnectionState) error { return verifyNodeCertificate(state, roots, isLocal) },
	}, nil
}

func verifyNodeCertificate(state tls.ConnectionState, roots *x509.CertPool, allowsWitness bool) error {
	if len(state.PeerCertificates) == 0 {
		return fmt.Errorf("server: has no certificate: %w", cairn.ErrUnauthenticated)
	}
	intermediates := x509.NewCertPool()
	for _, c := range state.PeerCertificates[1:] {
		intermediates.AddCert(c)
	}
	leaf := state.PeerCertificates[0]
	_, err := leaf.Verify(x509.VerifyOptions{Roots: roots, Intermediates: intermediates, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}})
	if invalid, ok := errors.AsType[x509.CertificateInvalidError](err); ok && invalid.Reason == x509.Expired {
		return fmt.Errorf("server: its certificate or that of its CA has expired, or a clock is wrong; compare the clocks of both machines: %w", err)
	}
	if err != nil {
		return fmt.Errorf("server: is not of this cluster, or its CA was replaced and an administrator has to give you a new client configuration: %w", err)
	}
	switch isWitness := isOfKind(leaf, "witness"); {
	case isOfKind(leaf, "node"), isWitness && allowsWitness:
		return nil
	case isWitness:
		return fmt.Errorf("server: is a witness, which serves no client; use the address of a storage node: %w", cairn.ErrUnavailable)
	}
	return fmt.Errorf("server: its certificate is not that of a node: %w", cairn.ErrUnauthenticated)
}

func isOfKind(certificate *x509.Certificate, kind string) bool {
	return certificate != nil && slices.ContainsFunc(certificate.URIs, func(uri *url.URL) bool { return uri.Scheme == "cairn" && uri.Host == kind })
}

// Close closes the connection and cancels all calls in progress.
func (c *Client) Close() error {
	if conn, ok := c.conn.(io.Closer); ok {
		return conn.Close()
	}
	return nil
}

// Shares returns a ShareService client.
func (c *Client) Shares() pb.ShareServiceClient { return pb.NewShareServiceClient(c.conn) }

// Replicas returns a ReplicaService client.
func (c *Client) Replicas() pb.ReplicaServiceClient { return pb.NewReplicaServiceClient(c.conn) }

// Snapshots returns a SnapshotService client.
func (c *Client) Snapshots() pb.SnapshotServiceClient { return pb.NewSnapshotServiceClient(c.conn) }

// Groups returns a GroupService client.
func (c *Client) Groups() pb.GroupServiceClient { return pb.NewGroupServiceClient(c.conn) }

// Settings returns a SettingService client.
func (c *Client) Settings() pb.SettingServiceClient { return pb.NewSettingServiceClient(c.conn) }

// GroupTypes returns a GroupTypeService client.
func (c *Client) GroupTypes() pb.GroupTypeServiceClient { return pb.NewGroupTypeServiceClient(c.conn) }

// Networks returns a NetworkService client.
func (c *Client) Networks() pb.NetworkServiceClient { return pb.NewNetworkServiceClient(c.conn) }

// SecurityServices returns a SecurityServiceService client.
func (c *Client) SecurityServices() pb.SecurityServiceServiceClient {
	return pb.NewSecurityServiceServiceClient(c.conn)
}

// ShareServers returns a ShareServerService client.
func (c *Client) ShareServers() pb.ShareServerServiceClient {
	return pb.NewShareServerServiceClient(c.conn)
}

// Backups returns a BackupService client.
func (c *Client) Backups() pb.BackupServiceClient { return pb.NewBackupServiceClient(c.conn) }

// Volumes returns a VolumeService client.
func (c *Client) Volumes() pb.VolumeServiceClient { return pb.NewVolumeServiceClient(c.conn) }

// Access returns an AccessService client.
func (c *Client) Access() pb.AccessServiceClient { return pb.NewAccessServiceClient(c.conn) }

// Alerts returns an AlertService client.
func (c *Client) Alerts() pb.AlertServiceClient { return pb.NewAlertServiceClient(c.conn) }

// Types returns a TypeService client.
func (c *Client) Types() pb.TypeServiceClient { return pb.NewTypeServiceClient(c.conn) }

// Quotas returns a QuotaService client.
func (c *Client) Quotas() pb.QuotaServiceClient { return pb.NewQuotaServiceClient(c.conn) }

// Annotations returns an AnnotationService client.
func (c *Client) Annotations() pb.AnnotationServiceClient {
	return pb.NewAnnotationServiceClient(c.conn)
}

// Tasks returns a TaskService client.
func (c *Client) Tasks() pb.TaskServiceClient { return pb.NewTaskServiceClient(c.conn) }

// Users returns a UserService client.
func (c *Client) Users() pb.UserServiceClient { return pb.NewUserServiceClient(c.conn) }

// Accounts returns the client of the account service.
func (c *Client) Accounts() pb.AccountServiceClient { return pb.NewAccountServiceClient(c.conn) }

// Events returns an EventService client.
func (c *Client) Events() pb.EventServiceClient { return pb.NewEventServiceClient(c.conn) }

// Cluster returns a ClusterService client.
func (c *Client) Cluster() pb.ClusterServiceClient { return pb.NewClusterServiceClient(c.conn) }

// Nodes returns a NodeService client.
func (c *Client) Nodes() pb.NodeServiceClient { return pb.NewNodeServiceClient(c.conn) }

// Pools returns a PoolService client.
func (c *Client) Pools() pb.PoolServiceClient { return pb.NewPoolServiceClient(c.conn) }

// checkAddress returns an error unless address has the form host:port.
func checkAddress(address string) error {
	host, port, err := net.SplitHostPort(address)
	if err != nil || host == "" || port == "" || strings.ContainsAny(address, " \t\n") {
		return fmt.Errorf("address %q: want host:port, such as 10.0.0.1:7450: %w", address, cairn.ErrInvalid)
	}
	return nil
}

// callTimeout applies to calls whose context has no deadline.
const callTimeout = 15 * time.Second

func withDefaultDeadline(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, callTimeout)
}
