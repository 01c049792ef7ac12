package replica

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
	"github.com/cairn-storage/cairn/fsm"
)

// restoreClusterState restarts all processes with an earlier cluster state. Afterwards only the
// node first is a member.
func (f *fleet) restoreClusterState(t testing.TB, saved *fsm.Snapshot, first cairn.NodeID) {
	t.Helper()
	f.restartWithState(saved, &fsm.RestoreState{Node: first})
	f.rejoinNode(t, first)
}

func (f *fleet) restartWithState(saved *fsm.Snapshot, first fsm.Command) {
	f.loadState(saved)
	for _, m := range f.nodes {
		f.restartNode(m)
		m.isPartitioned = true
	}
	f.mustApply(f, first)
}

func (f *fleet) loadState(saved *fsm.Snapshot) {
	var stream bytes.Buffer
	_, err := saved.WriteTo(&stream)
	mustSucceed(f, err)
	f.machine = fsm.New()
	mustSucceed(f, f.machine.Restore(&stream))
}

func recoveryPools() map[string]func(*fleetNode) drivers.Pool {
	return map[string]func(*fleetNode) drivers.Pool{
		"pools that seal": func(m *fleetNode) drivers.Pool {
			return &memoryPool{memoryDisk: m.disk, do: m.applyChangeUnlessCrashed}
		},
		"directories": func(m *fleetNode) drivers.Pool {
			return unsealablePool{&memoryPool{memoryDisk: m.disk, cannotSeal: true, do: m.applyChangeUnlessCrashed}}
		},
	}
}

// rejoinNode lets a node rejoin the cluster after its data directory was lost.
func (f *fleet) rejoinNode(t testing.TB, id cairn.NodeID) {
	t.Helper()
	if node := f.View().Node(id); node.Lost {
		token := cairn.TokenID(fmt.Sprintf("again-%s-%d", id, f.index))
		f.mustApply(t, &fsm.CreateJoinToken{Token: cairn.JoinToken{ID: token, Node: id, Name: node.Name, SecretHash: make([]byte, 32), ExpiresAt: 1 << 60, Rejoin: true}})
		f.mustApply(t, &fsm.ConsumeJoinToken{ID: token, SecretHash: make([]byte, 32), KeyHash: make([]byte, 32)})
	}
	f.mustApply(t, &fsm.RegisterNode{Node: *f.View().Node(id)})
	f.nodes[id].isPartitioned = false
	for pool := range f.View().PoolsOf(id) {
		if pool.NeedsSearch {
			_, err := (&Sweeper{Actor: f.nodes[id].actor, Wake: func(actors.Key) {}}).Reconcile(t.Context(), string(pool.ID))
			mustSucceed(t, err)
		}
	}
	f.reconcileAllUntilStable()
}

// TestClusterStateRestoreKeepsNewestData restores a cluster state that is older than the pools. The
// share must continue with the data that was served last.
func TestClusterStateRestoreKeepsNewestData(t *testing.T) {
	for _, test := range []struct {
		name   string
		before func(*fleet) // Runs before the state is saved.
		since  func(*fleet)
	}{
		{"writes", nil, nil},
		{"another replica was promoted", nil, func(f *fleet) { f.promoteReplica("r2") }},
		{"another replica has taken over", nil, func(f *fleet) {
			f.partitionAndMarkDown("node-1")
			f.failOver("r2", "kept")
		}},
		{"the share was promoted back to the first replica", func(f *fleet) { f.promoteReplica("r2") }, func(f *fleet) { f.promoteReplica("r1") }},
		{"a revert was under way", func(f *fleet) {
			f.mustApply(f, &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "p1", Share: fleetShare, Name: "p1"}})
			f.advanceOneSyncInterval()
			f.mustApply(f, &fsm.RevertShare{ID: fleetShare, Snapshot: "p1", Task: "t-revert"})
		}, nil},
		{"a promotion was under way", func(f *fleet) {
			f.mustApply(f, &fsm.PromoteShare{Share: fleetShare, Replica: "r2", Task: "t-promote"})
		}, nil},
	} {
		for pools, open := range recoveryPools() {
			t.Run(test.name+" on "+pools, func(t *testing.T) {
				f := newFleetWithPools(t, 3, cairn.FailoverAuto, drivers.CapabilitiesOf(&memoryPool{}), open)
				f.writeData("old")
				f.advanceOneSyncInterval()
				if test.before != nil {
					test.before(f)
				}
				saved := f.machine.Snapshot()
				f.reconcileAllUntilStable()
				f.writeData("newer")
				f.advanceOneSyncInterval()
				if test.since != nil {
					test.since(f)
				}
				f.mustApply(t, &fsm.SetSize{ID: fleetShare, Kind: cairn.TaskExtend, Size: 256 * mib, Task: "t-size"})
				f.advanceOneSyncInterval()
				f.writeData("in no sync point")

				f.restoreClusterState(t, saved, "node-1")
				f.rejoinNode(t, "node-3")
				if m := f.writableNode(); m != nil {
					t.Fatalf("%s serves the share before node-2 has reported its state", m.id)
				}
				f.rejoinNode(t, "node-2")
				for range 3 {
					f.advanceOneSyncInterval()
				}
				active := f.View().Share(fleetShare).Active
				data := f.replicaData(active)
				if f.writableNode() == nil || data != "in no sync point" {
					t.Errorf("%s is active with %q, and diverged snapshots have %v", active, data, f.divergedData())
				}
				for r := range f.View().ReplicasOf(fleetShare) {
					if r.State == cairn.ReplicaOutOfSync {
						t.Errorf("%s is %s: %s", r.ID, r.State, r.Have.Fault.Message)
					}
				}
				if size := f.View().Share(fleetShare).Size; size != 256*mib {
					t.Errorf("the share has %s", cairn.FormatSize(size))
				}
			})
		}
	}
}

// TestStateRestoreAfterRandomFaultsLosesNoWrites restores a state saved at a random point of a
// random history. The data that was served last must be served again, and no acknowledged write may
// vanish from all disks.
func TestStateRestoreAfterRandomFaultsLosesNoWrites(t *testing.T) {
	t.Parallel()
	seeds := []uint64{*simSeed}
	if *simSeed == 0 {
		first := testseed.Get(t)
		t.Logf("seeds %d and the 39 after it", first)
		// In these seeds, a standby that was rolled back looks as if it had become active.
		seeds = []uint64{5923216653865988052, 10906595708445840262}
		// With this seed, a standby has a snapshot that the restored cluster state does not list,
		// and lacks an older snapshot.
		seeds = append(seeds, 17597926054206627696)
		for i := range uint64(40) {
			seeds = append(seeds, first+i)
		}
	}
	for _, seed := range seeds {
		runChaos(t, seed, 20, func(h *chaosRun) {
			h.finalCheck = func() { h.restoreRandomState(t) }
		})
	}
}

// restoreRandomState runs more actions, restores the cluster state from a random point among them,
// and checks that no data is lost.
func (h *chaosRun) restoreRandomState(t testing.TB) {
	saved := h.machine.Snapshot()
	for range 1 + h.random.IntN(12) {
		if h.random.IntN(4) == 0 {
			saved = h.machine.Snapshot()
			h.tracef("the state is saved")
		}
		h.count++
		h.doRandomAction()
		h.checkInvariants()
	}
	served, acknowledged := "", slices.Clone(h.divergedWrites)
	if m := h.writableNode(); m != nil {
		served = h.replicaData(h.View().Share(fleetShare).Active)
		acknowledged = append(acknowledged, served)
	}
	for _, m := range h.nodes {
		m.beforeStep, m.viewer.old = nil, nil
	}
	there := h.valuesOnAllDisks()
	nodes := slices.Sorted(maps.Keys(h.nodes))
	h.random.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	h.tracef("the state is restored, at %s first", nodes[0])
	h.restoreClusterState(t, saved, nodes[0])
	for _, id := range nodes[1:] {
		h.tracef("%s rejoins", id)
		h.rejoinNode(t, id)
	}
	for range 5 {
		h.advanceOneSyncInterval()
		h.tracef("an interval passes")
	}
	if data := h.replicaData(h.View().Share(fleetShare).Active); served != "" && data != served && h.divergedData()[served] == "" {
		t.Errorf("serves %q, and %q was served when the state was restored", data, served)
	}
	now := h.valuesOnAllDisks()
	for _, text := range acknowledged {
		if there[text] && !now[text] {
			t.Errorf("%q was acknowledged, and is on no disk any more", text)
		}
	}
	h.divergedWrites, h.lastWrite = nil, "" // The restore has dropped the rows of the diverged snapshots.
	clear(h.awaitedWrites)
	clear(h.deletedSnapshots)
	for range 3 {
		h.resolveFaultsAsOperator()
	}
}

// valuesOnAllDisks returns the set of values stored on any disk.
func (h *chaosRun) valuesOnAllDisks() map[string]bool {
	all := make(map[string]bool)
	for _, m := range h.nodes {
		maps.Copy(all, h.valuesOnDisk(m))
	}
	return all
}

// TestRecoveryReconcilesSnapshots continues from a state that has a snapshot which was deleted
// since, and lacks a diverged one.
func TestRecoveryReconcilesSnapshots(t *testing.T) {
	for name, command := range map[string]fsm.Command{
		"restore": &fsm.RestoreState{Node: "node-3"},
		"recover": &fsm.RecoverQuorum{Lost: []cairn.NodeID{node1, "node-2"}},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFleet(t, 3, cairn.FailoverAuto)
			f.mustApply(t, &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "p1", Share: fleetShare, Name: "p1"}})
			f.advanceOneSyncInterval()
			saved := f.machine.Snapshot()
			f.mustApply(t, &fsm.DeleteSnapshot{ID: "p1"})
			f.advanceOneSyncInterval()
			f.writeData("left behind")
			f.partitionAndMarkDown(node1)
			f.failOver("r2", NewDivergedSnapshotID())
			f.bringNodeBackUp(node1)
			f.advanceOneSyncInterval()
			f.promoteReplica("r1")
			f.writeData("latest")

			f.restartWithState(saved, command)
			for _, id := range []cairn.NodeID{"node-3", "node-2", node1} {
				f.rejoinNode(t, id)
			}
			f.advanceOneSyncInterval()
			if f.divergedData()["left behind"] == "" {
				t.Errorf("diverged snapshots have %v, so a move would delete the write that the failover left behind", f.divergedData())
			}
			if f.View().Snapshot("p1") != nil {
				t.Error("snapshot p1 is listed, but no replica has it")
			}
			f.expectReplica("r2", cairn.ReplicaInSync, "latest")
		})
	}
}

func TestRestoreContinuesWithFencedReplica(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverAuto)
	saved := f.machine.Snapshot()
	f.promoteReplica("r2")
	f.advanceOneSyncInterval()
	f.writeData("in no sync point")
	mustSucceed(t, f.nodes["node-2"].pool.(drivers.Sealer).Seal(t.Context(), "r2", f.View().Replica("r2").Epoch))
	f.restoreClusterState(t, saved, node1)
	f.rejoinNode(t, "node-2")
	f.advanceOneSyncInterval()
	if data := f.replicaData(f.View().Share(fleetShare).Active); data != "in no sync point" {
		t.Errorf("the share has %q, and diverged snapshots have %v", data, f.divergedData())
	}
}

func TestRestoreListsLaterSnapshots(t *testing.T) {
	const id = "019b466d-7c1e-7a2b-9f5e-3c8d51a4e7f0"
	f := newFleet(t, 3, cairn.FailoverAuto)
	saved := f.machine.Snapshot()
	f.writeData("in the snapshot")
	f.mustApply(t, &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: id, Share: fleetShare, Name: "later"}})
	f.advanceOneSyncInterval()
	f.writeData("latest")
	f.restoreClusterState(t, saved, "node-2")
	f.rejoinNode(t, node1)
	f.rejoinNode(t, "node-3")
	f.advanceOneSyncInterval()
	if snap := f.View().Snapshot(id); snap == nil || snap.Name != "found-2025-12-22-141858" || f.divergedData()["in the snapshot"] == "" {
		t.Fatalf("the snapshot is listed as %+v", snap)
	}

	delete(f.nodes["node-2"].disk.objects, "r2")
	for range 3 {
		f.advanceOneSyncInterval()
	}
	f.expectReplica("r2", cairn.ReplicaInSync, "latest")
	if snap := f.View().Snapshot(id); !snap.Fault.Healthy() || f.View().Instance(id, "r2") != nil {
		t.Errorf("after a standby was copied again, the snapshot is %+v", snap)
	}

	f.mustApply(t, &fsm.DeleteSnapshot{ID: id})
	f.advanceOneSyncInterval()
	for r := range f.View().ReplicasOf(fleetShare) {
		if _, exists := f.nodes[r.Node].disk.objects[r.ID].snapshots[id]; exists {
			t.Errorf("%s still has the deleted snapshot", r.ID)
		}
	}
}
