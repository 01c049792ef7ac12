package systemtest

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// copyFixture is a cluster with a share "docs" and its snapshot "s" on pool n1/data. Tests create
// shares from the snapshot in other pools.
type copyFixture struct {
	*cluster
	files map[string][]byte // contents of the snapshot, by file name
}

// startCopyFixture starts n servers and creates a share of the given size with a snapshot. The
// first server has a second dir pool, "more". The callback beforeStart runs before the servers
// start.
func startCopyFixture(t *testing.T, n int, size string, beforeStart func(c *cluster, first *local.Server, more string)) *copyFixture {
	t.Helper()
	c := newCluster(t)
	first, err := c.Prepare()
	c.mustSucceed(err)
	more := t.TempDir()
	text, err := os.ReadFile(first.File)
	c.mustSucceed(err)
	config := fmt.Sprintf("%s\n[[pool]]\nname = \"more\"\ndriver = \"dir\"\npath = %q\nmax_size = \"10GiB\"\n", text, more)
	c.mustSucceed(os.WriteFile(first.File, []byte(config), 0o600))
	beforeStart(c, first, more)
	c.mustSucceed(c.Start(t.Context(), n))
	for i := 2; i <= n; i++ {
		c.mustRun(nil, "pool", "freeze", fmt.Sprintf("n%d/data", i))
	}
	c.mustRun(nil, "pool", "freeze", "n1/more")
	docs := c.createShare("docs", size)
	k := &copyFixture{c, map[string][]byte{}}
	for i, size := range []int{0, 1, 100 << 10, 12 << 20} {
		content := make([]byte, size)
		_, _ = rand.Read(content)
		name := fmt.Sprint("file-", i)
		k.files[name] = content
		c.putFile(docs, name, content)
	}
	c.mustRun(nil, "snapshot", "create", "docs", "s")
	c.putFile(docs, "file-1", []byte("written since"))
	return k
}

// expectCopyInPool checks that the named share is in the given pool and contains the snapshot's
// files.
func (k *copyFixture) expectCopyInPool(name, node, pool string) {
	k.t.Helper()
	k.mustRun(nil, "access", "allow", name, "ip", "127.0.0.0/8", "ro")
	var created cairnv1.Share
	k.mustRun(&created, "share", "show", name)
	if where := created.GetReplicas()[0]; where.GetNode() != node || where.GetPool() != pool {
		k.t.Errorf("%s is on %s/%s, want %s/%s", name, where.GetNode(), where.GetPool(), node, pool)
	}
	files := k.newDAVClient(created.GetLocations(), "", "")
	for file, want := range k.files {
		if got, err := readDAVFile(k.t.Context(), files, file); err != nil || !bytes.Equal(got, want) {
			k.t.Errorf("%s: %s has %d bytes (%v), want the %d of the snapshot", name, file, len(got), err, len(want))
		}
	}
}

// deleteSnapshotAndShares deletes the snapshot and all shares, and checks that the pools are empty.
func (k *copyFixture) deleteSnapshotAndShares(more string, shares ...string) {
	k.t.Helper()
	k.mustRun(nil, "snapshot", "delete", "docs", "s")
	for _, name := range append(shares, "docs") {
		k.mustRun(nil, "share", "delete", name, "--yes")
	}
	k.mustSucceed(k.AwaitEmptyPools(k.t.Context()))
	for _, pattern := range []string{"[^.]*", ".cairn-work/*"} {
		if left, err := filepath.Glob(filepath.Join(more, pattern)); err != nil || len(left) > 0 {
			k.t.Errorf("pool \"more\" still contains %v, %v", left, err)
		}
	}
}

// TestCopySnapshotToOtherPool creates shares from a snapshot whose pool is full. The first copy
// goes to another node, whose server is killed meanwhile. The second goes to another pool on the
// same node.
func TestCopySnapshotToOtherPool(t *testing.T) {
	t.Parallel()
	var more string
	k := startCopyFixture(t, 3, "6GiB", func(_ *cluster, _ *local.Server, path string) { more = path })
	k.runCLI("share", "create", "nowhere", "--from-snapshot", "docs/s").expectFailure(t, exitPrecondition, "n1/data: capacity: 4GiB of", "n1/more: frozen", "n2/data: frozen")

	k.mustRun(nil, "pool", "thaw", "n2/data")
	k.mustRun(nil, "share", "create", "away", "--from-snapshot", "docs/s", "--wait=false")
	n2 := k.Server("n2")
	k.mustSucceed(n2.Kill())
	k.mustSucceed(k.Revive(t.Context(), n2))
	k.waitUntil(time.Minute, "the copy", func(context.Context) (bool, error) {
		var created cairnv1.Share
		k.mustRun(&created, "share", "show", "away")
		if created.GetStatus() != "available" {
			return false, fmt.Errorf("share is %s: %s", created.GetStatus(), created.GetFault().GetMessage())
		}
		return true, nil
	})
	k.expectCopyInPool("away", "n2", "data")

	k.mustRun(nil, "pool", "freeze", "n2/data")
	k.mustRun(nil, "pool", "thaw", "n1/more")
	k.mustRun(nil, "share", "create", "beside", "--from-snapshot", "docs/s", "--size", "7GiB")
	k.expectCopyInPool("beside", "n1", "more")
	k.deleteSnapshotAndShares(more, "away", "beside")
}

// TestCopyBetweenBtrfsPools creates a share in one btrfs pool from a snapshot in another.
func TestCopyBetweenBtrfsPools(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		t.Skip("mounts file systems: run as root")
	}
	var more string
	k := startCopyFixture(t, 1, "64MiB", func(c *cluster, first *local.Server, path string) {
		more = path
		text, err := os.ReadFile(first.File)
		c.mustSucceed(err)
		c.mustSucceed(os.WriteFile(first.File, []byte(strings.ReplaceAll(string(text), `"dir"`, `"btrfs"`)), 0o600))
		mountBtrfs(t, first.PoolDir())
		mountBtrfs(t, path)
	})
	k.mustRun(nil, "pool", "thaw", "n1/more")
	k.mustRun(nil, "pool", "freeze", "n1/data")
	k.mustRun(nil, "share", "create", "beside", "--from-snapshot", "docs/s")
	k.expectCopyInPool("beside", "n1", "more")
	k.deleteSnapshotAndShares(more, "beside")
}
