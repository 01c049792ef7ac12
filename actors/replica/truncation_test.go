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
			})
		})
	}
}
