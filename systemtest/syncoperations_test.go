package systemtest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/local"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// TestSyncVolumeOperationsUnderWriter runs each operation on a synchronous volume while it is
// written. After each, the replicas and their snapshots must be equal.
func TestSyncVolumeOperationsUnderWriter(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	resticErr := c.AddRepository(t.Context())
	if !errors.Is(resticErr, cairn.ErrNotSupported) {
		c.mustSucceed(resticErr)
	}
	c.mustSucceed(c.Start(t.Context(), 4))
	v := c.createSyncVolume("db", "mirrored", 3)
	v.runStep("snapshot", func(v *syncVolume) { v.createSnapshot("first") })
	v.runStep("group snapshot", (*syncVolume).testGroupSnapshot)
	v.runStep("extend", func(v *syncVolume) { v.extend(16 << 20) })
	v.runStep("snapshot and extend without a mirror", func(v *syncVolume) {
		mirror := v.serverOf(mirrorIndex)
		v.mustSucceed(mirror.Kill())
		v.awaitWrites()
		v.createSnapshot("small")
		v.extend(20 << 20)
		v.createSnapshot("large")
		v.mustSucceed(mirror.Start())
	})
	v.runStep("clone", func(v *syncVolume) {
		want := v.observeCopy(func() { v.mustRun(nil, "volume", "create", "clone", "--from", v.name) })
		v.expectCopy("clone", 3, want)
	})
	v.runStep("move the primary", func(v *syncVolume) { v.move(primaryIndex) })
	v.runStep("move a mirror", func(v *syncVolume) { v.move(mirrorIndex) })
	v.runStep("backup", func(v *syncVolume) {
		if resticErr != nil {
			v.t.Skip("needs restic: apt-get install restic")
		}
		v.mustRun(nil, "backup", "create", "volume/db", "--to", local.Repository) // the parent of the next one
		v.awaitWrites()
		want := v.observeCopy(func() { v.mustRun(nil, "backup", "create", "volume/db", "--to", local.Repository) })
		v.mustRun(nil, "backup", "restore", local.Repository, "volume/db", "--as", "restored", "--type", "volume")
		v.expectCopy("restored", 1, want)
	})
	v.runStep("remove a mirror's data", func(v *syncVolume) { v.removeData(mirrorIndex) })
	v.runStep("remove the primary's data", func(v *syncVolume) { v.removeData(primaryIndex) })
	v.expectNoOrphans()

	c.mustSucceed(v.writer.Close())
	c.mustRun(nil, "volume", "detach", "db", "--host", "web1")
	c.mustRun(nil, "volume", "revert", "db", "large", "--yes")
	v.expectEqualReplicas(v.snapshots[v.findSnapshot("large")])

	c.mustRun(nil, "volume", "delete", "db", "--snapshots", "--now", "--yes")
	v.expectNoOrphans()
	v.mustFinish(c.AwaitEmptyPools)
}

// observeCopy returns what a copy of the volume must contain, if create takes it.
func (v *syncVolume) observeCopy(create func()) expectedImage {
	v.t.Helper()
	before := v.history()
	create()
	return expectedImage{before, v.history(), v.writer.Size()}
}

// expectCopy checks and deletes a volume that was created from this one.
func (v *syncVolume) expectCopy(name string, replicas int, want expectedImage) {
	v.t.Helper()
	var volume cairnv1.Share
	v.mustRun(&volume, "volume", "show", name)
	(&syncVolume{cluster: v.cluster, name: name, id: volume.GetId(), replicas: replicas}).expectEqualReplicas(want)
	v.mustRun(nil, "volume", "delete", name, "--now", "--yes")
}

func (v *syncVolume) createSnapshot(name string) {
	v.t.Helper()
	want := v.observeCopy(func() { v.mustRun(nil, "snapshot", "create", v.id, name) })
	v.snapshots[v.findSnapshot(name)] = want
	v.awaitWrites()
}

func (v *syncVolume) findSnapshot(name string) (id string) {
	v.t.Helper()
	var snapshot cairnv1.Snapshot
	v.mustRun(&snapshot, "snapshot", "show", v.id, name)
	return snapshot.GetId()
}

func (v *syncVolume) testGroupSnapshot() {
	log := v.createSyncVolume("log", "mirrored", 3)
	v.mustRun(nil, "group", "create", "shop", "--member", "volume/db", "--member", "volume/log")
	var wantLog expectedImage
	want := v.observeCopy(func() {
		// A busy machine may exceed the limit for which writes can be quiesced.
		wantLog = log.observeCopy(func() { v.runUntilAccepted("group", "snapshot", "create", "shop", "--name", "both") })
	})
	id := v.findSnapshot("both")
	v.snapshots[id], log.snapshots[log.findSnapshot("both")] = want, wantLog
	v.expectHealthy()
	log.expectHealthy()
	delete(v.snapshots, id)
	v.mustSucceed(log.writer.Close())
	v.mustRun(nil, "group", "snapshot", "delete", "shop", "both")
	v.mustRun(nil, "group", "remove", "shop", "volume/db")
	v.mustRun(nil, "volume", "detach", "log", "--host", "web1")
	v.mustRun(nil, "group", "delete", "shop", "--with-members", "--yes")
}

func (v *syncVolume) extend(size int64) {
	v.t.Helper()
	v.mustRun(nil, "volume", "extend", v.name, cairn.FormatSize(size))
	v.mustFinish(func(ctx context.Context) error { return v.writer.AwaitSize(ctx, size) })
	v.awaitWrites()
}

// move moves a replica to the node that has none.
func (v *syncVolume) move(index int) {
	v.t.Helper()
	from := v.serverOf(index).Name
	v.mustRun(nil, "volume", "move", v.name, "--from", from)
	if slices.ContainsFunc(v.awaitInSync().GetReplicas(), func(r *cairnv1.Replica) bool { return r.GetNode() == from }) {
		v.t.Errorf("%s still has a replica", from)
	}
	v.expectNoOrphans()
}

// removeData removes a replica from its pool during a restart, and waits until it is rebuilt. Its
// metadata remains, and wrongly claims that nothing is missing.
func (v *syncVolume) removeData(index int) {
	v.t.Helper()
	replica := v.awaitInSync().GetReplicas()[index]
	s := v.Server(replica.GetNode())
	v.mustSucceed(errors.Join(s.Kill(), os.RemoveAll(v.replicaDir(replica)), s.Start()))
	v.awaitWrites()
	v.awaitVolume("a new copy of the replica", func(volume *cairnv1.Share) error {
		for _, r := range volume.GetReplicas() {
			if _, err := os.Stat(v.replicaDir(r)); err != nil {
				return fmt.Errorf("replica %v: %w", r, err)
			}
		}
		return nil
	})
}

// expectNoOrphans checks that no pool reports a replica's metadata as an unknown object.
func (c *cluster) expectNoOrphans() {
	c.t.Helper()
	for _, s := range c.Servers() {
		if o := c.runCLI("pool", "objects", s.Name+"/data"); o.code != 0 || o.stdout != "" {
			c.t.Errorf("%s: exit %d: %s%s, want nothing", o.command, o.code, o.stdout, o.stderr)
		}
	}
}
