// Package kubeserver prepares a server that runs in a Kubernetes pod: it writes its configuration,
// creates or joins the cluster, and publishes client configurations as Secrets.
package kubeserver

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// secretKey is the key of the client configuration in both Secrets.
const secretKey = "config.toml"

// tokenSeconds is the lifetime of a join token. The name cannot get another token until then.
const tokenSeconds = 300

// Secrets stores the Secrets of the pod's namespace.
type Secrets interface {
	GetSecret(ctx context.Context, name, key string) ([]byte, error)
	CreateSecret(ctx context.Context, name, key string, value []byte) error
	UpdateSecret(ctx context.Context, name, key string, value []byte) error
}

// Server is one server of the cluster.
type Server struct {
	Name, Zone string
	Address    netip.Addr
	Dir        string // directory of the host, for the data directory and the pool
	Extra      string // more configuration, in TOML
	// Founder is the name of the only node that may create the cluster.
	Founder                   string
	AdminSecret, ClientSecret string // names of the Secrets for administrators and for the CSI driver
	Secrets                   Secrets
}

// Config returns the server's configuration.
func (s *Server) Config() (node.Config, error) {
	at := func(port uint16) netip.AddrPort { return netip.AddrPortFrom(s.Address, port) }
	config, err := node.ParseConfig(fmt.Appendf(nil, `name = %q
zone = %q
data_dir = %q
listen = %q
gossip = %q
http = %q
%s
[nbd]
listen = %q
[[pool]]
name = "data"
driver = "dir"
path = %q
`, s.Name, s.Zone, filepath.Join(s.Dir, "data"), at(7450), at(7451), at(7452), s.Extra, at(10809), filepath.Join(s.Dir, "pool")))
	if err != nil {
		return config, fmt.Errorf("server configuration: %w", err)
	}
	return config, nil
}

// EnsureMember creates or joins the cluster, unless this node is a member. It can be interrupted
// and repeated. It returns cairn.ErrUnavailable while the cluster does not exist yet.
func (s *Server) EnsureMember(ctx context.Context, config node.Config) error {
	if isMember, err := node.Joined(config); isMember || err != nil {
		return err
	}
	admin, err := s.readConfig(ctx, s.AdminSecret)
	switch {
	case errors.Is(err, cairn.ErrNotFound) && s.Name == s.Founder:
		return s.createCluster(config)
	case errors.Is(err, cairn.ErrNotFound):
		return fmt.Errorf("waiting for node %s to create the cluster: %w", s.Founder, cairn.ErrUnavailable)
	case err != nil:
		return err
	}
	return s.join(ctx, config, admin)
}

func (s *Server) createCluster(config node.Config) error {
	pool := filepath.Join(s.Dir, "pool")
	if entries, err := os.ReadDir(pool); len(entries) > 0 || err != nil && !errors.Is(err, fs.ErrNotExist) {
		return errors.Join(err, fmt.Errorf("%s: belongs to an earlier cluster; restore its data directory, or move the pool away: %w", pool, cairn.ErrExists))
	}
	if err := os.MkdirAll(pool, 0o700); err != nil {
		return err
	}
	_, err := node.InitCluster(config, "cairn", 1) // Publish stores the administrator's configuration.
	return err
}

// join keeps its token in a file, because an interrupted join can be repeated only with that token.
// An operator can put a token for a rejoin there.
func (s *Server) join(ctx context.Context, config node.Config, admin client.Config) error {
	path := filepath.Join(s.Dir, "join-token")
	token, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		token, err = s.requestToken(ctx, admin, path)
	}
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Join(s.Dir, "pool"), 0o700); err != nil {
		return err
	}
	err = node.Join(ctx, config, strings.TrimSpace(string(token)))
	if errors.Is(err, cairn.ErrUnavailable) || errors.Is(err, cairn.ErrUnknownOutcome) || errors.Is(err, cairn.ErrTimeout) {
		return err
	}
	return errors.Join(err, os.Remove(path)) // The token is used up, or the cluster rejects it.
}

func (s *Server) requestToken(ctx context.Context, admin client.Config, path string) ([]byte, error) {
	api, err := client.Dial(admin)
	if err != nil {
		return nil, err
	}
	defer api.Close()
	// A rejoin is never automatic: the directory may be empty only because its disk is not mounted.
	switch _, err := api.Nodes().GetNode(ctx, &pb.GetNodeRequest{Node: s.Name}); {
	case err == nil:
		return nil, fmt.Errorf("node %s: is a member, but %s has lost its state; mount its disk, or write the output of cairn node token create --rejoin --name %[1]s to %[3]s: %[4]w",
			s.Name, s.Dir, path, cairn.ErrPrecondition)
	case !errors.Is(err, cairn.ErrNotFound):
		return nil, err
	}
	created, err := api.Nodes().CreateNodeToken(ctx, &pb.CreateNodeTokenRequest{Name: s.Name, TtlSeconds: tokenSeconds})
	if err != nil {
		return nil, err
	}
	token := []byte(created.GetToken())
	return token, os.WriteFile(path, token, 0o600)
}

func (s *Server) readConfig(ctx context.Context, secret string) (client.Config, error) {
	text, err := s.Secrets.GetSecret(ctx, secret, secretKey)
	if err != nil {
		return client.Config{}, err
	}
	config, err := client.ParseConfig(text)
	if err != nil {
		return config, fmt.Errorf("secret %s: %w", secret, err)
	}
	return config, nil
}
