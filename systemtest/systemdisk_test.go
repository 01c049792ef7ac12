package systemtest

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestCommandsWorkWhenLeaderDiskIsFull fills the leader's system disk after removing its space
// reserve. Commands must keep working, even through that node. The node is marked down, keeps
// serving its share, and recovers automatically once space is free.
func TestCommandsWorkWhenLeaderDiskIsFull(t *testing.T) {
	t.Parallel()
	withMountNamespace(t, func(t *testing.T) {
		c := newCluster(t)
		for range 3 {
			s, err := c.Prepare()
			c.mustSucceed(err)
			mountSmallFS(t, s.Disk(), 32<<20)
		}
		c.mustSucceed(c.Cluster.Start(t.Context(), 3))
		victim := c.leaderServer()
		var created cairnv1.Share
		c.mustRun(&created, "share", "create", "docs", "--size", "10MiB", "--zone", victim.Zone())
		docs := c.grantAccessAndConnect(&created)
		c.putFile(docs, "file", []byte("text"))

		ballast := filepath.Join(victim.Disk(), "ballast")
		c.mustSucceed(os.Remove(filepath.Join(victim.DataDir(), "raft", "reserve")))
		fillFileSystem(t, ballast, 0)
		alone, n := []*local.Server{victim}, 0
		c.waitUntil(60*time.Second, "the node to be marked down", func(context.Context) (bool, error) {
			n++
			c.mustRunAt(alone, nil, "share", "set", "docs", "k="+strings.Repeat("x", 900+n%100))
			var node cairnv1.GetNodeResponse
			c.mustRunAt(alone, &node, "node", "show", victim.Name)
			return node.GetNode().GetState() == "down", nil
		})
		c.mustRunAt(alone, nil, "share", "create", "more", "--size", "10MiB")
		api, err := c.API(victim)
		c.mustSucceed(err)
		health, err := api.Cluster().GetHealth(t.Context(), &cairnv1.GetHealthRequest{})
		c.mustSucceed(err)
		if text := health.String(); !strings.Contains(text, "no space left") || strings.Contains(text, "no_leader") {
			t.Errorf("the cluster's health, through the node: %s", text)
		}
		if got := c.getFile(docs, "file"); string(got) != "text" {
			t.Errorf("unexpected file content %q in the node's share", got)
		}

		c.mustSucceed(os.Remove(ballast))
		c.mustSucceed(c.AwaitUp(t.Context(), victim))
		c.awaitSameState()
	})
}

// TestNodeRestartsWithFullPoolAndLogDisk restarts a single node whose pool and data directory share
// a full disk. The node must serve its share, and deleting a snapshot must free space.
func TestNodeRestartsWithFullPoolAndLogDisk(t *testing.T) {
	t.Parallel()
	withMountNamespace(t, func(t *testing.T) {
		c := newCluster(t)
		s, err := c.Prepare()
		c.mustSucceed(err)
		mountSmallFS(t, s.Disk(), 32<<20)
		pool := filepath.Join(s.Disk(), "pool")
		c.mustSucceed(os.Mkdir(pool, 0o755))
		c.mustSucceed(os.MkdirAll(s.PoolDir(), 0o755))
		c.mustSucceed(syscall.Mount(pool, s.PoolDir(), "", syscall.MS_BIND, ""))
		t.Cleanup(func() { _ = syscall.Unmount(s.PoolDir(), syscall.MNT_DETACH) })
		c.mustSucceed(c.Cluster.Start(t.Context(), 1))
		docs := c.createShare("docs", "16MiB")
		content := []byte(strings.Repeat("text", 1<<20))
		c.putFile(docs, "file", content)
		c.mustRun(nil, "snapshot", "create", "docs", "old")
		c.putFile(docs, "file", content) // Only the snapshot has the first file now.
		c.mustSucceed(s.Stop(t.Context()))
		fillFileSystem(t, filepath.Join(s.Disk(), "ballast"), 0)

		c.mustSucceed(s.Start())
		c.waitUntil(30*time.Second, "a change after the restart", func(ctx context.Context) (bool, error) {
			err := c.writeCounter(ctx, "docs", 1)
			return err == nil, err
		})
		c.mustRun(nil, "snapshot", "delete", "docs", "old")
		if got := c.getFile(docs, "file"); len(got) != len(content) {
			t.Errorf("the file has %d bytes, want %d", len(got), len(content))
		}
		c.putFile(docs, "more", content[:1<<20])
	})
}
