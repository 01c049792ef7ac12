package systemtest

import (
	"errors"
	"slices"
	"testing"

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
