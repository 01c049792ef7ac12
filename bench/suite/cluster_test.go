package suite

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
	"github.com/cairn-storage/cairn/rpc/client"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// inProcessCluster runs three complete servers in this process, like the raw Raft baseline. Only
// the pool driver is fake.
type inProcessCluster struct {
	b         *testing.B
	configs   []node.Config
	admin     client.Config
	anyServer *client.Client   // client that may use any server
	perServer []*client.Client // one client per server
	serving   *errgroup.Group
	stop      context.CancelFunc
}

// shareType is the name of a share type that requires no capabilities, so the no-op pool supports
// it.
const shareType = "bare"

func newInProcessCluster(b *testing.B, dir string) *inProcessCluster {
	b.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	p := &inProcessCluster{b: b, stop: cancel}
	p.serving, ctx = errgroup.WithContext(ctx)
	b.Cleanup(p.close)
	layout, err := local.New(local.Config{Dir: dir})
	p.mustSucceed(err)
	for i := range 3 {
		server, err := layout.Prepare()
		p.mustSucceed(err)
		config, err := node.LoadConfig(server.File)
		p.mustSucceed(err)
		config.OpenStack = &node.OpenStackConfig{}
		p.configs = append(p.configs, config)
		if i == 0 {
			p.initCluster()
		} else {
			p.joinNode(config)
		}
		p.startNode(ctx, config)
		p.reconnectClients()
		p.awaitUp(config.Name)
	}
	p.waitUntil("three voters", func(ctx context.Context) (bool, error) {
		status, err := p.anyServer.Cluster().GetClusterStatus(ctx, &cairnv1.GetClusterStatusRequest{})
		return len(local.Voters(status)) == 3, err
	})
	_, err = p.anyServer.Types().CreateType(context.Background(), &cairnv1.CreateTypeRequest{Type: &cairnv1.ShareType{Name: shareType, Format: string(cairn.FormatFiles)}})
	p.mustSucceed(err)
	return p
}

func (p *inProcessCluster) mustSucceed(err error) {
	p.b.Helper()
	if err != nil {
		p.b.Fatal(err)
	}
}

func (p *inProcessCluster) initCluster() {
	bundle, err := node.InitCluster(p.configs[0], "bench", 1)
	p.mustSucceed(err)
	p.admin, err = client.ParseConfig(bundle)
	p.mustSucceed(err)
}

func (p *inProcessCluster) joinNode(config node.Config) {
	response, err := p.anyServer.Nodes().CreateNodeToken(context.Background(), &cairnv1.CreateNodeTokenRequest{Name: config.Name})
	p.mustSucceed(err)
	p.mustSucceed(node.Join(context.Background(), config, response.GetToken()))
}

func (p *inProcessCluster) startNode(ctx context.Context, config node.Config) {
	n, err := node.Open(ctx, config, noopDrivers(config), slog.New(slog.DiscardHandler))
	p.mustSucceed(err)
	p.serving.Go(func() error { return n.Serve(ctx) })
}

// reconnectClients replaces the clients with new ones for all servers that have been added so far.
func (p *inProcessCluster) reconnectClients() {
	p.closeClients()
	p.admin.Addresses = nil
	for _, config := range p.configs {
		p.admin.Addresses = append(p.admin.Addresses, config.Listen)
		one := p.admin
		one.Addresses, one.FixedAddresses = []string{config.Listen}, true
		c, err := client.Dial(one)
		p.mustSucceed(err)
		p.perServer = append(p.perServer, c)
	}
	var err error
	p.anyServer, err = client.Dial(p.admin)
	p.mustSucceed(err)
}

func (p *inProcessCluster) closeClients() {
	for _, c := range p.perServer {
		_ = c.Close()
	}
	p.perServer = nil
	if p.anyServer != nil {
		_ = p.anyServer.Close()
	}
}

func (p *inProcessCluster) close() {
	p.closeClients()
	p.stop()
	if err := p.serving.Wait(); err != nil && !errors.Is(err, context.Canceled) {
		p.b.Error(err)
	}
}

func (p *inProcessCluster) waitUntil(what string, condition func(ctx context.Context) (bool, error)) {
	p.b.Helper()
	p.mustSucceed(local.Await(context.Background(), what, condition))
}

func (p *inProcessCluster) awaitUp(name string) {
	p.waitUntil(name+" to be up", func(ctx context.Context) (bool, error) {
		ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
		defer cancel()
		response, err := p.anyServer.Nodes().GetNode(ctx, &cairnv1.GetNodeRequest{Node: name})
		return response.GetNode().GetState() == "up" && response.GetNode().GetRaftRole() != "", err
	})
}

// leaderClient returns the client of the leader. followerClient returns the client of a follower.
func (p *inProcessCluster) leaderClient() *client.Client   { return p.awaitClientByRole(true) }
func (p *inProcessCluster) followerClient() *client.Client { return p.awaitClientByRole(false) }

func (p *inProcessCluster) awaitClientByRole(wantLeader bool) *client.Client {
	var found *client.Client
	p.waitUntil("a leader", func(ctx context.Context) (bool, error) {
		for i, c := range p.perServer {
			status, err := c.Cluster().GetClusterStatus(ctx, &cairnv1.GetClusterStatusRequest{})
			if err != nil {
				return false, err
			}
			if status.GetLeader() != "" && wantLeader == (status.GetLeader() == p.configs[i].Name) {
				found = c
			}
		}
		return found != nil, nil
	})
	return found
}

// newCreateShareCall returns a call that commits one CreateShare with a unique name.
func newCreateShareCall(c *client.Client, round string) func(ctx context.Context, n int) error {
	shares := c.Shares()
	return func(ctx context.Context, n int) error {
		_, err := shares.CreateShare(ctx, &cairnv1.CreateShareRequest{Name: fmt.Sprintf("%s.%d", round, n), Size: 1 << 20, Type: shareType})
		return err
	}
}

// deleteSharesExcept deletes all shares except the named one, and waits until they are gone. This
// frees the file descriptors that the exporter holds for each share.
func (p *inProcessCluster) deleteSharesExcept(keep string) {
	p.b.Helper()
	p.waitUntil("the deletion of all shares", func(ctx context.Context) (bool, error) {
		list, err := p.anyServer.Shares().ListShares(ctx, &cairnv1.ListSharesRequest{})
		if err != nil {
			return false, err
		}
		var names []string
		left := 0
		for _, s := range list.GetShares() {
			if s.GetName() == keep {
				continue
			}
			left++
			if s.GetStatus() != string(cairn.StatusDeleting) {
				names = append(names, s.GetId())
			}
		}
		return left == 0, p.deleteShares(ctx, names)
	})
}

func (p *inProcessCluster) deleteShares(ctx context.Context, ids []string) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(64)
	for _, id := range ids {
		group.Go(func() error {
			_, err := p.anyServer.Shares().DeleteShare(ctx, &cairnv1.DeleteShareRequest{Share: id})
			if errors.Is(err, cairn.ErrNotFound) {
				return nil
			}
			return err
		})
	}
	return group.Wait()
}

// maxShares returns how many shares one process can serve within RLIMIT_NOFILE. Each share needs
// three file descriptors.
func maxShares(b *testing.B) int {
	b.Helper()
	var limit unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit); err != nil {
		b.Fatal(err)
	}
	return int(limit.Cur / 10 * 3)
}

// tempDir creates a named temporary directory on the disk that the baselines measure.
func tempDir(b *testing.B, name string) string {
	b.Helper()
	dir := filepath.Join(b.TempDir(), name)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		b.Fatal(err)
	}
	return dir
}
