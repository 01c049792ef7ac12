package zfs_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/zfs"
)

func TestDeletionsFinish(t *testing.T) {
	m, _ := newSimMachine(t)
	runRemnantTests(t, m)
}

func runRemnantTests(t *testing.T, m machine) {
	for name, run := range map[string]func(*fixture){
		"source of a clone": testDeleteSourceOfClone, "foreign snapshots": testForeignSnapshotsOutliveReplica,
		"replication": testReplicationWithForeignSnapshots, "own key": testRemnantsWithOwnKey,
	} {
		t.Run(name, func(t *testing.T) { run(newFixture(t, m, nil)) })
	}
}

func (f *fixture) mustClone(id, source cairn.ReplicaID, snap cairn.SnapshotID) drivers.Object {
	f.Helper()
	object, err := f.p.Clone(f.Context(), drivers.CreateSpec{ID: id, Epoch: 1, Size: gib / 8}, source, snap)
	must(f.T, err)
	return object
}

func (f *fixture) deleteWithSnapshots(id cairn.ReplicaID, snaps ...cairn.SnapshotID) error {
	for _, snap := range snaps {
		if err := f.p.DeleteSnapshot(f.Context(), id, 1, snap); err != nil {
			return err
		}
	}
	return f.p.Delete(f.Context(), id, 1)
}

// expectSnapshots checks how many datasets below the pool's have a snapshot with the name.
func (f *fixture) expectSnapshots(name string, want int) {
	f.Helper()
	all := f.runZFS("list", "-Hp", "-r", "-t", "snapshot", "-o", "name", f.s.dataset)
	if got := strings.Count(all, "@"+name) - strings.Count(all, f.s.dataset+"@"+name); got != want {
		f.Errorf("got %d snapshots %s, want %d:\n%s", got, name, want, all)
	}
}

func (f *fixture) expectRemnantWarning(want bool) {
	f.Helper()
	info, err := f.p.Info(f.Context())
	if err != nil || strings.Contains(fmt.Sprint(info.Notes), "-deleted-") != want {
		f.Errorf("Info: %q, %v; want a warning: %t", info.Notes, err, want)
	}
}

func testDeleteSourceOfClone(f *fixture) {
	f.createReplicaWithSnapshots("r1", map[string]string{"zfs:thick": "true"})
	open, err := os.Open(f.mustClone("r2", "r1", "s1").Root) // An open file prevents a remount.
	must(f.T, err)
	defer open.Close()
	must(f.T, f.p.DeleteSnapshot(f.Context(), "r1", 1, "s1"))
	f.expectContent(f.mustSnapshot("r1", "s1").Root, "three")
	must(f.T, f.deleteWithSnapshots("r1", "s1", "s2"))
	_, err = f.p.Stat(f.Context(), "r1")
	f.expectError("Stat", err, cairn.ErrNotFound)
	must(f.T, open.Close())
	remnant := f.listSiblingDatasets("r1")[0]
	f.expectContent(f.s.mountpoint(remnant), "one")
	if got := f.getProperty("refreservation", remnant); got != "0" {
		f.Errorf("%s reserves %s bytes", remnant, got)
	}
	f.expectRemnantWarning(false)

	f.mustSnapshot("r2", "s3")
	f.mustClone("r3", "r2", "s3")
	must(f.T, f.deleteWithSnapshots("r2", "s3"))
	f.expectContent(f.mustStat("r3").Root, "one")
	must(f.T, f.deleteWithSnapshots("r3"))
	f.expectNoSiblingDatasets("r1")
	f.expectNoSiblingDatasets("r2")
}

func testForeignSnapshotsOutliveReplica(f *fixture) {
	f.createReplicaWithSnapshots("r1", nil)
	f.runZFS("snapshot", "-r", f.s.dataset+"@daily")
	must(f.T, f.p.Revert(f.Context(), "r1", 1, "s1"))
	f.expectContent(f.mustStat("r1").Root, "one")
	f.runZFS("snapshot", "-r", f.s.dataset+"@hourly")
	must(f.T, f.deleteWithSnapshots("r1", "s1", "s2"))
	f.expectEmptyPool(f.p)
	f.expectSnapshots("daily", 1)
	f.expectSnapshots("hourly", 2)
	f.expectRemnantWarning(true)
	if found, _, err := f.p.Survey(f.Context(), "", 10); err != nil || len(found) != 2 || found[0].Unfit == "" {
		f.Errorf("Survey: %+v, %v; want both remnants", found, err)
	}
	f.runZFS("destroy", "-r", f.s.dataset+"@daily,hourly")
	f.expectRemnantWarning(false)
	f.expectEmptyPool(f.p)
	f.expectNoSiblingDatasets("r1")

	// A remnant that an operator has renamed stays, and does not occupy the replica's ID.
	f.mustCreate("r1", nil)
	f.writeFile("r1", "four")
	f.runZFS("snapshot", f.s.dataset+"/r1@daily")
	must(f.T, f.deleteWithSnapshots("r1"))
	f.runZFS("rename", f.s.dataset+"/"+f.listSiblingDatasets("r1")[0], f.s.dataset+"/kept")
	f.runZFS("destroy", f.s.dataset+"/kept@daily")
	f.expectRemnantWarning(false)
	f.expectEmptyPool(f.p)
	f.mustCreate("r1", nil)
	f.expectContent(f.s.mountpoint("kept"), "four")
}

func testReplicationWithForeignSnapshots(f *fixture) {
	data := incompressibleData(2 << 20)
	f.mustCreate("r1", nil)
	resumeAfterSnapshotOf := func(dataset string, snap, base cairn.SnapshotID, text string) error {
		f.writeFile("r1", text)
		f.mustSnapshot("r1", snap)
		stream := f.sendToBytes("r1", drivers.SendSpec{Snapshot: snap, Base: base})
		if f.receiveBytes("r2", snap, base, stream[:len(stream)/2]) == nil {
			f.Error("Receive of half a stream succeeded")
		}
		f.runZFS("snapshot", f.s.dataset+"/"+dataset+"@hourly")
		token, _, err := f.p.Partial(f.Context(), "r2")
		must(f.T, err)
		return f.receiveBytes("r2", snap, base, f.sendToBytes("r1", drivers.SendSpec{Snapshot: snap, Base: base, Resume: token}))
	}
	must(f.T, resumeAfterSnapshotOf("r2-in", "s1", "", data[:1<<20]))
	if err := resumeAfterSnapshotOf("r2", "s2", "s1", data[1<<20:]); err == nil || !strings.Contains(err.Error(), "hourly") {
		f.Errorf("Receive after a foreign snapshot: %v; want its name", err)
	}
	f.replicateSnapshot("r1", "r2", "s2", "s1")
	f.expectContent(f.mustStat("r2").Root, data[1<<20:])
	f.expectSnapshots("hourly", 2)
}

func testRemnantsWithOwnKey(f *fixture) {
	key := filepath.Join(f.TempDir(), "key")
	must(f.T, os.WriteFile(key, bytes.Repeat([]byte("k"), 32), 0o600))
	spec := drivers.CreateSpec{ID: "r2", Epoch: 1, Size: gib / 8, Specs: map[string]string{"zfs:encryption": "on", "zfs:key_file": key}}
	f.createReplicaWithSnapshots("r1", spec.Specs)
	replicate := func(snap, base cairn.SnapshotID) error {
		stream := f.sendToBytes("r1", drivers.SendSpec{Snapshot: snap, Base: base})
		return f.p.Receive(f.Context(), drivers.ReceiveSpec{CreateSpec: spec, Snapshot: snap, Base: base}, bytes.NewReader(stream))
	}
	must(f.T, replicate("s1", ""))
	f.runZFS("snapshot", f.s.dataset+"/r2@hourly")
	// The actor responds to this error with a revert to the base.
	f.expectError("raw stream after a foreign snapshot", replicate("s2", "s1"), cairn.ErrPrecondition)
	must(f.T, f.p.Revert(f.Context(), "r2", 1, "s1"))
	must(f.T, replicate("s2", "s1"))
	f.expectContent(f.mustStat("r2").Root, "two")
	f.expectSnapshots("hourly", 1)

	// The remnant remains the encryption root of its clone.
	f.mustClone("r3", "r1", "s1")
	must(f.T, f.deleteWithSnapshots("r1", "s1", "s2"))
	remnant := f.s.dataset + "/" + f.listSiblingDatasets("r1")[0]
	f.runZFS("unmount", remnant)
	f.runZFS("unmount", f.s.dataset+"/r3")
	f.runZFS("unload-key", remnant)
	f.expectContent(f.mustStat("r3").Root, "one")
}

// TestRemnantsSurviveCrashes interrupts a receive, a revert and deletions before each command.
// Another program takes a recursive snapshot before Cairn restarts.
func TestRemnantsSurviveCrashes(t *testing.T) {
	m, _ := newSimMachine(t)
	for point, hasCrashed := 0, true; hasCrashed && !t.Failed(); point++ {
		t.Run(fmt.Sprint(point), func(t *testing.T) {
			f := newFixture(t, m, nil)
			f.createReplicaWithSnapshots("r1", nil)
			f.mustClone("r2", "r1", "s2")
			stream := f.sendToBytes("r1", drivers.SendSpec{Snapshot: "s1"})
			f.runZFS("snapshot", f.s.dataset+"/r1@daily")
			steps := 0
			f.openPool(func(cfg *zfs.Config) {
				*cfg = f.s.poolConfig(func(_ string, do func() error) error {
					if steps++; steps > point {
						return errors.New("power failure")
					}
					return do()
				})
			})
			err := errors.Join(f.receiveBytes("r3", "s1", "", stream), f.p.Revert(t.Context(), "r1", 1, "s1"), f.deleteWithSnapshots("r1", "s1", "s2"))
			if hasCrashed = steps > point; !hasCrashed {
				must(t, err)
			}
			f.runZFS("snapshot", "-r", f.s.dataset+"@hourly")
			datasets := strings.Count(f.runZFS("list", "-Hp", "-r", "-o", "name", f.s.dataset), "\n")

			f.openPool(nil)
			must(t, f.deleteWithSnapshots("r1", "s1", "s2"))
			must(t, f.p.Abandon(t.Context(), "r3", 1))
			must(t, f.deleteWithSnapshots("r3", "s1"))
			f.expectContent(f.mustStat("r2").Root, "two")
			must(t, f.deleteWithSnapshots("r2"))
			f.expectSnapshots("daily", 1)
			f.expectSnapshots("hourly", datasets)
			f.runZFS("destroy", "-r", f.s.dataset+"@daily,hourly")
			f.openPool(nil)
			if left := f.runZFS("list", "-Hp", "-r", "-o", "name", f.s.dataset); left != f.s.dataset {
				t.Errorf("datasets are left:\n%s", left)
			}
		})
	}
}
