package drivertest

import (
	"errors"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

func (c *poolCase) testResize() {
	resizer := c.p.(drivers.Resizer)
	c.expectErrorIs("Resize of an absent object", resizer.Resize(c.ctx, "r1", 1, gib), cairn.ErrNotFound)
	c.mustCreate("r1", 1, gib)
	c.runActions(writeTestDataAction("r1", "one"))
	info, err := c.p.Info(c.ctx)
	c.must(err)
	sizes := []int64{2 * gib, 2 * gib, gib / 2}
	if info.GrowsOnly {
		sizes = sizes[:2]
		c.expectErrorIs("Resize to a smaller size", resizer.Resize(c.ctx, "r1", 1, gib/2), cairn.ErrDataLoss)
	}
	for _, size := range sizes {
		c.must(resizer.Resize(c.ctx, "r1", 1, size))
		if got := c.mustStat("r1").Size; got != size {
			c.Errorf("size after Resize to %d: %d", size, got)
		}
	}
	before := c.observePool()
	err = resizer.Resize(c.ctx, "r1", 1, 16)
	c.expectErrorIs("Resize below the used size", err, cairn.ErrDataLoss)
	if reporter, ok := c.p.(drivers.UsageReporter); ok && err != nil && !info.GrowsOnly {
		used, usageErr := reporter.Usage(c.ctx, "r1")
		c.must(usageErr)
		if !strings.Contains(err.Error(), cairn.FormatSize(used)) {
			c.Errorf("Resize below the used size = %v, want an error that contains the used size, %s", err, cairn.FormatSize(used))
		}
	}
	c.expectErrorIs("Resize to 0", resizer.Resize(c.ctx, "r1", 1, 0), cairn.ErrInvalid)
	c.expectPoolUnchanged(before)
}

func (c *poolCase) testSnapshotIsPointInTime() {
	c.mustCreate("r1", 1, gib)
	c.runActions(writeTestDataAction("r1", "one"))
	sum := c.observePool().Prints["r1"]
	c.runActions(snapshotAction("r1", 1, "s1"))
	for _, seed := range []string{"two", "three"} {
		c.runActions(writeTestDataAction("r1", seed), snapshotAction("r1", 1, cairn.SnapshotID("s-"+seed)))
		if got := c.observePool().Prints["r1@s1"]; got != sum {
			c.Errorf("the snapshot changed with its replica:\n%s\nwant\n%s", got, sum)
		}
	}
	c.runActions(deleteSnapshotAction("r1", 1, "s-two"))
	object := c.mustStat("r1")
	if len(object.Snapshots) != 2 || object.Snapshots[0].ID != "s-three" || object.Snapshots[1].ID != "s1" {
		c.Errorf("snapshots: %+v; want s-three and s1 in order", object.Snapshots)
	}
}

func (c *poolCase) testSnapshotIsIdempotent() {
	s := c.p.(drivers.Snapshotter)
	_, err := s.CreateSnapshot(c.ctx, "r1", 1, "s1")
	c.expectErrorIs("CreateSnapshot of an absent object", err, cairn.ErrNotFound)
	c.must(s.DeleteSnapshot(c.ctx, "r1", 1, "s1"))
	c.mustCreate("r1", 1, gib)
	c.must(s.DeleteSnapshot(c.ctx, "r1", 1, "s1"))
	c.runActions(writeTestDataAction("r1", "one"))
	first, err := s.CreateSnapshot(c.ctx, "r1", 1, "s1")
	c.must(err)
	c.runActions(writeTestDataAction("r1", "two"))
	before := c.observePool()
	again, err := s.CreateSnapshot(c.ctx, "r1", 1, "s1")
	c.must(err)
	if again != first || !first.Ready || first.Root == "" {
		c.Errorf("CreateSnapshot returned %+v, then %+v", first, again)
	}
	c.expectPoolUnchanged(before)
	for _, bad := range []cairn.SnapshotID{"", "..", "a/b", "../../escape"} {
		_, err := s.CreateSnapshot(c.ctx, "r1", 1, bad)
		c.expectErrorIs("CreateSnapshot of "+string(bad), err, cairn.ErrInvalid)
		c.expectErrorIs("DeleteSnapshot of "+string(bad), s.DeleteSnapshot(c.ctx, "r1", 1, bad), cairn.ErrInvalid)
	}
	c.must(s.DeleteSnapshot(c.ctx, "r1", 1, "s1"))
	c.must(s.DeleteSnapshot(c.ctx, "r1", 1, "s1"))
	if left := c.mustStat("r1").Snapshots; len(left) != 0 {
		c.Errorf("snapshots after DeleteSnapshot: %+v", left)
	}
}

func (c *poolCase) testRevert() {
	reverter := c.p.(drivers.Reverter)
	c.expectErrorIs("Revert of an absent object", reverter.Revert(c.ctx, "r1", 1, "s1"), cairn.ErrNotFound)
	c.mustCreate("r1", 1, gib)
	c.expectErrorIs("Revert to an absent snapshot", reverter.Revert(c.ctx, "r1", 1, "s1"), cairn.ErrNotFound)
	c.runActions(writeTestDataAction("r1", "one"), snapshotAction("r1", 1, "s1"))
	want := c.observePool().Prints["r1@s1"]
	for _, seed := range []string{"two", "three"} { // Reverting to the same snapshot a second time must also work.
		c.runActions(writeTestDataAction("r1", seed), revertAction("r1", 1, "s1"))
		seen := c.observePool()
		if seen.Prints["r1"] != want || seen.Prints["r1@s1"] != want || len(seen.Debris) > 0 {
			c.Errorf("after a revert from %s:\n%s\nwant %s in both", seed, seen, shortHash(want))
		}
		if got := c.mustStat("r1").Reverted; got != "s1" {
			c.Errorf("Reverted is %q; want s1", got)
		}
	}
}

// testRevertKeepsNewerSnapshots reverts to older and newer snapshots in turn. All snapshots must
// stay unchanged and be deletable in any order.
func (c *poolCase) testRevertKeepsNewerSnapshots() {
	c.runActions(createReplicaAction("r1", 1, gib), writeTestDataAction("r1", "one"), snapshotAction("r1", 1, "s1"), writeTestDataAction("r1", "two"), snapshotAction("r1", 1, "s2"))
	c.runActions(writeTestDataAction("r1", "three"), snapshotAction("r1", 1, "s3"), writeTestDataAction("r1", "four"))
	before := c.observePool()
	check := func(at cairn.SnapshotID) {
		c.Helper()
		seen := c.observePool()
		for _, snap := range []string{"r1@s1", "r1@s2", "r1@s3"} {
			if seen.Prints[snap] != before.Prints[snap] {
				c.Errorf("after a revert to %s, %s has changed or is missing:\n%s", at, snap, seen)
			}
		}
		if seen.Prints["r1"] != before.Prints["r1@"+string(at)] || len(seen.Debris) > 0 {
			c.Errorf("after a revert to %s:\n%s", at, seen)
		}
	}
	for _, at := range []cairn.SnapshotID{"s1", "s3", "s2", "s1", "s1"} {
		c.runActions(revertAction("r1", 1, at))
		check(at)
	}
	c.restartPool(runStepWithoutFaults)
	check("s1")
	c.runActions(writeTestDataAction("r1", "five"), snapshotAction("r1", 1, "s4"))
	five := c.observePool().Prints["r1@s4"]
	for _, snap := range []cairn.SnapshotID{"s1", "s4", "s2", "s3"} {
		c.expectErrorIs("Delete with snapshots retained by a revert", c.p.Delete(c.ctx, "r1", 1), cairn.ErrInUse)
		c.runActions(deleteSnapshotAction("r1", 1, snap))
		if seen := c.observePool(); seen.Prints["r1"] != five || seen.Prints["r1@"+string(snap)] != "" || len(seen.Debris) > 0 {
			c.Errorf("after a deletion of %s:\n%s", snap, seen)
		}
	}
	c.runActions(deleteReplicaAction("r1", 1))
	if seen := c.observePool(); len(seen.Objects) != 0 || len(seen.Debris) > 0 {
		c.Errorf("after all:\n%s", seen)
	}
}

func (c *poolCase) testClone() {
	cloner := c.p.(drivers.Cloner)
	_, err := cloner.Clone(c.ctx, c.createSpec("r2", 1, gib), "r1", "s1")
	c.expectErrorIs("Clone of an absent object", err, cairn.ErrNotFound)
	c.mustCreate("r1", 1, gib)
	_, err = cloner.Clone(c.ctx, c.createSpec("r2", 1, gib), "r1", "s1")
	c.expectErrorIs("Clone of a snapshot that is absent", err, cairn.ErrNotFound)
	c.expectReplicaAbsent("r2")
	c.runActions(writeTestDataAction("r1", "one"), snapshotAction("r1", 1, "s1"), writeTestDataAction("r1", "two"))
	want := c.observePool().Prints["r1@s1"]
	c.runActions(cloneAction("r2", 1, "r1", "s1"))
	before := c.observePool()
	if before.Prints["r2"] != want || c.mustStat("r2").Source != "s1" {
		c.Errorf("the clone:\n%s\nwant %s in it", before, shortHash(want))
	}
	_, err = cloner.Clone(c.ctx, c.createSpec("r2", 1, gib), "r1", "s1")
	c.must(err)
	_, err = cloner.Clone(c.ctx, c.createSpec("r2", 1, 2*gib), "r1", "s1")
	c.expectErrorIs("Clone with another size", err, cairn.ErrExists)
	_, err = c.p.Create(c.ctx, c.createSpec("r2", 1, gib))
	c.expectErrorIs("Create of a clone's ID", err, cairn.ErrExists)
	c.expectPoolUnchanged(before)
	c.runActions(writeTestDataAction("r2", "three"))
	if got := c.observePool(); got.Prints["r1@s1"] != want || got.Prints["r1"] != before.Prints["r1"] {
		c.Errorf("writing to the clone changed its source:\n%s", got)
	}
}

func (c *poolCase) testAdoptKeepsData() {
	adopter := c.p.(drivers.Adopter)
	c.runActions(createUnmanagedAction("theirs", "one"))
	want := c.observePool().Prints["foreign/theirs"]
	object, err := adopter.Adopt(c.ctx, c.createSpec("r1", 3, gib), "theirs")
	c.must(err)
	if !object.Ready || object.Epoch != 3 || object.Size != gib {
		c.Errorf("Adopt returned %+v", object)
	}
	before := c.observePool()
	if before.Prints["r1"] != want || len(before.Prints) != 1 {
		c.Errorf("after Adopt:\n%s\nwant only r1, with %s", before, shortHash(want))
	}
	for range 2 {
		_, err := adopter.Adopt(c.ctx, c.createSpec("r1", 3, gib), "theirs")
		c.must(err)
		c.expectPoolUnchanged(before)
		c.restartPool(runStepWithoutFaults)
		adopter = c.p.(drivers.Adopter)
	}
}

func (c *poolCase) testAdoptRejectsInvalidObjects() {
	adopter := c.p.(drivers.Adopter)
	c.runActions(createUnmanagedAction("theirs", "one"), createReplicaAction("r1", 1, gib), writeTestDataAction("r1", "two"))
	before := c.observePool()
	_, err := adopter.Adopt(c.ctx, c.createSpec("r2", 1, gib), "nothing")
	c.expectErrorIs("Adopt of an absent object", err, cairn.ErrNotFound)
	_, err = adopter.Adopt(c.ctx, c.createSpec("r2", 1, gib), "r1")
	c.expectErrorIs("Adopt of another replica", err, cairn.ErrExists)
	_, err = adopter.Adopt(c.ctx, c.createSpec("r2", 1, 16), "theirs")
	c.expectErrorIs("Adopt of an object that is too large", err, cairn.ErrDataLoss)
	_, err = adopter.Adopt(c.ctx, c.createSpec("r1", 1, gib), "theirs")
	c.expectErrorIs("Adopt with the ID of an existing replica", err, cairn.ErrExists)
	for _, bad := range []string{"", ".", "..", "theirs/sub", "../escape", "/etc"} {
		_, err = adopter.Adopt(c.ctx, c.createSpec("r2", 1, gib), bad)
		c.expectErrorIs("Adopt of "+bad, err, cairn.ErrInvalid)
	}
	c.expectPoolUnchanged(before)
}

func (c *poolCase) testReleaseKeepsData() {
	adopter := c.p.(drivers.Adopter)
	c.expectErrorIs("Release of a replica that never existed", adopter.Release(c.ctx, "r1", 1, "nothing"), cairn.ErrNotFound)
	c.mustCreate("r1", 1, gib)
	c.runActions(writeTestDataAction("r1", "one"), createUnmanagedAction("taken", "theirs"))
	want := c.observePool().Prints["r1"]
	before := c.observePool()
	c.expectErrorIs("Release under a name that is taken", adopter.Release(c.ctx, "r1", 1, "taken"), cairn.ErrExists)
	c.expectErrorIs("Release with a lower epoch", adopter.Release(c.ctx, "r1", 0, "ours"), cairn.ErrStale)
	for _, bad := range []string{"", "..", "a/b"} {
		c.expectErrorIs("Release as "+bad, adopter.Release(c.ctx, "r1", 1, bad), cairn.ErrInvalid)
	}
	if s, ok := c.p.(drivers.Snapshotter); ok {
		c.runActions(snapshotAction("r1", 1, "s1"))
		c.expectErrorIs("Release with a snapshot", adopter.Release(c.ctx, "r1", 1, "ours"), cairn.ErrInUse)
		c.must(s.DeleteSnapshot(c.ctx, "r1", 1, "s1"))
	}
	c.expectPoolUnchanged(before)
	for range 2 {
		c.must(adopter.Release(c.ctx, "r1", 1, "ours"))
		c.expectReplicaAbsent("r1")
		if seen := c.observePool(); seen.Prints["foreign/ours"] != want || len(seen.Objects) != 0 || len(seen.Debris) > 0 {
			c.Errorf("after Release:\n%s\nwant %s under ours", seen, shortHash(want))
		}
	}
	c.runActions(adoptReplicaAction("r2", 1, "ours"))
	if seen := c.observePool(); seen.Prints["r2"] != want {
		c.Errorf("after adopting the released data:\n%s\nwant %s in r2", seen, shortHash(want))
	}
}

// testSurveyListsAdoptableObjects checks that each unmanaged object in the result of Survey can be
// adopted and is no longer listed afterwards. A volume is adopted with the size that Survey
// reported.
func (c *poolCase) testSurveyListsAdoptableObjects() {
	c.runActions(createReplicaAction("r1", 1, gib), writeTestDataAction("r1", "one"), createUnmanagedAction("a", "one"), createUnmanagedAction("b", "two"))
	if s, ok := c.p.(drivers.Snapshotter); ok {
		_, err := s.CreateSnapshot(c.ctx, "r1", 1, "s1")
		c.must(err)
	}
	before := c.observePool()
	for _, want := range []string{"a", "b"} {
		found, more, err := c.p.(drivers.Surveyor).Survey(c.ctx, "", 1)
		c.must(err)
		if len(found) != 1 || found[0].Name != want || found[0].Format != replicaFormat(c.h.Data) || found[0].Size <= 0 || found[0].Unfit != "" || want == "a" && !more {
			c.Fatalf("first page of Survey = %+v, more: %t; want %s", found, more, want)
		}
		next, more, err := c.p.(drivers.Surveyor).Survey(c.ctx, found[0].Key(), 10)
		if c.must(err); len(next) != map[string]int{"a": 1, "b": 0}[want] || more {
			c.Errorf("page after %s: %+v, more: %t", want, next, more)
		}
		c.expectPoolUnchanged(before)
		spec := c.createSpec(cairn.ReplicaID("r-"+want), 1, gib)
		if spec.Format == cairn.FormatBlock {
			spec.Size = found[0].Size
		}
		_, err = c.p.(drivers.Adopter).Adopt(c.ctx, spec, found[0].Name)
		c.must(err)
		before = c.observePool()
	}
}

func (c *poolCase) testUsageExcludesSnapshots() {
	reporter := c.p.(drivers.UsageReporter)
	_, err := reporter.Usage(c.ctx, "r1")
	c.expectErrorIs("Usage of an absent object", err, cairn.ErrNotFound)
	c.mustCreate("r1", 1, gib)
	empty, err := reporter.Usage(c.ctx, "r1")
	c.must(err)
	c.runActions(writeTestDataAction("r1", "one"))
	used, err := reporter.Usage(c.ctx, "r1")
	c.must(err)
	info, err := c.p.Info(c.ctx)
	c.must(err)
	if info.Thick && (empty != gib || used != gib) || !info.Thick && used <= empty {
		c.Errorf("usage went from %d to %d after a write; thick: %t", empty, used, info.Thick)
	}
	if s, ok := c.p.(drivers.Snapshotter); ok {
		_, err := s.CreateSnapshot(c.ctx, "r1", 1, "s1")
		c.must(err)
		if with, err := reporter.Usage(c.ctx, "r1"); err != nil || with != used {
			c.Errorf("usage with a snapshot: %d, %v; want %d as before", with, err, used)
		}
	}
}

func (c *poolCase) mustCreate(id cairn.ReplicaID, epoch uint64, size int64) drivers.Object {
	c.Helper()
	object, err := c.p.Create(c.ctx, c.createSpec(id, epoch, size))
	c.must(err)
	return object
}

func (c *poolCase) mustStat(id cairn.ReplicaID) drivers.Object {
	c.Helper()
	object, err := c.p.Stat(c.ctx, id)
	c.must(err)
	return object
}

func (c *poolCase) expectReplicaAbsent(id cairn.ReplicaID) {
	c.Helper()
	object, err := c.p.Stat(c.ctx, id)
	if !errors.Is(err, cairn.ErrNotFound) {
		c.Errorf("Stat of %s, which is absent: %+v, %v; want cairn.ErrNotFound", id, object, err)
	}
}

func (c *poolCase) runActions(actions ...Action) {
	c.Helper()
	for _, action := range actions {
		if err := action.Do(c.ctx, c.p, c.s, c.h.Data); err != nil {
			c.Fatalf("%s: %v", action.Name, err)
		}
	}
}

func (c *poolCase) observePool() Observation {
	c.Helper()
	seen, err := Observe(c.ctx, c.p, c.s, c.h.Data)
	c.must(err)
	return seen
}

func (c *poolCase) expectPoolUnchanged(before Observation) {
	c.Helper()
	if err := compareObservations(c.observePool(), before); err != nil {
		c.Errorf("pool state changed unexpectedly: %v", err)
	}
}

func (c *poolCase) expectErrorIs(what string, err, want error) {
	c.Helper()
	if !errors.Is(err, want) {
		c.Errorf("%s: %v; want %q", what, err, want)
	}
}

func (c *poolCase) must(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}
