package systemtest

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/internal/fileserver/directory/directorytest"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestDomainUserThroughFailover joins a share server to a real domain in the tenant's network, and
// kills its node. The server must continue elsewhere with the same machine account.
func TestDomainUserThroughFailover(t *testing.T) {
	t.Parallel()
	for _, program := range []string{"mkfs.btrfs", "btrfs", "smbd"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("needs %s: apt-get install btrfs-progs samba samba-vfs-modules libnss-wrapper", program)
		}
	}
	withCustomNetwork(t, bridgeOfThree, func(t *testing.T, n *networkCluster) {
		c, dc := startClusterWithDomain(n)
		c.createDomainNetwork()
		var created cairnv1.Share
		c.run(&created, "share", "create", "docs", "--size", "16MiB", "--proto", "smb", "--type", "safe", "--replicas", "2", "--network", "office")
		c.run(nil, "access", "allow", created.GetId(), "domain", `CORP\alice`, "rw")
		c.server = created.GetServer()
		url, server := created.GetLocations()[0].GetUrl(), c.getServer()
		account := dc.Account(server.GetName())
		if account == "" {
			t.Fatal("the server has no machine account")
		}
		expectOnlyAlice := func(commands string) {
			t.Helper()
			n.waitUntil(time.Minute, "alice's write", func(context.Context) (bool, error) {
				err := dc.SMB(url, server.GetName(), "alice", commands)
				return err == nil, err
			})
			if err := dc.SMB(url, server.GetName(), "bob", "ls"); !strings.Contains(fmt.Sprint(err), "ACCESS_DENIED") {
				t.Errorf("bob: %v; want a denial", err)
			}
		}
		expectOnlyAlice("put client.conf before")

		share := &replicatedShare{n.cluster, created.GetId(), ""}
		share.awaitReplicasInSync(2)
		share.awaitNoReplicationLag()
		old := n.Server(server.GetNode())
		others := slices.DeleteFunc(slices.Clone(n.Servers()), func(s *local.Server) bool { return s == old })
		n.mustSucceed(old.Kill())
		n.waitUntil(time.Minute, "the failover", func(context.Context) (bool, error) {
			if now := c.getServer(others...); now.GetNode() == old.Name || now.GetStatus() != "active" {
				return false, fmt.Errorf("%v", now)
			}
			return true, nil
		})
		expectOnlyAlice("put client.conf after; get before /dev/null")
		if now := dc.Account(server.GetName()); now != account {
			t.Errorf("the account is %q after the failover; want %q", now, account)
		}

		n.mustSucceed(old.Start())
		n.mustSucceed(n.AwaitUp(t.Context(), old))
		c.run(nil, "share", "delete", created.GetId(), "--now")
		n.mustRun(nil, "share-server", "delete", c.server)
		if now := dc.Account(server.GetName()); now != "" {
			t.Errorf("the deleted server has the account %q", now)
		}
	})
}

// startClusterWithDomain starts three nodes, and a domain controller on a tenant's segment.
func startClusterWithDomain(n *networkCluster) (*tenant, directorytest.Controller) {
	n.t.Helper()
	connectTenantClients(n, "shop", 1)
	n.mustSucceed(execCommand("ip", "-n", "shop-flat", "address", "add", directorytest.Address+"/24", "dev", "eth0"))
	dc := directorytest.StartController(n.t, "/run/netns/shop-flat")
	n.prepareServersOnBtrfs(3, "[smb]\n[share_servers]\nallow_shared_file_systems = true\n[[share_servers.networks]]\nname = \"shop\"\ndevice = \"shop\"\n")
	n.mustSucceed(n.Start(n.t.Context(), 3))
	n.mustRun(nil, "type", "create", "safe", "--spec", "replication_type=dr", "--spec", "failover=auto", "--spec", "cairn:replication_interval=1s")

	c, passwordFile := &tenant{cluster: n.cluster, name: "office", project: "shop"}, filepath.Join(n.t.TempDir(), "password")
	n.mustSucceed(os.WriteFile(passwordFile, []byte(directorytest.AdminPassword), 0o600))
	n.mustRun(nil, "segment-range", "create", "shop", "shop:flat", "--for-project", "shop")
	c.run(nil, "security-service", "create", "corp", "active_directory", "--domain", directorytest.Domain, "--dns", directorytest.Address,
		"--user", "Administrator", "--ou", directorytest.OU, "--password-file", passwordFile)
	return c, dc
}

// createDomainNetwork creates the network office, whose servers join the domain.
func (c *tenant) createDomainNetwork() {
	c.t.Helper()
	c.run(nil, "share-network", "create", "office", "--segment", "shop:flat", "--cidr", "10.9.0.0/24", "--allocation", "10.9.0.10-10.9.0.20", "--security-service", "corp")
}
