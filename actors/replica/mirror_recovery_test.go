package replica

import (
	"context"
	"errors"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// staleVolume is a synchronous volume whose stale replica has "older". The other one has "newer",
// and twice the size. saved is the state from before they parted.
type staleVolume struct {
	volumeFleet
	saved        *fsm.Snapshot
	stale, fresh *cairn.Replica
}

func withStaleVolume(t *testing.T, test func(*testing.T, staleVolume)) {
	for name, ids := range map[string][2]cairn.ReplicaID{"stale mirror": {"v2", "v1"}, "stale primary": {"v1", "v2"}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := staleVolume{volumeFleet: newVolumeFleet(t)}
				f.mustApply(t, &fsm.RetypeShare{Share: convertedVolume, Type: "sync"})
				f.awaitStandby("v2")
				f.write("older")
				time.Sleep(time.Minute) // Both replicas settle the era.
				f.saved, f.stale, f.fresh = f.machine.Snapshot(), f.View().Replica(ids[0]), f.View().Replica(ids[1])
				f.stopNode(f.nodes[f.stale.Node])
				f.mustApply(t, &fsm.SetNodeState{Node: f.stale.Node, State: cairn.NodeDown})
				if f.stale.Role == cairn.RoleActive {
					f.force(f.fresh.ID)
				}
				f.mustApply(t, &fsm.SetSize{ID: convertedVolume, Kind: cairn.TaskExtend, Size: 2 * mib, Task: "extend"})
				f.await("the extension", func() bool { return f.View().Share(convertedVolume).Size == 2*mib })
				mustSucceed(t, f.nodes[f.fresh.Node].actor.findPrimary(f.fresh.ID).Write(t.Context(), []byte("newer"), 0))
				test(t, f)
			})
		})
	}
}

func (f volumeFleet) stopNode(m *fleetNode) {
	mustSucceed(f, m.actor.Close(context.Background()))
	synctest.Wait()
	clear(m.exporter.specs)
	m.actor, m.isPartitioned = New(m.actor.cfg), true
}

func (f volumeFleet) force(id cairn.ReplicaID) {
	f.Helper()
	f.mustApply(f, &fsm.FailoverShares{Failovers: []fsm.Failover{{Share: convertedVolume, Replica: id, Epoch: f.View().Replica(id).Epoch, Forced: true}}})
	f.await("the takeover", func() bool { return f.nodes[f.View().Replica(id).Node].actor.findPrimary(id) != nil })
}

// restartStaleNode starts only the stale replica's node, with the saved state.
func (f staleVolume) restartStaleNode(first fsm.Command) {
	for _, m := range f.nodes {
		f.stopNode(m)
	}
	f.loadState(f.saved)
	f.mustApply(f, first)
	f.rejoinNode(f, f.stale.Node)
}

func (f staleVolume) recoverQuorum() {
	f.restartStaleNode(&fsm.RecoverQuorum{Lost: []cairn.NodeID{f.fresh.Node}})
}

func TestRecoveredVolumeContinuesWithNewestReplica(t *testing.T) {
	for name, restart := range map[string]func(staleVolume){
		"recover": staleVolume.recoverQuorum,
		"restore": func(f staleVolume) { f.restartStaleNode(&fsm.RestoreState{Node: f.stale.Node}) },
	} {
		t.Run(name, func(t *testing.T) {
			withStaleVolume(t, func(t *testing.T, f staleVolume) {
				for range 3 { // Each repetition finds higher terms on the disks.
					if restart(f); f.nodes[f.stale.Node].actor.findPrimary(f.stale.ID) != nil {
						t.Fatal("the stale replica is served")
					}
					f.rejoinNode(t, f.fresh.Node)
					if f.awaitStandby(f.stale.ID); !f.hasData("v1", "newer") || !f.hasData("v2", "newer") {
						t.Fatal("a replica lacks the newest write")
					}
				}
			})
		})
	}
}

// Only v3 has the last write. The saved state lacks it, and may list its predecessor v2.
func TestRecoveryFindsReplicaThatStateLacks(t *testing.T) {
	for name, test := range map[string]struct {
		command          fsm.Command
		knowsPredecessor bool
	}{
		"recover before a rebuild":   {&fsm.RecoverQuorum{Lost: []cairn.NodeID{"node-2"}}, true},
		"restore before a rebuild":   {&fsm.RestoreState{Node: node1}, true},
		"restore before an addition": {&fsm.RestoreState{Node: node1}, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newRetypedVolume(t, "sync", func(f staleVolume) { f.write("older") })
				f.mustApply(t, &fsm.RemoveReplica{Replica: "v2"})
				f.await("the removal", func() bool { return f.View().Replica("v2") == nil })
				if !test.knowsPredecessor {
					f.saved = f.machine.Snapshot()
				}
				f.mustApply(t, &fsm.AddReplica{Share: convertedVolume, Replica: fsm.Placement{ID: "v3", Pool: f.stale.Pool}})
				f.awaitStandby("v3")
				f.stopNode(f.nodes[node1])
				f.mustApply(t, &fsm.SetNodeState{Node: node1, State: cairn.NodeDown})
				f.force("v3")
				mustSucceed(t, f.nodes["node-2"].actor.findPrimary("v3").Write(t.Context(), []byte("newer"), 0))

				f.stale = f.View().Replica("v1")
				if f.restartStaleNode(test.command); f.nodes[node1].actor.findPrimary("v1") != nil {
					t.Fatal("the stale replica is served")
				}
				f.rejoinNode(t, "node-2")
				if f.awaitStandby("v1"); !f.hasData("v1", "newer") || !f.hasData("v3", "newer") {
					t.Error("a replica lacks the newest write")
				}
				if f.View().Replica("v2") != nil {
					t.Error("the replaced replica is still listed")
				}
			})
		})
	}
}

func TestReplicaThatReturnsAfterForcedRecoveryIsPreserved(t *testing.T) {
	withStaleVolume(t, func(t *testing.T, f staleVolume) {
		f.recoverQuorum()
		f.force(f.stale.ID)
		f.rejoinNode(t, f.fresh.Node)
		if f.awaitStandby(f.fresh.ID); !f.hasData(f.fresh.ID, "older") || f.stat(f.stale.ID).Size != 2*mib {
			t.Error("the replicas differ in their data or size")
		}
		if preserved := f.preservedData(); !slices.Contains(preserved, "newer") {
			t.Errorf("the diverged snapshot has %q", preserved)
		}
		for task := range f.View().RunningTasks("") {
			t.Errorf("task %s still runs", task.Kind)
		}
	})
}

func TestOrphanedMirrorsKeepTheirHistories(t *testing.T) {
	withStaleVolume(t, func(t *testing.T, f staleVolume) {
		var histories []cairn.ReplicaHistory
		for _, r := range []*cairn.Replica{f.fresh, f.stale} {
			m := f.nodes[r.Node]
			f.stopNode(m)
			objects, err := m.pool.List(t.Context())
			mustSucceed(t, err)
			for _, object := range objects {
				mustSucceed(t, strayReplica{m.actor, object.ID}.cleanUp(t.Context(), true))
			}
			history, share, err := OrphanHistory(t.Context(), m.pool, drivers.Object{ID: r.ID, Size: f.stat(r.ID).Size})
			if histories = append(histories, history); err != nil || share != convertedVolume {
				t.Fatalf("OrphanHistory() = volume %q, %v", share, err)
			}
		}
		if fresh, stale := histories[0], histories[1]; fresh.Rank(stale) <= 0 || stale.Contains(fresh) {
			t.Errorf("%+v does not count as newer than %+v", fresh, stale)
		}
	})
}

func TestRecoveryNoticesRetypeThatStateLacks(t *testing.T) {
	for name, types := range map[string][2]string{"to asynchronous": {"sync", "dr"}, "to synchronous": {"dr", "sync"}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newRetypedVolume(t, types[0], func(f staleVolume) {
					f.stopNode(f.nodes[f.stale.Node])
					f.mustApply(t, &fsm.SetNodeState{Node: f.stale.Node, State: cairn.NodeDown})
					f.retype(types[1])
				})
				f.write("newer")
				f.restartStaleNode(&fsm.RestoreState{Node: f.stale.Node})
				f.rejoinNode(t, f.fresh.Node)
				if active := f.View().Share(convertedVolume).Active; active != "v1" || !f.hasData("v1", "newer") {
					t.Errorf("%s is active, or the last write is lost", active)
				}
			})
		})
	}
}

func TestReturningStandbyPreservesItsSyncPoint(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newRetypedVolume(t, "sync", func(f staleVolume) { f.retype("dr") })
		f.write("newer")
		f.await("a sync point", func() bool { return f.View().Replica("v2").State == cairn.ReplicaInSync && f.hasData("v2", "newer") })
		f.write("other")
		// On most pools, the live data of a standby lags behind its sync points.
		file, err := os.OpenFile(f.stat("v2").Root, os.O_WRONLY, 0)
		mustSucceed(t, err)
		_, err = file.WriteString("older")
		mustSucceed(t, errors.Join(err, file.Close()))
		f.stale, f.fresh = f.fresh, f.stale
		f.recoverQuorum()
		f.force("v1")
		f.rejoinNode(t, f.fresh.Node)
		if f.awaitStandby("v2"); !slices.Contains(f.preservedData(), "newer") {
			t.Errorf("the diverged snapshots have %q", f.preservedData())
		}
	})
}

// newRetypedVolume saves the state of a volume of the given type, and then calls retype.
func newRetypedVolume(t *testing.T, first string, retype func(staleVolume)) staleVolume {
	f := staleVolume{volumeFleet: newVolumeFleet(t)}
	if first != "dr" {
		f.retype(first)
	}
	f.awaitStandby("v2")
	f.saved, f.stale, f.fresh = f.machine.Snapshot(), f.View().Replica("v2"), f.View().Replica("v1")
	retype(f)
	return f
}

func (f volumeFleet) retype(to string) {
	f.mustApply(f, &fsm.RetypeShare{Share: convertedVolume, Type: to})
	f.await("the retype", func() bool { return f.View().Replica("v1").Settled() })
}

// preservedData returns the first bytes of each snapshot, all of which must be on the fresh replica.
func (f staleVolume) preservedData() (all []string) {
	for snap := range f.View().SnapshotsOf(convertedVolume) {
		reader, err := f.nodes[f.fresh.Node].actor.findMirrorVolume(f.fresh.ID).RawFiles().Data.OpenSnapshot(f.Context(), snap.ID)
		mustSucceed(f, err)
		data := make([]byte, len("newer"))
		err = reader.Read(context.Background(), data, 0)
		mustSucceed(f, errors.Join(err, reader.Close()))
		all = append(all, string(data))
	}
	return all
}

func TestReplicationResumesAfterRecoveryDuringRetype(t *testing.T) {
	for name, test := range map[string]struct {
		from    string
		command fsm.Command
	}{
		"restore":                {"sync", &fsm.RestoreState{Node: node1}},
		"lost active replica":    {"sync", &fsm.RecoverQuorum{Lost: []cairn.NodeID{node1}}},
		"lost former mirror":     {"sync", &fsm.RecoverQuorum{Lost: []cairn.NodeID{"node-2"}}},
		"state lacks the retype": {"dr", &fsm.RestoreState{Node: node1}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newRetypedVolume(t, "dr", func(f staleVolume) { f.retype("sync") })
				f.awaitStandby("v2")
				f.write("newer")
				f.createSnapshot("repeated")
				time.Sleep(time.Minute) // Both replicas settle the era.
				if test.from == "sync" {
					f.mustApply(t, &fsm.RetypeShare{Share: convertedVolume, Type: "dr"})
					f.saved = f.machine.Snapshot()
				}
				f.restartStaleNode(test.command)
				f.rejoinNode(t, node1)
				if f.awaitStandby("v2"); !f.hasData("v2", "newer") {
					t.Error("the standby lacks the last write")
				}
				if snap := f.View().Snapshot("repeated"); snap == nil || !snap.Fault.Healthy() {
					t.Errorf("the snapshot is %+v", snap)
				}
			})
		})
	}
}

func TestRecoveryPreservesFormerMirrorThatWasActive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newRetypedVolume(t, "sync", func(f staleVolume) { f.mustApply(t, &fsm.RetypeShare{Share: convertedVolume, Type: "dr"}) })
		f.saved = f.machine.Snapshot()
		f.stopNode(f.nodes[node1])
		f.mustApply(t, &fsm.FailoverShares{Failovers: []fsm.Failover{{Share: convertedVolume, Replica: "v2", Epoch: 1, Keep: "kept", Forced: true}}})
		f.await("the takeover", func() bool { return f.View().Replica("v2").Settled() })
		f.restartStaleNode(&fsm.RecoverQuorum{Lost: []cairn.NodeID{"node-2"}})
		if want := f.View().Replica("v2").Want; want.Discard || want.IsUnverified {
			t.Errorf("the replica wants %+v", want)
		}
	})
}

func TestLossFlagIsRemovedWithReplica(t *testing.T) {
	f := newVolumeFleet(t)
	actor := f.nodes["node-2"].actor
	actor.cfg.StateDir = t.TempDir()
	f.retype("sync")
	f.awaitStandby("v2")
	mustSucceed(t, actor.lossFlag("v2").Set())
	f.mustApply(t, &fsm.RemoveReplica{Replica: "v2"})
	f.await("the removal", func() bool { return f.View().Replica("v2") == nil })
	if isSet, err := actor.lossFlag("v2").IsSet(); isSet || err != nil {
		t.Errorf("IsSet() = %t, %v", isSet, err)
	}
}

func TestRecoveryIgnoresExcessOfFailedExtension(t *testing.T) {
	recoverQuorum := &fsm.RecoverQuorum{Lost: []cairn.NodeID{"node-2"}}
	for name, test := range map[string]struct {
		shareType string
		command   fsm.Command
	}{
		"restore":                         {"strict", &fsm.RestoreState{Node: node1}},
		"recover with the mirror":         {"sync", recoverQuorum},
		"recover before the mirror is up": {"strict", recoverQuorum},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newVolumeFleet(t)
				f.mustApply(t, &fsm.CreateType{Type: cairn.ShareType{Name: "strict", Format: cairn.FormatBlock, Replication: cairn.ReplicationSync, Snapshots: true}})
				f.restartWithBrokenPool(node1, "Resize", cairn.ErrNotSupported)
				f.retype(test.shareType)
				f.awaitStandby("v2")
				f.runTask(&fsm.SetSize{ID: convertedVolume, Kind: cairn.TaskExtend, Size: 4 * mib, Task: "task"})
				f.awaitStandby("v2")
				f.write("older")
				f.stopNode(f.nodes[node1])
				f.stopNode(f.nodes["node-2"])
				f.mustApply(t, test.command)
				f.rejoinNode(t, node1)
				f.rejoinNode(t, "node-2")
				f.awaitStandby("v2")
				if share := f.View().Share(convertedVolume); share.Size != mib || !share.Fault.Healthy() || f.stat("v2").Size != 4*mib {
					t.Fatalf("the volume has %d bytes and the fault %+v", share.Size, share.Fault)
				}
				if f.write("newer"); !f.hasData("v2", "newer") {
					t.Error("the mirror lacks a write")
				}
			})
		})
	}
}
