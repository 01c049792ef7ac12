package systemtest

import (
	"bytes"
	"context"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/dav"
	"github.com/cairn-storage/cairn/chaos/local"
)

// TestFullPoolFailsUploadsWithoutDataLoss fills a pool's disk. An upload fails and preserves the
// old file. A snapshot fails, and the next one succeeds once space is free. No data is leaked.
func TestFullPoolFailsUploadsWithoutDataLoss(t *testing.T) {
	t.Parallel()
	withMountNamespace(t, func(t *testing.T) {
		c := newCluster(t)
		first, err := c.Prepare()
		c.mustSucceed(err)
		mountSmallFS(t, first.PoolDir(), 96<<20)
		c.useFullCopies(first)
		c.mustSucceed(c.Cluster.Start(t.Context(), 1))
		docs := c.createShare("docs", "64MiB")
		content := bytes.Repeat([]byte("old "), 2<<20)
		c.putFile(docs, "file", content)
		ballast := filepath.Join(first.PoolDir(), "ballast") // a file that Cairn does not manage
		fillFileSystem(t, ballast, 1<<20)

		next := bytes.Repeat([]byte("new "), 3<<20)
		err = docs.files.Put(t.Context(), "file", bytes.NewReader(next), int64(len(next)))
		if dav.StatusOf(err) != http.StatusInsufficientStorage {
			t.Errorf("upload on a full disk: %v, want 507", err)
		}
		if got := c.getFile(docs, "file"); !bytes.Equal(got, content) {
			t.Errorf("a failed upload changed the old file: it has %d bytes, want the original %d", len(got), len(content))
		}
		c.runCLI("snapshot", "create", "docs", "s").expectFailure(t, exitPrecondition, "space")

		c.mustSucceed(os.Remove(ballast))
		c.mustRun(nil, "snapshot", "create", "docs", "later")
		c.putFile(docs, "file", next)
		c.mustRun(nil, "snapshot", "delete", "docs", "later")
		c.mustRun(nil, "share", "delete", "docs", "--yes")
		c.mustSucceed(c.AwaitEmptyPools(t.Context()))
	})
}

// useFullCopies makes a prepared server copy all data for each snapshot, which then needs space.
func (c *cluster) useFullCopies(s *local.Server) {
	c.t.Helper()
	text, err := os.ReadFile(s.File)
	c.mustSucceed(err)
	c.mustSucceed(os.WriteFile(s.File, bytes.Replace(text, []byte("[[pool]]"), []byte("[[pool]]\ndirect_writes = true"), 1), 0o600))
}

// TestVoterRecoversFromFullRaftLogDisk fills the disk of a voter. The other voters keep committing
// without it. Once space is free, the voter rejoins and reaches the same state.
func TestVoterRecoversFromFullRaftLogDisk(t *testing.T) {
	t.Parallel()
	for _, role := range []string{"leader", "follower"} {
		t.Run(role, func(t *testing.T) { testRaftLogFull(t, role == "leader") })
	}
}

func testRaftLogFull(t *testing.T, isLeader bool) {
	withMountNamespace(t, func(t *testing.T) {
		c := newCluster(t)
		for range 3 {
			s, err := c.Prepare()
			c.mustSucceed(err)
			// init and join create the data directory, so mount the small file system on its
			// parent.
			mountSmallFS(t, s.Disk(), 64<<20)
		}
		c.mustSucceed(c.Cluster.Start(t.Context(), 3))
		c.mustRun(nil, "share", "create", "docs", "--size", "1GiB")
		victim := c.leaderServer()
		if !isLeader {
			for _, s := range c.Servers() {
				if s.Name != victim.Name {
					victim = s
					break
				}
			}
		}
		ballast := filepath.Join(victim.Disk(), "ballast")
		fillFileSystem(t, ballast, 0)
		c.waitUntil(15*time.Second, "a write while one disk is full", func(ctx context.Context) (bool, error) {
			err := c.writeCounter(ctx, "docs", 0)
			return err == nil, err
		})
		for n := range 500 {
			c.mustSucceed(c.writeCounter(t.Context(), "docs", n))
		}
		t.Logf("the log of %s ends with: %s", victim.Name, victim.LastLine())
		c.mustSucceed(os.Remove(ballast))
		if !victim.Running() {
			c.mustSucceed(victim.Start())
		}
		c.mustSucceed(c.AwaitUp(t.Context(), victim))
		c.awaitSameState()
		n, err := c.readCounter(t.Context(), victim, "docs")
		c.mustSucceed(err)
		if n != 499 {
			t.Errorf("%s reads change %d, want 499", victim.Name, n)
		}
	})
}
