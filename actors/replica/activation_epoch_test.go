package replica

import (
	"context"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/fsm"
)

// newLaggingDataFleet returns two nodes whose pools leave the live data unchanged when they receive
// a snapshot. They act like btrfs if seals is true, and like dir pools otherwise. Reverts fail
// while *stuck is true.
func newLaggingDataFleet(t *testing.T, seals bool, stuck *bool) *fleet {
	return newLaggingDataFleetOfSize(t, 2, seals, stuck)
}

func newLaggingDataFleetOfSize(t *testing.T, nodes int, seals bool, stuck *bool) *fleet {
	return newFleetWithPools(t, nodes, cairn.FailoverAuto, drivers.CapabilitiesOf(&memoryPool{}), func(m *fleetNode) drivers.Pool {
		m.disk.keepsLiveData = true
		pool := &memoryPool{memoryDisk: m.disk, cannotSeal: !seals, do: func(ctx context.Context, name string, change func() error) error {
			if *stuck && name == "revert" {
				return errMemory
			}
			return m.applyChangeUnlessCrashed(ctx, name, change)
		}}
		if seals {
			return pool
		}
		return unsealablePool{pool}
	})
}

// TestNewestDataIsServedAfterDiskRestore restores the active replica's disk from an image taken
// before it became active, while no other replica is reachable. The replica must serve the newest
// data in the image and preserve the rest.
func TestNewestDataIsServedAfterDiskRestore(t *testing.T) {
	var stuck bool
	standby := func(f *fleet) map[cairn.ReplicaID]memoryObject { return f.nodes["node-2"].disk.takeImage() }
	for _, test := range []struct {
		name string
		// image takes the disk image to restore. It is called before r2's final promotion.
		image func(f *fleet) map[cairn.ReplicaID]memoryObject
		alone bool // The other replica is removed, rather than just down.
		// served is the data that clients should see, and kept is the data expected in diverged
		// snapshots.
		served string
		kept   []string
	}{
		{"image of a standby", standby, false, "second", []string{"first"}},
		{"image of a standby, other replica removed", standby, true, "second", []string{"first"}},
		{"image of a promoted replica before its takeover", func(f *fleet) map[cairn.ReplicaID]memoryObject {
			stuck = true
			f.partitionAndMarkDown("node-1")
			f.failOver("r2", "kept-1")
			// Delete a snapshot, so that the replica's object is modified before the takeover.
			f.mustApply(f, &fsm.DeleteSnapshot{ID: "p1"})
			f.reconcileAllUntilStable()
			image := standby(f)
			stuck = false
			f.bringNodeBackUp("node-1")
			f.advanceOneSyncInterval()
			return image
		}, false, "second", []string{"first"}},
		{"image of an active replica with unsynced writes", func(f *fleet) map[cairn.ReplicaID]memoryObject {
			f.promoteReplica("r2")
			f.writeData("third")
			image := standby(f)
			f.advanceOneSyncInterval()
			f.promoteReplica("r1")
			return image
		}, false, "third", nil},
	} {
		for _, seals := range []bool{true, false} {
			name, served, kept := test.name+"; directories", test.served, test.kept
			if seals {
				name = test.name + "; btrfs"
			}
			t.Run(name, func(t *testing.T) {
				f := newLaggingDataFleet(t, seals, &stuck)
				f.writeData("first")
				f.advanceOneSyncInterval()
				f.promoteReplica("r2")
				f.promoteReplica("r1")
				f.mustApply(t, &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "p1", Share: fleetShare, Name: "p1"}})
				f.writeData("second")
				f.advanceOneSyncInterval()
				image := test.image(f)
				if f.View().Share(fleetShare).Active != "r2" {
					f.promoteReplica("r2")
				}
				f.writeData("newest")
				f.advanceOneSyncInterval()
				if test.alone {
					f.mustApply(t, &fsm.RemoveReplica{Replica: "r1"})
					f.advanceOneSyncInterval()
				}
				f.partitionAndMarkDown("node-1")
				f.nodes["node-2"].disk.restoreImage(image)
				f.restartNode(f.nodes["node-2"])
				f.advanceOneSyncInterval()
				if f.writableNode() != f.nodes["node-2"] || f.replicaData("r2") != served {
					t.Errorf("data = %q, exported = %t; want %q and exported", f.replicaData("r2"), f.writableNode() != nil, served)
				}
				if all := slices.Sorted(maps.Keys(f.divergedData())); !slices.Equal(all, kept) {
					t.Errorf("diverged snapshots hold %q, want %q", all, kept)
				}
			})
		}
	}
}

// TestFailoverDropsPartialUploads checks that no diverged snapshot is created when a new active
// replica differs from its sync point only by a dropped partial upload.
func TestFailoverDropsPartialUploads(t *testing.T) {
	for _, seals := range []bool{true, false} {
		f := newLaggingDataFleet(t, seals, new(bool))
		f.writeData("first" + partialUpload)
		f.advanceOneSyncInterval()
		f.partitionAndMarkDown("node-1")
		f.failOver("r2", "kept-1")
		f.advanceOneSyncInterval()
		if f.writableNode() != f.nodes["node-2"] || f.replicaData("r2") != "first" || len(f.divergedData()) > 0 {
			t.Errorf("seals %t: data = %q, exported = %t, diverged data = %v", seals, f.replicaData("r2"), f.writableNode() != nil, f.divergedData())
		}
	}
}

// TestDirPoolServesNewestDataAfterDiskRestore repeats
// TestNewestDataIsServedAfterDiskRestore with real dir pools, whose live data always lags after a
// receive.
func TestDirPoolServesNewestDataAfterDiskRestore(t *testing.T) {
	f := &fileFleet{newFleetWithPools(t, 2, cairn.FailoverManual, drivers.CapabilitiesOf(&dir.Pool{}), dirPoolOpener(t)), rand.New(rand.NewPCG(1, 1))}
	f.advanceOneSyncInterval()
	f.writeRandomFile("file", 1000)
	f.advanceOneSyncInterval()
	synced := f.hashFileTree(f.statReplica("r1").Root)
	r2 := f.nodes["node-2"]
	disk := strings.TrimSuffix(f.statReplica("r2").Root, "/r2/data")
	copyDisk := func(from, to string) {
		if out, err := exec.CommandContext(t.Context(), "cp", "-a", from, to).CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	copyDisk(disk, disk+".image")
	f.promoteReplica("r2")
	f.writeRandomFile("file", 1000)
	f.advanceOneSyncInterval()
	f.partitionAndMarkDown("node-1")
	closePool(r2)
	mustSucceed(t, os.RemoveAll(disk))
	copyDisk(disk+".image", disk)
	f.restartNode(r2)
	f.advanceOneSyncInterval()
	if f.writableNode() != r2 || f.hashFileTree(f.statReplica("r2").Root) != synced {
		t.Errorf("exported = %t; want r2 to export the image's newest sync point", f.writableNode() != nil)
	}
	if f.View().Replica("r2").Have.Epoch != f.statReplica("r2").Epoch {
		t.Errorf("the object has epoch %d: %+v", f.statReplica("r2").Epoch, f.View().Replica("r2"))
	}
}

// TestReplicaPromotedByOldVersionKeepsWrites covers a replica promoted by the first release, which
// left the old epoch on the object until the first sync point. Writes in that period must not be
// mistaken for a standby's outdated data.
func TestReplicaPromotedByOldVersionKeepsWrites(t *testing.T) {
	f := newLaggingDataFleet(t, false, new(bool))
	for i, id := range []cairn.NodeID{"node-1", "node-2"} {
		f.mustApply(t, &fsm.RegisterNode{Node: cairn.Node{ID: id, Name: []string{"n1", "n2"}[i], Address: "a", CommandVersion: 2}})
	}
	f.writeData("synced")
	f.advanceOneSyncInterval()
	f.promoteReplica("r2")
	disk := f.nodes["node-2"].disk
	object := disk.objects["r2"]
	for _, point := range filterSyncPoints(slices.Collect(maps.Keys(object.snapshots))) {
		if parsed, _ := ParseSyncPoint(point); parsed.Epoch == object.Epoch {
			delete(object.snapshots, point)
		}
	}
	object.Epoch--
	disk.objects["r2"] = object
	f.writeData("written")
	f.restartNode(f.nodes["node-2"])
	f.advanceOneSyncInterval()
	if f.writableNode() == nil || f.replicaData("r2") != "written" || len(f.divergedData()) > 0 {
		t.Errorf("data = %q, exported = %t, diverged data = %v", f.replicaData("r2"), f.writableNode() != nil, f.divergedData())
	}
}
