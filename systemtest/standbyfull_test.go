package systemtest

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestStandbyCatchesUpAfterFullDisk fills the disk of a standby. The active replica keeps accepting
// writes and snapshots, the other standby stays in sync, and the full standby's fault gives the
// reason. Once space is free, that standby catches up automatically.
func TestStandbyCatchesUpAfterFullDisk(t *testing.T) {
	t.Parallel()
	withMountNamespace(t, func(t *testing.T) {
		c := newCluster(t)
		var small *local.Server
		for range 3 {
			s, err := c.Prepare()
			c.mustSucceed(err)
			small = s
		}
		mountSmallFS(t, small.PoolDir(), 256<<20)
		c.mustSucceed(c.Cluster.Start(t.Context(), 3))
		s := c.createShareWithFailoverPolicy("auto", "300ms", "docs", "64MiB", 3)
		if s.activeServer() == small {
			s.mustRun(nil, "share", "promote", "docs")
		}
		active := s.activeServer()
		s.writeFile("first", "one")
		s.awaitNoReplicationLag()
		ballast := filepath.Join(small.PoolDir(), "ballast")
		fillFileSystem(t, ballast, 1<<20)

		files, err := s.dialActiveReplica(t.Context())
		c.mustSucceed(err)
		defer files.Close()
		slowest := time.Duration(0)
		content := bytes.Repeat([]byte("large "), 1<<20)
		for n := range 5 {
			began := time.Now()
			c.mustSucceed(files.Put(t.Context(), fmt.Sprint("large-", n), bytes.NewReader(content), int64(len(content))))
			slowest = max(slowest, time.Since(began))
		}
		s.awaitReplicaState(small, "out_of_sync", "space")
		s.mustRun(nil, "snapshot", "create", "docs", "while-full")
		s.awaitReplicaState(s.findServerOtherThan(active, small), "in_sync", "")
		if s.activeServer() != active {
			t.Errorf("the share has moved to %s", s.activeServer().Name)
		}
		t.Logf("the slowest of 5 writes of %d MiB took %s", len(content)>>20, slowest.Round(time.Millisecond))
		objects, err := active.Objects()
		c.mustSucceed(err)
		// Sync points for the full standby must not accumulate on the active replica.
		for _, object := range objects {
			if inside, err := active.Inside(object, "snapshots"); err != nil || len(inside) > 6 {
				t.Errorf("the active replica keeps %d snapshots (%v)", len(inside), err)
			}
		}

		c.mustSucceed(os.Remove(ballast))
		s.awaitReplicasInSync(3)
		s.awaitNoReplicationLag()
		s.mustRun(nil, "share", "promote", "docs", "--to", small.Name)
		s.expectFile("large-4", string(content))
	})
}

// findServerOtherThan returns a server that is neither a nor b.
func (s *replicatedShare) findServerOtherThan(a, b *local.Server) *local.Server {
	for _, other := range s.Servers() {
		if other != a && other != b {
			return other
		}
	}
	return nil
}

// awaitReplicaState waits until the replica on a server has the given state and its fault message
// contains word.
func (s *replicatedShare) awaitReplicaState(at *local.Server, state, word string) {
	s.t.Helper()
	s.waitUntil(time.Minute, fmt.Sprintf("%s to be %s", at.Name, state), func(ctx context.Context) (bool, error) {
		share, err := s.getShare(ctx)
		var found *cairnv1.Replica
		for _, r := range share.GetReplicas() {
			if r.GetNode() == at.Name {
				found = r
			}
		}
		if found.GetState() == state && strings.Contains(found.GetFault().GetMessage(), word) || err != nil {
			return err == nil, err
		}
		return false, fmt.Errorf("replica is %s: %s", found.GetState(), found.GetFault().GetMessage())
	})
}
