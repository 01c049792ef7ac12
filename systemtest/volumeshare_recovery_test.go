package systemtest

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/testkit/nfsclient"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestMirroredShareRollback checks that a client cannot repeat a write on data that is older than
// what it has seen.
func TestMirroredShareRollback(t *testing.T) {
	t.Parallel()
	withVolumeShares(t, 3, func(c *volumeShareCluster) {
		s := c.create("team", "share", "create", "team", "--size", "300MiB", "--type", cairn.MirroredShareType, "--proto", "nfs", "--replicas", "2")
		s.state.awaitReplicasInSync(2)
		c.mustSucceed(c.mount(s.location, "first").WriteFile(c.ctx, "database", []byte("good")))
		c.mustRun(nil, "snapshot", "create", "team", "good")
		expectRollback := func(command ...string) {
			file, err := c.mount(s.location, "before the "+command[1]).Open(c.ctx, "database")
			c.mustSucceed(err)
			c.mustSucceed(file.Lock(c.ctx))
			c.mustSucceed(file.WriteUnstable(c.ctx, []byte("late"), 0))
			c.mustRun(nil, command...)
			if err := file.Commit(c.ctx); !errors.Is(err, nfsclient.ErrStale) {
				c.t.Errorf("commit after the %s: %v, want a stale handle", command[1], err)
			}
		}
		expectRollback("share", "revert", "team", "good", "--yes")
		c.expectContent(c.mount(s.location, "after the revert"), "database", "good")

		c.mustRun(nil, "replica", "add", "team", "--async")
		s.state.awaitReplicasInSync(3)
		share, err := s.state.getShare(c.ctx)
		c.mustSucceed(err)
		standby := share.GetReplicas()[slices.IndexFunc(share.GetReplicas(), (*cairnv1.Replica).GetAsync)]
		expectRollback("share", "promote", "team", "--force", "--to", standby.GetId(), "--yes")
		c.mustSucceed(c.mount(s.location, "after the promotion").WriteFile(c.ctx, "new", []byte("data")))
	})
}

// TestOrphanOfMirroredShare restarts all nodes with a state that predates a share. Its orphan must
// become a share with three replicas again, and never a volume.
func TestOrphanOfMirroredShare(t *testing.T) {
	t.Parallel()
	withVolumeShares(t, 3, func(c *volumeShareCluster) {
		restartAll := func(script string) {
			for _, s := range c.Servers() {
				c.mustSucceed(s.Kill())
			}
			for _, s := range c.Servers() {
				_, err := runProgram(c.ctx, "sh", "-ec", script, s.DataDir())
				c.mustSucceed(errors.Join(err, s.Start()))
			}
			for _, s := range c.Servers() {
				c.mustSucceed(c.AwaitUp(c.ctx, s))
			}
		}
		restartAll(`cp -a "$0" "$0.old"`)
		client := c.mount(c.createMirrored("team", "nfs").location, "before")
		c.mustSucceed(client.WriteFile(c.ctx, "file", []byte("one")))
		c.mustRun(nil, "snapshot", "create", "team", "first")
		c.mustSucceed(errors.Join(client.WriteFile(c.ctx, "file", []byte("two")), client.Close()))
		restartAll(`rm -r "$0"; mv "$0.old" "$0"`)

		var listed string
		c.waitUntil(time.Minute, "three orphans", func(context.Context) (bool, error) {
			listed = c.runCLI("pool", "list", "--unmanaged").stdout
			return strings.Count(listed, "share (orphan)") == 3, nil
		})
		arguments := strings.Fields(regexp.MustCompile(`manage team .*`).FindString(listed))
		if got := c.runCLI(append([]string{"volume"}, arguments...)...); !strings.Contains(got.stderr, "adopt it as a share") {
			c.t.Fatalf("%s: %s", got.command, got.stderr)
		}
		s := c.create("team", append([]string{"share"}, arguments...)...)
		c.expectContent(c.mount(s.location, "after"), "file", "two")
		found := strings.TrimPrefix(strings.TrimSpace(c.runCLI("snapshot", "list", "team", "-o", "name").stdout), "snapshot/team/")
		if got := c.runCLI("snapshot", "download", "team", found, "file", "-"); got.stdout != "one" {
			c.t.Errorf("the snapshot has %q: %s", got.stdout, got.stderr)
		}
		c.mustRun(nil, "share", "set", "team", "--type", cairn.MirroredShareType)
		s.state.awaitReplicasInSync(3)
	})
}
