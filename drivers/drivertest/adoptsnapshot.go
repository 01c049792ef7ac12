package drivertest

import (
	"context"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

func createUnmanagedSnapshotAction(id cairn.ReplicaID, name string) Action {
	return Action{
		Name: fmt.Sprintf("plant snapshot %s@%s", id, name), Needs: cairn.CapAdoptSnapshot,
		Do: func(_ context.Context, _ drivers.Pool, s Storage, _ Data) error {
			return s.(SnapshotPlanter).PlantSnapshot(id, name)
		},
	}
}

func adoptSnapshotAction(id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID, name string) Action {
	return Action{
		Name: fmt.Sprintf("adopt snapshot %s@%s as %s", id, name, snap), Needs: cairn.CapAdoptSnapshot,
		Do: func(ctx context.Context, p drivers.Pool, _ Storage, _ Data) error {
			object, err := p.Stat(ctx, id)
			if err != nil || hasSnapshot(object, snap, true) {
				return err
			}
			return p.(drivers.SnapshotAdopter).AdoptSnapshot(ctx, id, epoch, snap, name)
		},
	}
}

func releaseSnapshotAction(id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID, name string) Action {
	return Action{
		Name: fmt.Sprintf("release snapshot %s@%s", id, snap), Needs: cairn.CapAdoptSnapshot,
		Do: func(ctx context.Context, p drivers.Pool, _ Storage, _ Data) error {
			object, err := p.Stat(ctx, id)
			if err != nil || !hasSnapshot(object, snap, false) {
				return err
			}
			return p.(drivers.SnapshotAdopter).ReleaseSnapshot(ctx, id, epoch, snap, name)
		},
	}
}

func (c *poolCase) testAdoptAndReleaseSnapshot() {
	a := c.p.(drivers.SnapshotAdopter)
	c.expectErrorIs("AdoptSnapshot of an absent object", a.AdoptSnapshot(c.ctx, "r1", 1, "s1", "theirs"), cairn.ErrNotFound)
	c.runActions(createReplicaAction("r1", 1, gib), writeTestDataAction("r1", "one"), createUnmanagedSnapshotAction("r1", "theirs"), writeTestDataAction("r1", "two"), snapshotAction("r1", 1, "s2"))
	if s, ok := c.p.(drivers.Surveyor); ok {
		found, more, err := s.Survey(c.ctx, "", 10)
		if c.must(err); len(found) != 1 || found[0].Name != "theirs" || found[0].Replica != "r1" || more {
			c.Errorf("Survey() = %+v, more: %t; want the snapshot of r1", found, more)
		}
	}
	before := c.observePool()
	c.expectErrorIs("AdoptSnapshot of an unknown name", a.AdoptSnapshot(c.ctx, "r1", 1, "s1", "nothing"), cairn.ErrNotFound)
	c.expectErrorIs("AdoptSnapshot of a managed snapshot", a.AdoptSnapshot(c.ctx, "r1", 1, "s1", "s2"), cairn.ErrExists)
	c.expectErrorIs("AdoptSnapshot with a lower epoch", a.AdoptSnapshot(c.ctx, "r1", 0, "s1", "theirs"), cairn.ErrStale)
	for _, bad := range []string{"", "..", "a/b", "a@b", "-r"} {
		c.expectErrorIs("AdoptSnapshot of "+bad, a.AdoptSnapshot(c.ctx, "r1", 1, "s1", bad), cairn.ErrInvalid)
		c.expectErrorIs("ReleaseSnapshot as "+bad, a.ReleaseSnapshot(c.ctx, "r1", 1, "s2", bad), cairn.ErrInvalid)
	}
	c.expectPoolUnchanged(before)
	want := before.Prints["foreign/r1@theirs"]
	for range 2 {
		c.must(a.AdoptSnapshot(c.ctx, "r1", 1, "s1", "theirs"))
		seen := c.observePool()
		if _, foreign := seen.Prints["foreign/r1@theirs"]; foreign || want == "" || seen.Prints["r1@s1"] != want || len(seen.Debris) > 0 {
			c.Errorf("after AdoptSnapshot:\n%s\nwant %s in r1@s1", seen, shortHash(want))
		}
	}
	c.restartPool(runStepWithoutFaults)
	a = c.p.(drivers.SnapshotAdopter)
	c.runActions(createUnmanagedSnapshotAction("r1", "taken"))
	c.expectErrorIs("ReleaseSnapshot under a name that is taken", a.ReleaseSnapshot(c.ctx, "r1", 1, "s2", "taken"), cairn.ErrExists)
	for range 2 {
		c.must(a.ReleaseSnapshot(c.ctx, "r1", 1, "s1", "other"))
		c.must(a.ReleaseSnapshot(c.ctx, "r1", 1, "s2", "other"))
		seen := c.observePool()
		if seen.Prints["foreign/r1@theirs"] != want || seen.Prints["foreign/r1@other"] != before.Prints["r1@s2"] || len(c.mustStat("r1").Snapshots) != 0 || len(seen.Debris) > 0 {
			c.Errorf("after ReleaseSnapshot:\n%s\nwant %s in r1@theirs", seen, shortHash(want))
		}
	}
	// A driver either rejects the deletion, or completes it without the unmanaged snapshots.
	if err := c.p.Delete(c.ctx, "r1", 1); err != nil {
		c.expectErrorIs("Delete with unmanaged snapshots", err, cairn.ErrInUse)
	} else if seen := c.observePool(); seen.Prints["foreign/r1@theirs"] != want || seen.Prints["r1"] != "" || len(seen.Debris) > 0 {
		c.Errorf("after Delete:\n%s\nwant only the unmanaged snapshots, with %s in r1@theirs", seen, shortHash(want))
	}
}
