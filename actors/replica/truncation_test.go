package replica

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/fsm"
)

// The ZFS driver reports the length of the file as the volume's size, so only the actor can notice.
func TestTruncatedVolumeIsNotExtendedWithZeros(t *testing.T) {
	f := newVolumeFleet(t)
	f.write("precious")
	mustSucceed(t, os.Truncate(f.stat("v1").Root, 2))
	for range 3 {
		f.reconcileNode(f.nodes[node1])
	}
	if fault := f.View().Share(convertedVolume).Fault; !strings.Contains(fault.Message, "truncated") || f.stat("v1").Size != 2 {
		t.Errorf("the volume has %d bytes and the fault %+v", f.stat("v1").Size, fault)
	}
}

func TestTruncatedZFSReplicaIsRepairedByMirror(t *testing.T) {
	for name, id := range map[string]cairn.ReplicaID{"primary": "v1", "mirror": "v2"} {
		t.Run(name, func(t *testing.T) {
			f := newVolumeFleet(t)
			f.mustApply(t, &fsm.RetypeShare{Share: convertedVolume, Type: "sync"})
			f.awaitStandby("v2")
			f.write("precious")
			mustSucceed(t, os.Truncate(f.stat(id).Root, 2))
			f.await("the repair", func() bool { return f.hasData("v1", "precious") && f.hasData("v2", "precious") })
			f.awaitStandby(id)
		})
	}
}

func TestTruncatedSnapshotIsNotCopied(t *testing.T) {
	cloneOn := func(node cairn.NodeID) func(*cloneFleet) cairn.ShareID {
		return func(f *cloneFleet) cairn.ShareID {
			f.clone("dr", "v1", node)
			return "c"
		}
	}
	for name, start := range map[string]func(*cloneFleet) cairn.ShareID{
		"clone":                 cloneOn(node1),
		"clone in another pool": cloneOn(node2),
		"revert": func(f *cloneFleet) cairn.ShareID {
			f.mustApply(f, &fsm.RevertShare{ID: convertedVolume, Snapshot: "s", Task: "revert"})
			return convertedVolume
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &cloneFleet{volumeFleet: newVolumeFleetWithPools(t, drivers.CapabilitiesOf(&dir.Pool{}), func(m *fleetNode) drivers.Pool {
					pool, err := dir.Open(t.Context(), dir.Config{Path: scratchDir(t), PoolID: cairn.MakePoolID(m.id, "data"), DirectWrites: true})
					mustSucceed(t, err)
					t.Cleanup(func() { mustSucceed(t, pool.Close()) })
					return pool
				})}
				f.mustApply(t, &fsm.RemoveReplica{Replica: "v2"})
				f.await("the removal", func() bool { return f.View().Replica("v2") == nil })
				f.mustApply(t, &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "s", Share: convertedVolume, Name: "s", Scheduled: true}})
				f.await("the snapshot", func() bool { return f.View().Snapshot("s").Status == cairn.StatusAvailable })
				for _, snap := range f.stat("v1").Snapshots {
					if snap.ID == "s" {
						mustSucceed(t, os.Truncate(snap.Root, mib/2))
					}
				}
				share := start(f)
				f.await("the fault", func() bool {
					return strings.Contains(fmt.Sprint(f.View().Share(share).Fault, f.View().Task(share)), "truncated from 1048576 to 524288 bytes")
				})
				if fault := f.View().Share(share).Fault; share != convertedVolume && !fault.Code.IsPermanent() {
					t.Errorf("the clone waits with the fault %+v", fault)
				}
			})
		})
	}
}
