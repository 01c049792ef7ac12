package replica

import (
	"bytes"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/fsm"
)

const laterPool cairn.PoolID = "node-3/data"

// failOverToLaterReplica adds the replica "later" on node-3, which ends up alone with "latest".
func (f *fleet) failOverToLaterReplica() {
	f.writeData("old")
	f.mustApply(f, &fsm.AddReplica{Share: fleetShare, Replica: fsm.Placement{ID: "later", Pool: laterPool}})
	f.advanceOneSyncInterval()
	f.partitionAndMarkDown(node1)
	f.failOver("later", "kept")
	f.writeData("synced")
	f.advanceOneSyncInterval()
	f.writeData("latest")
}

func newFleetWithSpareNode(t *testing.T, open func(*fleetNode) drivers.Pool) *fleet {
	caps := drivers.CapabilitiesOf(&memoryPool{})
	f := newFleetWithPools(t, 2, cairn.FailoverAuto, caps, open)
	f.addNode("node-3", caps)
	return f
}

func TestRestoredShareContinuesWithLaterReplica(t *testing.T) {
	for name, isAlone := range map[string]bool{"one known replica": true, "two known replicas": false} {
		for pools, open := range recoveryPools() {
			t.Run(name+" on "+pools, func(t *testing.T) {
				f := newFleetWithSpareNode(t, open)
				if isAlone {
					f.mustApply(t, &fsm.RemoveReplica{Replica: "r2"})
					f.reconcileAllUntilStable()
				}
				saved := f.machine.Snapshot()
				f.failOverToLaterReplica()

				f.restoreClusterState(t, saved, node1)
				if f.rejoinNode(t, "node-2"); f.writableNode() != nil {
					t.Fatal("the share is served before all pools are searched")
				}
				f.rejoinNode(t, "node-3")
				for range 3 {
					f.advanceOneSyncInterval()
				}
				share := f.View().Share(fleetShare)
				if got, problems := f.replicaData(share.Active), f.View().ShareConditions(share); f.writableNode() == nil || got != "latest" || len(problems) > 0 {
					t.Errorf("the active replica has %q, with the conditions %+v", got, problems)
				}
			})
		}
	}
}

func TestShareThatHasContinuedReportsLaterReplica(t *testing.T) {
	for name, resolve := range map[string]func(*fleet, cairn.Share){
		"managed": func(f *fleet, row cairn.Share) {
			pool := *f.View().Pool(laterPool)
			pool.Capabilities = append([]cairn.Capability{cairn.CapAdopt}, pool.Capabilities...)
			f.mustApply(f, &fsm.RegisterPools{Node: pool.Node, Pools: []cairn.Pool{pool}})
			f.mustApply(f, &fsm.CreateShare{Share: row, Replicas: []fsm.Placement{{ID: "later", Pool: laterPool}}, Adopt: "later", Task: "manage", Found: fsm.Found{Epoch: 2}})
		},
		"deleted": func(f *fleet, row cairn.Share) {
			f.mustApply(f, &fsm.DeleteOrphan{Share: row, Replica: fsm.Placement{ID: "later", Pool: laterPool}, Epoch: 2})
		},
		"pool removed": func(f *fleet, _ cairn.Share) { f.mustApply(f, &fsm.RegisterPools{Node: "node-3"}) },
		"disk replaced": func(f *fleet, _ cairn.Share) {
			clear(f.nodes["node-3"].disk.objects)
			_, err := (&Sweeper{Actor: f.nodes["node-3"].actor, Wake: func(actors.Key) {}}).Reconcile(f.Context(), string(laterPool))
			mustSucceed(f, err)
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFleetWithSpareNode(t, recoveryPools()["directories"])
			saved := f.machine.Snapshot()
			f.failOverToLaterReplica()
			isReported := func() bool {
				return slices.ContainsFunc(slices.Collect(f.View().Conditions()), func(c cairn.Condition) bool {
					return c.Reason == cairn.ReasonOrphanedReplica && strings.Contains(c.Message, "orphan later in pool n3/data")
				})
			}

			f.restartWithState(saved, &fsm.RecoverQuorum{Lost: []cairn.NodeID{"node-2", "node-3"}})
			for _, id := range []cairn.NodeID{node1, "node-2", "node-3"} {
				f.rejoinNode(t, id)
			}
			if f.advanceOneSyncInterval(); !isReported() {
				t.Fatal("no condition names the orphan")
			}
			old := f.View().Share(fleetShare)
			resolve(f, cairn.Share{ID: "found", Name: "found", Project: old.Project, Format: old.Format, Protocol: old.Protocol, Type: old.Type, Size: old.Size})
			if isReported() {
				t.Error("the condition remains")
			}
		})
	}
}

func TestShareWaitsIfStandbyHasFollowedUnknownNode(t *testing.T) {
	for pools, open := range recoveryPools() {
		t.Run(pools, func(t *testing.T) {
			caps := drivers.CapabilitiesOf(&memoryPool{})
			f := newFleetWithPools(t, 2, cairn.FailoverAuto, caps, open)
			saved := f.machine.Snapshot()
			f.addNode("node-3", caps)
			f.failOverToLaterReplica()

			f.restoreClusterState(t, saved, node1)
			f.rejoinNode(t, "node-2")
			if fault := f.View().Share(fleetShare).Fault.Message; f.writableNode() != nil || !strings.Contains(fault, "on node n2 by force") {
				t.Fatalf("the share is served, or its fault is %q", fault)
			}
			f.mustApply(t, &fsm.FailoverShares{Failovers: []fsm.Failover{{Share: fleetShare, Replica: "r2", Epoch: f.View().Replica("r2").Epoch, Forced: true}}})
			if f.advanceOneSyncInterval(); f.writableNode() == nil || f.replicaData("r2") != "synced" {
				t.Errorf("the promoted replica is not served, or has %q", f.replicaData("r2"))
			}
		})
	}
}

func TestFoundStandbyStaysAsynchronous(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := staleVolume{volumeFleet: newVolumeFleetWithPools(t, drivers.CapabilitiesOf(&dir.Pool{}), func(m *fleetNode) drivers.Pool {
			pool, err := dir.Open(t.Context(), dir.Config{Path: scratchDir(t), PoolID: cairn.MakePoolID(m.id, "data")})
			mustSucceed(t, err)
			t.Cleanup(func() { mustSucceed(t, pool.Close()) })
			return pool
		})}
		f.retype("sync")
		f.awaitStandby("v2")
		f.write("data")
		f.saved, f.stale = f.machine.Snapshot(), f.View().Replica("v2")
		f.mustApply(t, &fsm.RemoveReplica{Replica: "v2"})
		f.await("the removal", func() bool { return f.View().Replica("v2") == nil })
		f.mustApply(t, &fsm.AddReplica{Share: convertedVolume, Replica: fsm.Placement{ID: "far", Pool: f.stale.Pool}, IsAsync: true})
		f.awaitStandby("far")

		f.restartStaleNode(&fsm.RestoreState{Node: "node-2"})
		f.rejoinNode(t, node1)
		if f.awaitStandby("far"); !f.View().Replica("far").IsAsync {
			t.Error("the standby has become a mirror")
		}
	})
}

func TestStateFromBeforeConversionReportsVolume(t *testing.T) {
	t.Parallel()
	for name, hasOldReplica := range map[string]bool{"the old replica remains": true, "the old replica is deleted": false} {
		t.Run(name, func(t *testing.T) {
			f := newConversionFixture(t)
			var saved bytes.Buffer
			_, err := f.machine.Snapshot().WriteTo(&saved)
			mustSucceed(t, err)
			if hasOldReplica {
				f.reconcileShareUntilStable("a")
				_, _ = f.actor.Reconcile(t.Context(), string(convertedInto)) // The check below covers errors.
			} else {
				f.finish()
			}
			if !f.shareRow("a").IsOnVolume {
				t.Fatal("the share is not converted")
			}

			mustSucceed(t, f.actor.Close(t.Context()))
			f.machine = fsm.New()
			mustSucceed(t, f.machine.Restore(&saved))
			f.mustApply(t, &fsm.RestoreState{Node: node1})
			f.mustApply(t, &fsm.RegisterNode{Node: *f.View().Node(node1)})
			f.startConverter()
			_, err = (&Sweeper{Actor: f.actor, Wake: func(actors.Key) {}}).Reconcile(t.Context(), string(poolOne))
			mustSucceed(t, err)
			f.reconcileBoth(t.Context())

			problems := f.View().ShareConditions(f.shareRow("a"))
			if !slices.ContainsFunc(problems, func(c cairn.Condition) bool { return c.Reason == cairn.ReasonOrphanedReplica }) {
				t.Errorf("no condition names the volume: %+v", problems)
			}
			if f.View().Replica(convertedInto) != nil || !strings.Contains(describeObjects(t, f.pool), string(convertedInto)) {
				t.Errorf("the volume is adopted or deleted; the pool has %s", describeObjects(t, f.pool))
			}
		})
	}
}
