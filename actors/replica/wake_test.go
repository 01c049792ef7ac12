package replica

import (
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

func TestSnapshotWakesReplicaWithPreviousVersions(t *testing.T) {
	for protocol, want := range map[cairn.Protocol]int{cairn.ProtocolSMB: 1, cairn.ProtocolNFS: 0} {
		t.Run(string(protocol), func(t *testing.T) {
			s := newTestState(t, slices.Sorted(slices.Values(append(drivers.CapabilitiesOf(&memoryPool{}), cairn.CapLiveSnapshot))))
			pool := *s.View().Pool(poolOne)
			pool.Protocols = []cairn.Protocol{protocol}
			s.mustApply(t, &fsm.RegisterPools{Node: node1, Pools: []cairn.Pool{pool}})
			s.mustApply(t, newCreateShareCommand("docs", func(c *fsm.CreateShare) { c.Share.Protocol = protocol }))
			r := s.View().Replica("r-docs")
			s.mustApply(t, &fsm.ReportReplica{Node: node1, Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch, Have: cairn.ReplicaHave{
				Presence: cairn.Present, Size: r.Want.Size, InSync: true, Locations: []cairn.ExportLocation{{URL: string(protocol) + "://127.0.0.1/docs"}},
			}})
			s.mustApply(t, newSnapshotCommand("docs", "new"))
			changes := []fsm.Change{{Table: fsm.TableSnapshots, Key: "new"}, {Table: fsm.TableSnapshots, Key: "deleted"}}
			if got := slices.Collect(KeysToWake(s.View(), node1, changes)); len(got) != want {
				t.Errorf("woken actors = %v, want %d", got, want)
			}
		})
	}
}
