package node

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/admission"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	"github.com/cairn-storage/cairn/rpc/server"
)

// WitnessConfiguration returns the file for a witness that has none.
func WitnessConfiguration(name string, address netip.Addr, dataDir string) []byte {
	return fmt.Appendf(nil, `# Configuration of this Cairn witness. You may edit it; cairn.toml(5) explains every key.
name = %q
data_dir = %q
listen = %q
gossip = %q
`, name, dataDir, netip.AddrPortFrom(address, 7450), netip.AddrPortFrom(address, 7451))
}

// IsWitness reports whether the data directory belongs to a witness. The commands that use the
// directory report one that cannot be read.
func IsWitness(config Config) bool {
	id, err := cluster.DescribeIdentity(config.DataDir)
	return err == nil && id.IsWitness
}

// CheckForWitness rejects the keys that a witness would ignore, such as pools and protocols.
func (c Config) CheckForWitness() error {
	used := Config{
		DataDir: c.DataDir, Name: c.Name, Listen: c.Listen, Gossip: c.Gossip, HTTP: c.HTTP, Seeds: c.Seeds, Advertise: c.Advertise, Zone: c.Zone, Labels: c.Labels,
		UnlockCommand: c.UnlockCommand,
		Log:           LogConfig{Level: c.Log.Level, Format: c.Log.Format, Audit: c.Log.Audit},
	}
	if keys := changedConfigKeys("", reflect.ValueOf(used), reflect.ValueOf(c)); len(keys) > 0 {
		slices.Sort(keys)
		return fmt.Errorf("configuration: a witness has no pool and serves no client; remove %s: %w", strings.Join(keys, ", "), cairn.ErrInvalid)
	}
	return nil
}

// openWitness is the part of Open for a witness. It binds no HTTP port.
func (n *Node) openWitness(ctx context.Context, patience int) error {
	if err := n.config.CheckForWitness(); err != nil {
		return err
	}
	if err := n.openClusterMember(ctx, patience); err != nil {
		return err
	}
	config := n.core.WitnessAPIConfig()
	config.LastKnown, config.Audit, config.Logger = n.lastKnownState, n.audit.Write, admission.NewRateLimitedLogger(n.logger, "api")
	api := server.New(config)
	n.grpc = grpc.NewServer(api.Options(admission.WrapAPICredentials(n.member.ServerCredentials()))...)
	api.Register(n.grpc)
	n.member.RegisterPeer(n.grpc)
	peerv1.RegisterLockServiceServer(n.grpc, n.lock)
	peerv1.RegisterRestartServiceServer(n.grpc, n.restarts)
	return nil
}

// serveWitness is Serve for a witness.
func (n *Node) serveWitness(ctx context.Context) error {
	defer n.audit.Close()
	serving, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	group, serving := errgroup.WithContext(serving)
	group.Go(func() error { defer cancel(); n.handOverAtStop(ctx, serving); return nil })
	group.Go(func() error { return serveGRPC(serving, n.grpc, n.member.APIListener()) })
	group.Go(func() error { n.lock.Run(serving); return nil })
	group.Go(func() error {
		return n.core.RunWitness(serving, func() cairn.Node {
			live := n.live.Load()
			return cairn.Node{Zone: live.Zone, Labels: live.Labels}
		})
	})
	return errors.Join(group.Wait(), n.member.Close())
}
