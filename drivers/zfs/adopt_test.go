package zfs_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

func TestAdoptAndRelease(t *testing.T) {
	m, _ := newSimMachine(t)
	testAdoptAndRelease(newFixture(t, m, nil))
}

// testAdoptAndRelease adopts a user's dataset and its snapshots, uses it as a share, and releases
// it. The dataset and the snapshots must regain their names, keep their GUIDs, and have no new
// properties.
func testAdoptAndRelease(f *fixture) {
	ctx := f.Context()
	unmanaged := f.s.dataset + "/theirs"
	f.runZFS("create", "-o", "compression=lz4", "-o", "org.example:backup=nightly", unmanaged)
	root := f.getProperty("mountpoint", "theirs")
	write := func(text string) { must(f.T, os.WriteFile(filepath.Join(root, "file"), []byte(text), 0o644)) }
	write("monday")
	f.runZFS("snapshot", "-o", "org.example:keep=7", unmanaged+"@daily-1")
	write("tuesday")
	f.runZFS("snapshot", unmanaged+"@daily-2")
	write("today")
	// localProperties omits quotas and reservations, because they remain set after Release.
	localProperties := func(name string) string {
		return f.runZFS("get", "-Hp", "-s", "local", "-o", "property,value",
			"compression,org.example:backup,org.example:keep,cairn:id,cairn:epoch,cairn:state,cairn:size,cairn:adopted,cairn:released,cairn:reverted,cairn:snapshot,cairn:was",
			f.s.dataset+"/"+name)
	}
	guids := func(name string) string {
		return f.runZFS("list", "-Hp", "-d", "1", "-t", "filesystem,snapshot", "-o", "guid", f.s.dataset+"/"+name)
	}
	before, wantGUIDs, snapshotBefore := localProperties("theirs"), guids("theirs"), localProperties("theirs@daily-1")

	_, err := f.p.Adopt(ctx, drivers.CreateSpec{ID: "r1", Epoch: 1, Size: gib / 8}, "theirs")
	must(f.T, err)
	f.expectContent(f.mustStat("r1").Root, "today")
	if n := len(f.mustStat("r1").Snapshots); n != 0 {
		f.Errorf("%d snapshots are listed before their adoption", n)
	}
	must(f.T, f.p.AdoptSnapshot(ctx, "r1", 1, "s1", "daily-1"))
	must(f.T, f.p.AdoptSnapshot(ctx, "r1", 1, "s2", "daily-2"))
	f.openPool(nil) // Simulate a restart.
	object := f.mustStat("r1")
	if len(object.Snapshots) != 2 || object.Snapshots[0].ID != "s1" || object.Snapshots[1].ID != "s2" {
		f.Fatalf("managed: %+v", object)
	}
	f.expectContent(object.Root, "today")
	f.expectContent(object.Snapshots[0].Root, "monday")
	f.expectContent(object.Snapshots[1].Root, "tuesday")
	if now := guids("r1"); now != wantGUIDs {
		f.Errorf("GUIDs changed during adoption:\n%s\nwant\n%s", now, wantGUIDs)
	}
	// Adopted snapshots behave like any others: send one, and revert to the other.
	f.replicateSnapshot("r1", "r2", "s1", "")
	f.expectContent(f.mustStat("r2").Root, "monday")
	must(f.T, f.p.Revert(ctx, "r1", 1, "s2"))
	f.expectContent(f.mustStat("r1").Root, "tuesday")

	f.expectError("Release with managed snapshots", f.p.Release(ctx, "r1", 1, "theirs"), cairn.ErrInUse)
	must(f.T, f.p.ReleaseSnapshot(ctx, "r1", 1, "s2", "other-name"))
	must(f.T, f.p.ReleaseSnapshot(ctx, "r1", 1, "s1", "s1"))
	must(f.T, f.p.Release(ctx, "r1", 1, "theirs"))
	if _, err := f.p.Stat(ctx, "r1"); err == nil {
		f.Error("a released replica still exists")
	}
	if got := guids("theirs"); got != wantGUIDs {
		f.Errorf("GUIDs changed during release:\n%s\nwant\n%s", got, wantGUIDs)
	}
	if got := localProperties("theirs@daily-1"); got != snapshotBefore {
		f.Errorf("properties of the released snapshot =\n%s\nwant\n%s", got, snapshotBefore)
	}
	if got := localProperties("theirs"); got != before {
		f.Errorf("properties of the released dataset =\n%s\nwant\n%s", got, before)
	}
	f.runZFS("list", "-Hp", "-o", "name", unmanaged+"@daily-2")
	f.expectContent(f.getProperty("mountpoint", "theirs"), "tuesday")
}
