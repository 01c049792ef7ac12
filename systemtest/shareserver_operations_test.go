package systemtest

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestOperationsInShareNetwork uses the other features on shares in a network, and reads the result
// of each as the tenant's client.
func TestOperationsInShareNetwork(t *testing.T) {
	t.Parallel()
	skipWithoutTenantPrograms(t, "restic")
	withCustomNetwork(t, bridgeOfThree, func(t *testing.T, n *networkCluster) {
		repository, password := filepath.Join(t.TempDir(), "repository"), filepath.Join(t.TempDir(), "password")
		n.mustSucceed(os.WriteFile(password, []byte("secret"), 0o600))
		n.mustSucceed(execCommand("restic", "init", "--no-cache", "--repo", repository, "--password-file", password))
		c := startTenantWithNetwork(n, fmt.Sprintf("[backup.offsite]\nrepository = %q\npassword_file = %q\n", repository, password))

		docs := c.createAndAllow("share", "create", "docs", "--size", "16MiB", "--network", "net")
		c.server = docs.GetServer()
		c.writeOverNFS("docs", "first")
		c.run(nil, "snapshot", "create", "docs", "monday")
		clone := c.createAndAllow("share", "create", "clone", "--from-snapshot", "docs/monday")
		if clone.GetServer() != c.server {
			t.Fatalf("the clone has the server %q, want %q", clone.GetServer(), c.server)
		}
		c.expectOverNFS("clone", "first")

		c.run(nil, "group", "create", "both", "--member", "docs", "--member", "clone")
		c.run(nil, "group", "snapshot", "create", "both", "--name", "before")
		c.writeOverNFS("docs", "second")
		c.run(nil, "group", "snapshot", "revert", "both", "before", "--yes")
		c.writeOverNFS("docs", "second") // nfs-cp would fail if the file had survived the revert.
		c.run(nil, "group", "create", "copy", "--from-snapshot", "both/before")
		c.run(nil, "access", "allow", "copy-docs", "ip", tenantCIDR, "rw")
		c.expectOverNFS("copy-docs", "first")
		c.run(nil, "group", "remove", "copy", "copy-docs", "copy-clone")
		for _, share := range []string{"copy-docs", "copy-clone"} {
			c.run(nil, "share", "delete", share, "--now", "--yes")
		}

		c.run(nil, "backup", "create", "docs", "--to", "offsite")
		c.createAndAllow("backup", "restore", "offsite", "docs", "--as", "restored", "--network", "net")
		c.expectOverNFS("restored", "second")
		c.run(nil, "share", "delete", "restored", "--yes")
		c.run(nil, "share", "restore", "restored")
		c.expectOverNFS("restored", "second")
		c.run(nil, "share", "delete", "restored", "--now", "--yes")

		// Both shares keep their address through a crash and a drain of their node.
		old := c.Server(c.getServer().GetNode())
		c.mustSucceed(old.Kill())
		c.mustSucceed(old.Start())
		c.expectOverNFS("docs", "second")
		c.mustRun(nil, "node", "drain", old.Name)
		c.waitUntil(time.Minute, "the move of the share server", func(context.Context) (bool, error) {
			return c.getServer().GetMove().GetState() == "succeeded", nil
		})
		for _, share := range []string{"docs", "clone"} {
			c.retry("nfs-cat", c.nfsURL(c.readShare(share).GetId(), "/first"))
		}

		// A share that is promoted alone gets another server.
		c.run(nil, "replica", "add", "clone")
		(&replicatedShare{c.cluster, clone.GetId(), ""}).awaitReplicasInSync(2)
		c.run(nil, "share", "promote", "clone")
		if server := c.readShare("clone").GetServer(); server == c.server {
			t.Fatalf("the promoted share still has the server %s", server)
		}
		c.expectOverNFS("clone", "first")
		c.expectOverNFS("docs", "first")

		process := c.findProcess()
		c.run(nil, "group", "snapshot", "delete", "both", "before")
		c.run(nil, "group", "remove", "both", "docs", "clone")
		for _, share := range []string{"clone", "docs"} {
			c.run(nil, "share", "delete", share, "--snapshots", "--now", "--yes")
		}
		c.run(nil, "share-network", "delete", "net")
		c.awaitExit(process)
		c.mustRun(nil, "segment-range", "delete", "shop")
	})
}

// startTenantWithNetwork starts three nodes, and creates one project's network with the name net.
func startTenantWithNetwork(n *networkCluster, extraConfig string) *tenant {
	n.t.Helper()
	startTenantCluster(n, []string{"shop"}, extraConfig)
	c := &tenant{cluster: n.cluster, name: "shop-vxlan", project: "shop"}
	c.mustRun(nil, "segment-range", "create", "shop", "overlay:vxlan:1", "--for-project", "shop")
	c.run(nil, "share-network", "create", "net", "--cidr", tenantCIDR, "--allocation", tenantServer+"-192.168.0.20")
	return c
}

// createAndAllow runs a command that creates a share, and admits the tenant's client to it.
func (c *tenant) createAndAllow(args ...string) *cairnv1.Share {
	c.t.Helper()
	var share cairnv1.Share
	c.run(&share, args...)
	c.run(nil, "access", "allow", share.GetId(), "ip", tenantCIDR, "rw")
	return &share
}

func (c *tenant) readShare(name string) *cairnv1.Share {
	c.t.Helper()
	var share cairnv1.Share
	c.run(&share, "share", "show", name)
	return &share
}

// currentURL returns the URL of a file at the share's current location.
func (c *tenant) currentURL(share, file string) (url string) {
	c.t.Helper()
	c.waitUntil(time.Minute, "the location of "+share, func(context.Context) (bool, error) {
		for _, at := range c.readShare(share).GetLocations() {
			url = "nfs://" + strings.Replace(at.GetUrl(), ":/", "/", 1) + "/" + file + "?version=4"
		}
		return url != "", nil
	})
	return url
}

// writeOverNFS creates a file whose content is its name.
func (c *tenant) writeOverNFS(share, file string) {
	c.t.Helper()
	source := filepath.Join(c.t.TempDir(), file)
	c.mustSucceed(os.WriteFile(source, []byte(file), 0o600))
	c.retry("nfs-cp", source, c.currentURL(share, file))
}

func (c *tenant) expectOverNFS(share, file string) {
	c.t.Helper()
	if got := c.retry("nfs-cat", c.currentURL(share, file)); got != file {
		c.t.Fatalf("%s: file %s has %q", share, file, got)
	}
}
