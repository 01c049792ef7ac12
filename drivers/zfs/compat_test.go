package zfs_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/sim"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/drivers/zfs"
)

// remountFailingRunner simulates OpenZFS 2.3.7, 2.4.2 and later while a client has a file open for
// writing. "zfs set readonly=on" sets the property and then fails to change the mount, whatever
// else the command sets. It follows the 2.3.7 sources: zfs_prop_set_list_flags in
// lib/libzfs/libzfs_dataset.c, zfs_mount_setattr in lib/libzfs/os/linux/libzfs_mount_os.c, and
// set_callback in cmd/zfs/zfs_main.c.
type remountFailingRunner struct{ zfs.Runner }

func (r remountFailingRunner) Run(ctx context.Context, c tool.Cmd) (tool.Result, error) {
	result, err := r.Runner.Run(ctx, c)
	if err == nil && c.Name == "zfs" && c.Args[0] == "set" && slices.Contains(c.Args, "readonly=on") {
		text := fmt.Sprintf("cannot set mount attributes for '%s': mount failed\nproperty may be set but unable to remount filesystem\n", c.Args[len(c.Args)-1])
		return tool.Result{}, tool.NewExitError(c, 1, nil, []byte(text))
	}
	return result, err
}

func TestSealSucceedsDespiteFailedRemount(t *testing.T) {
	m, _ := newSimMachine(t)
	f := newFixture(t, m, func(cfg *zfs.Config) { cfg.Runner = remountFailingRunner{cfg.Runner} })
	f.mustCreate("r1", nil)
	must(t, f.p.Seal(t.Context(), "r1", 2))
	if object := f.mustStat("r1"); !object.Sealed || object.Epoch != 2 {
		t.Errorf("sealed: %+v", object)
	}
	must(t, f.p.Unseal(t.Context(), "r1", 3))
	f.writeFile("r1", "one")
	f.mustSnapshotAtEpoch("r1", 3, "s1")
	f.replicateSnapshot("r1", "r2", "s1", "")
	f.writeFile("r1", "two")
	f.mustSnapshotAtEpoch("r1", 3, "s2")
	f.replicateSnapshot("r1", "r2", "s2", "s1")
	f.expectContent(f.mustStat("r2").Root, "two")
}

func (f *fixture) mustSnapshotAtEpoch(id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) {
	f.Helper()
	_, err := f.p.CreateSnapshot(f.Context(), id, epoch, snap)
	must(f.T, err)
}

// TestClonesAreFoundDespiteTruncatedColumn checks that the driver finds all clones when the
// "clones" column is truncated in the middle of a name.
func TestClonesAreFoundDespiteTruncatedColumn(t *testing.T) {
	m, _ := newSimMachine(t)
	f := newFixture(t, m, nil)
	f.createReplicaWithSnapshots("r1", nil)
	for i := range 21 {
		f.runZFS("clone", "-o", "canmount=off", f.s.dataset+"/r1@s1", fmt.Sprintf("%s/%02d-%s", f.s.dataset, i, strings.Repeat("x", 197)))
	}
	if list := f.runZFS("list", "-Hp", "-o", "clones", f.s.dataset+"/r1@s1"); len(list) != 4095 {
		t.Fatalf("the list has %d bytes and is not truncated, so the test checks nothing", len(list))
	}
	// The unmanaged clones fill the "clones" column, so the datasets that this revert creates are
	// cut off from it.
	must(t, f.p.Revert(t.Context(), "r1", 1, "s1"))
	f.expectContent(f.mustStat("r1").Root, "one")
	if n := len(f.mustStat("r1").Snapshots); n != 2 {
		t.Errorf("got %d snapshots, want 2, including the one that the revert retained", n)
	}
	must(t, f.p.DeleteSnapshot(t.Context(), "r1", 1, "s1"))
	must(t, f.p.DeleteSnapshot(t.Context(), "r1", 1, "s2"))
	f.expectNoSiblingDatasets("r1")
}

// TestNamesWithColonsAndSpaces checks names that OpenZFS allows but Cairn itself never generates.
func TestNamesWithColonsAndSpaces(t *testing.T) {
	dir := t.TempDir()
	z, err := sim.NewZFS(dir, sim.Pool{Name: "my tank:1", Size: 64 * gib})
	must(t, err)
	s := storage{machine: machine{Runner: z, zpool: "my tank:1"}, dataset: "my tank:1/all shares"}
	f := &fixture{T: t, s: s}
	f.openPool(nil)
	unmanaged := s.dataset + "/old data: 2019"
	f.runZFS("create", unmanaged)
	must(t, os.WriteFile(filepath.Join(f.getProperty("mountpoint", "old data: 2019"), "file"), []byte("one"), 0o644))
	f.runZFS("snapshot", unmanaged+"@before the move: 12:00")
	_, err = f.p.Adopt(t.Context(), drivers.CreateSpec{ID: "r1", Epoch: 1, Size: gib / 8}, "old data: 2019")
	must(t, err)
	f.expectContent(f.mustStat("r1").Root, "one")
	f.mustSnapshot("r1", "s1")
	f.replicateSnapshot("r1", "r2", "s1", "")
	f.expectContent(f.mustStat("r2").Root, "one")
	f.writeFile("r1", "two")
	f.mustSnapshot("r1", "s2")
	must(t, f.p.Revert(t.Context(), "r1", 1, "s1"))
	f.expectContent(f.mustStat("r1").Root, "one")
	for _, snap := range []cairn.SnapshotID{"s2", "s1"} {
		must(t, f.p.DeleteSnapshot(t.Context(), "r1", 1, snap))
	}
	must(t, f.p.Release(t.Context(), "r1", 1, "old data: 2019"))
	f.runZFS("list", "-H", "-o", "name", unmanaged+"@before the move: 12:00")
	must(t, f.p.Close())
	must(t, drivertest.Tree{}.Fill(dir, "nothing"))
}
