package replica

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// versionExporter reports the calls for snapshots. Like Samba, it gives those no location.
type versionExporter struct {
	primaryExporter
	onVersion func(cairn.ReplicaID)
}

func (e versionExporter) Export(ctx context.Context, spec drivers.ExportSpec) ([]cairn.ExportLocation, error) {
	locations, err := e.primaryExporter.Export(ctx, spec)
	if spec.ID.Snapshot == "" {
		return locations, err
	}
	e.onVersion(spec.ID.Replica)
	return nil, err
}

func (e versionExporter) Unexport(ctx context.Context, id drivers.ExportID) error {
	if id.Snapshot != "" {
		e.onVersion(id.Replica)
	}
	return e.primaryExporter.Unexport(ctx, id)
}

// createSMBShare creates the share "docs" on a volume, with the replicas d1 and d2.
func (f volumeFleet) createSMBShare(onVersion func(cairn.ReplicaID)) {
	f.mustApply(f, &fsm.CreateType{Type: cairn.ShareType{
		Name: "files", Format: cairn.FormatFiles, Replication: cairn.ReplicationSync, Snapshots: true, MountSnapshots: true, Specs: map[string]string{cairn.SpecMinCopies: "1"},
	}})
	create := &fsm.CreateShare{Share: cairn.Share{ID: "docs", Project: "web", Name: "docs", Format: cairn.FormatFiles, Protocol: cairn.ProtocolSMB, Type: "files", Size: cairn.MinVolumeShareSize}}
	for i, id := range []cairn.NodeID{node1, node2} {
		m, pool := f.nodes[id], *f.View().Pool(cairn.MakePoolID(id, "data"))
		pool.Capabilities = slices.Sorted(slices.Values(append([]cairn.Capability{cairn.CapVolumeSMB}, pool.Capabilities...)))
		f.mustApply(f, &fsm.RegisterPools{Node: id, Pools: []cairn.Pool{pool}})
		m.actor.SetExporter(cairn.ProtocolSMB, versionExporter{primaryExporter{m.exporter}, onVersion})
		create.Replicas = append(create.Replicas, fsm.Placement{ID: cairn.ReplicaID(fmt.Sprint("d", i+1)), Pool: pool.ID})
	}
	f.mustApply(f, create)
	f.awaitStandby("d2")
}

func (f volumeFleet) countVersions(node cairn.NodeID) (n int) {
	for _, spec := range f.nodes[node].exporter.specs {
		if spec.Version != 0 {
			n++
		}
	}
	return n
}

func TestChangeOfRolesWaitsForNoPreviousVersion(t *testing.T) {
	const versions = 3
	for name, test := range map[string]struct {
		isFailover, returns bool
		active, standby     cairn.NodeID
	}{
		"promotion":                   {active: node2, standby: node1},
		"failover":                    {isFailover: true, active: node2, standby: node1},
		"promotion during the mounts": {returns: true, active: node1, standby: node2},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f, mustReturn := newVolumeFleet(t), test.returns
				f.createSMBShare(func(own cairn.ReplicaID) {
					v := f.View()
					if v.RunningPromotion("docs") != nil || !v.Replica(own).Settled() {
						t.Error("a previous version was mounted or unmounted before the roles had changed")
					}
					if mustReturn && f.countVersions(node2) == 1 {
						mustReturn = false
						f.mustApply(t, &fsm.PromoteShare{Share: "docs", Replica: "d1", Task: "back"})
					}
				})
				for i := range versions {
					name := fmt.Sprint("s", i)
					f.mustApply(t, &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: cairn.SnapshotID(name), Share: "docs", Name: name}})
					f.await("a previous version", func() bool { return f.countVersions(node1) > i })
				}
				if test.isFailover {
					f.stopNode(f.nodes[node1])
					f.mustApply(t, &fsm.SetNodeState{Node: node1, State: cairn.NodeDown})
					f.mustApply(t, &fsm.FailoverShares{Failovers: []fsm.Failover{{Share: "docs", Replica: "d2", Epoch: f.View().Replica("d2").Epoch, Forced: true}}})
				} else {
					f.mustApply(t, &fsm.PromoteShare{Share: "docs", Replica: "d2", Task: "promote"})
				}
				f.await("the versions to follow", func() bool {
					return !mustReturn && f.countVersions(test.active) == versions && f.countVersions(test.standby) == 0
				})
			})
		})
	}
}
