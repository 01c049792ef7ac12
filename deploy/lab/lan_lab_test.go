//go:build lab

package lab_test

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/deploy/lab/labdisk"
	"github.com/cairn-storage/cairn/deploy/lab/netlab"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	guestAddress   = "10.77.0.254/24" // address of the guest on the nodes' bridge
	serviceAddress = "10.77.0.200"
	serverCount    = 3
)

// lan is a test cluster in which each server has its own netlab node and zpool. One share or volume
// moves between the servers.
type lan struct {
	*operator
	share     string
	net       *netlab.Net // the servers' nodes, followed by the clients' nodes
	servers   int
	clients   int
	startedAt time.Time
	// timeoutScale multiplies the cluster's timeouts.
	timeoutScale int
}

// newLAN returns a test cluster with a zpool for each server, but no network yet. Next, call
// makePrivateMounts if needed, and then createNetwork.
func newLAN(t *testing.T, share string) *lan { return newLANWithSize(t, share, serverCount, 1) }

func newLANWithSize(t *testing.T, share string, servers, clients int) *lan {
	s := &lan{operator: &operator{T: t}, share: share, servers: servers, clients: clients, startedAt: time.Now(), timeoutScale: defaultTimeoutScale}
	for i := 1; i <= servers; i++ {
		s.createZpool(fmt.Sprintf("labn%d", i))
	}
	return s
}

// createNetwork creates the nodes and gives the guest an address in their network.
func (s *lan) createNetwork() {
	s.Helper()
	s.net = netlab.New(s.T, s.servers+s.clients)
	runCommand(s.T, "ip", "address", "add", guestAddress, "dev", "lab0")
}

// makePrivateMounts turns directories into private mounts, so that a node's mounts in them are
// invisible to other nodes.
func (s *lan) makePrivateMounts(dirs ...string) {
	s.Helper()
	for _, dir := range dirs {
		mustSucceed(s.T, os.MkdirAll(dir, 0o755))
		runCommand(s.T, "mount", "--bind", dir, dir)
		s.Cleanup(func() { runCommand(s.T, "umount", dir) })
		runCommand(s.T, "mount", "--make-private", dir)
	}
}

// startNFSServer starts the kernel's NFS server on a node.
func startNFSServer(node *netlab.Node) {
	node.Must("sh", "-ec", `mount -t tmpfs exports /etc/exports.d
		mount -t tmpfs cairn /srv/cairn
		echo 10 >/proc/fs/nfsd/nfsv4gracetime
		echo 10 >/proc/fs/nfsd/nfsv4leasetime
		rpcbind
		rpc.mountd
		rpc.nfsd 4`)
}

func (s *lan) logPhase(what string) {
	s.Helper()
	s.Logf("%5.1f s: %s", time.Since(s.startedAt).Seconds(), what)
}

func (s *lan) createZpool(name string) {
	s.Helper()
	runCommand(s.T, "zpool", "create", "-m", "/"+name, name, labdisk.New(s.T, 256<<20))
	s.Cleanup(func() { runCommand(s.T, "zpool", "destroy", "-f", name) })
}

// startCluster starts each server on its own node with that node's zpool. extraConfig returns
// additional configuration for a node.
func (s *lan) startCluster(extraConfig func(node string) string) {
	s.Helper()
	s.startServers(func(node *netlab.Node) []string { return node.Command("cairn") }, func(server *local.Server) string {
		return fmt.Sprintf("driver = \"zfs\"\n[pool.zfs]\ndataset = \"lab%s\"\n\n%s", server.Name, extraConfig(server.Name))
	})
}

// startServers starts each server with the command line for its node. config returns the server's
// configuration from its pool's driver on.
func (s *lan) startServers(command func(*netlab.Node) []string, config func(*local.Server) string) {
	s.Helper()
	dir := s.TempDir()
	program := filepath.Join(dir, "cairn-on-node")
	script := "#!/bin/sh\n"
	for _, node := range s.net.Nodes[:s.servers] {
		script += fmt.Sprintf("[ \"$1 $3\" != 'server %s' ] || exec %s \"$@\"\n", filepath.Join(dir, node.Name, "cairn.toml"), strings.Join(command(node), " "))
	}
	mustSucceed(s.T, os.WriteFile(program, []byte(script+"exec cairn \"$@\"\n"), 0o700))
	c, err := local.New(local.Config{Dir: dir, Executable: program, Base: netip.MustParseAddr("10.77.0.0"), Patience: s.timeoutScale})
	mustSucceed(s.T, err)
	s.cluster = c
	s.Cleanup(func() {
		mustSucceed(s.T, c.Close())
		for _, server := range c.Servers() {
			if s.Failed() {
				log, _ := os.ReadFile(server.Log)
				s.Logf("the log of %s:\n%s", server.Name, log)
			}
		}
	})
	for range s.servers {
		server, err := c.Prepare()
		mustSucceed(s.T, err)
		text, err := os.ReadFile(server.File)
		mustSucceed(s.T, err)
		general, _, _ := strings.Cut(string(text), "[[pool]]")
		pool := "[[pool]]\nname = \"data\"\n" + config(server)
		mustSucceed(s.T, os.WriteFile(server.File, []byte(general+pool), 0o600))
	}
	mustSucceed(s.T, c.Start(s.Context(), s.servers))
	s.logPhase("cluster")
}

// defaultTimeoutScale is large because four nodes share one emulated CPU.
const defaultTimeoutScale = 10

func (s *lan) nodeForServer(server *local.Server) *netlab.Node {
	for _, node := range s.net.Nodes {
		if node.Name == server.Name {
			return node
		}
	}
	s.Fatalf("no node %s", server.Name)
	return nil
}

// getShare fetches the share from the given server.
func (s *lan) getShare(ctx context.Context, server *local.Server) (*cairnv1.Share, error) {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	api, err := s.cluster.API(server)
	if err != nil {
		return nil, err
	}
	response, err := api.Shares().GetShare(ctx, &cairnv1.GetShareRequest{Share: s.share})
	return response.GetShare(), err
}

// activeServer returns the server that has the active replica.
func (s *lan) activeServer() *local.Server {
	s.Helper()
	share, err := s.getShare(s.Context(), s.cluster.Servers()[0])
	mustSucceed(s.T, err)
	return s.cluster.Server(share.GetReplicas()[0].GetNode())
}

// waitForStandbySyncAfter waits until the standby is in sync and has received a replication
// snapshot (sync point) taken after the given time. The standby then has every write acknowledged
// before that time.
func (s *lan) waitForStandbySyncAfter(at time.Time) {
	s.Helper()
	mustSucceed(s.T, local.Await(s.Context(), "a sync point", func(ctx context.Context) (bool, error) {
		api, err := s.cluster.API(s.cluster.Servers()[0])
		if err != nil {
			return false, err
		}
		requestedAt := time.Now()
		response, err := api.Replicas().ListReplicas(ctx, &cairnv1.ListReplicasRequest{Share: s.share})
		for _, r := range response.GetReplicas() {
			lag := time.Duration(r.GetLagMs()) * time.Millisecond
			if r.GetReplica().GetState() == "in_sync" && lag >= 0 && requestedAt.Add(-lag).After(at) {
				return true, nil
			}
		}
		if err == nil {
			err = fmt.Errorf("%v", response)
		}
		return false, err
	}))
	s.logPhase("the standby is in sync")
}

// waitForFailover waits until every other server reports that the active replica is no longer on
// old.
func (s *lan) waitForFailover(old *local.Server) {
	s.Helper()
	for _, other := range s.cluster.Servers() {
		if other == old {
			continue
		}
		mustSucceed(s.T, local.Await(s.Context(), other.Name+" to see the share move away from "+old.Name, func(ctx context.Context) (bool, error) {
			share, err := s.getShare(ctx, other)
			return err == nil && share.GetReplicas()[0].GetNode() != old.Name, err
		}))
	}
}
