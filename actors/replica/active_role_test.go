package replica

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// forLaggingPools runs a test on the pools whose standbys do not update their live data.
func forLaggingPools(t *testing.T, nodes int, test func(*testing.T, *fleet)) {
	for name, seals := range map[string]bool{"btrfs": true, "directories": false} {
		t.Run(name, func(t *testing.T) {
			f := newLaggingDataFleetOfSize(t, nodes, seals, new(bool))
			f.writeData("first")
			f.advanceOneSyncInterval()
			test(t, f)
		})
	}
}

func (f *fleet) expectServed(t *testing.T, want string) {
	t.Helper()
	for range 3 {
		f.advanceOneSyncInterval()
	}
	active := f.View().Share(fleetShare).Active
	if data := f.replicaData(active); data != want || f.writableNode() == nil {
		t.Errorf("%s has %q, exported = %t, diverged data = %v; want %q", active, data, f.writableNode() != nil, f.divergedData(), want)
	}
}

// The active replica's node fails after its report, so only the standby stores the new epoch.
func TestSecondRestoreKeepsNewestData(t *testing.T) {
	forLaggingPools(t, 2, func(t *testing.T, f *fleet) {
		saved := f.machine.Snapshot()
		f.writeData("in no sync point")
		f.restoreClusterState(t, saved, node1)
		f.nodes[node1].isPartitioned = true
		f.rejoinNode(t, "node-2")

		f.restoreClusterState(t, saved, node1)
		f.rejoinNode(t, "node-2")
		f.expectServed(t, "in no sync point")
	})
}

// A standby that was rolled back after a failover looks as if it had taken over. It is the newest
// replica here, because the active replica's disk is restored from an image.
func TestRestoreDoesNotServeLaggingDataOfStandby(t *testing.T) {
	forLaggingPools(t, 3, func(t *testing.T, f *fleet) {
		saved := f.machine.Snapshot()
		f.nodes["node-2"].isPartitioned = true
		f.writeData("left behind")
		f.advanceOneSyncInterval()
		f.partitionAndMarkDown(node1)
		f.partitionAndMarkDown("node-3")
		f.nodes["node-2"].isPartitioned = false
		f.failOver("r2", NewDivergedSnapshotID())
		f.bringNodeBackUp("node-3")
		f.advanceOneSyncInterval()
		image := f.nodes["node-2"].disk.takeImage()
		f.writeData("synced")
		f.advanceOneSyncInterval()
		if object := f.nodes["node-3"].disk.objects["r3"].Object; !seemsToHaveLed(object) {
			t.Fatalf("the standby was not rolled back: %+v", object)
		}

		f.nodes["node-2"].disk.restoreImage(image)
		f.restoreClusterState(t, saved, node1)
		f.rejoinNode(t, "node-2")
		f.rejoinNode(t, "node-3")
		f.expectServed(t, "synced")
	})
}

func TestStandbyPreservesWritesInImageOfActiveReplica(t *testing.T) {
	forLaggingPools(t, 2, func(t *testing.T, f *fleet) {
		f.writeData("left behind")
		image := f.nodes[node1].disk.takeImage()
		f.partitionAndMarkDown(node1)
		f.failOver("r2", NewDivergedSnapshotID())
		f.bringNodeBackUp(node1)
		f.writeData("latest")
		f.advanceOneSyncInterval()

		f.nodes[node1].disk.restoreImage(image)
		f.restartNode(f.nodes[node1])
		f.expectServed(t, "latest")
		if f.divergedData()["left behind"] == "" {
			t.Errorf("diverged snapshots have %v", f.divergedData())
		}
	})
}

// The removal of the active replica's node gives another replica the role in the middle of the
// comparison. In each story, nodes rejoin (+) or are removed (-).
func TestNodeRemovalDuringRecoveryKeepsNewestData(t *testing.T) {
	for name, command := range map[string]fsm.Command{
		"restore": &fsm.RestoreState{Node: "node-3"},
		"recover": &fsm.RecoverQuorum{Lost: []cairn.NodeID{node1, "node-2"}},
	} {
		for _, active := range []string{"1", "2", "3"} {
			for _, story := range []string{"+3 -1 -2", "+3 -2 -1", "+3 -1 +2", "+3 +2 -1", "+3 -2 +1", "+3 +1 -2"} {
				t.Run(name+" of r"+active+" "+story, func(t *testing.T) {
					forLaggingPools(t, 3, func(t *testing.T, f *fleet) {
						saved := f.machine.Snapshot()
						if active != "1" {
							f.promoteReplica(cairn.ReplicaID("r" + active))
						}
						f.writeData("synced")
						f.advanceOneSyncInterval()
						want := "synced"
						if !strings.Contains(story, "-"+active) {
							want = "in no sync point"
							f.writeData(want)
						}
						f.restartWithState(saved, command)
						for step := range strings.FieldsSeq(story) {
							if node := cairn.NodeID("node-" + step[1:]); step[0] == '+' {
								f.rejoinNode(t, node)
							} else {
								f.mustApply(t, &fsm.RemoveNode{Node: node, Force: true})
								f.reconcileAllUntilStable()
							}
						}
						f.expectServed(t, want)
					})
				})
			}
		}
	}
}

// A node crashes at each step that follows the comparison, and the same backup is restored again.
func TestRestoreAfterInterruptedRestoreLosesNoWrites(t *testing.T) {
	for _, victim := range []cairn.NodeID{node1, "node-2"} {
		for step := 1; step <= 8; step++ {
			t.Run(fmt.Sprint(victim, " at step ", step), func(t *testing.T) {
				forLaggingPools(t, 2, func(t *testing.T, f *fleet) {
					saved := f.machine.Snapshot()
					f.promoteReplica("r2")
					f.writeData("synced")
					f.advanceOneSyncInterval()
					f.writeData("latest")
					f.restoreClusterState(t, saved, node1)
					f.nodes[victim].stepsUntilCrash = step
					f.rejoinNode(t, "node-2")
					// The active replica stores its new epoch and its role in two steps.
					object := f.nodes["node-2"].disk.objects["r2"]

					f.nodes[victim].stepsUntilCrash = 0
					f.restoreClusterState(t, saved, node1)
					f.rejoinNode(t, "node-2")
					if !object.WasActive && f.divergedData()["latest"] != "" {
						f.expectServed(t, "synced")
					} else {
						f.expectServed(t, "latest")
					}
				})
			})
		}
	}
}

// The old active replica's node crashes at each step of its return, and the state is lost.
func TestRestoreAfterInterruptedDemotionLosesNoWrites(t *testing.T) {
	for step := 1; step <= 6; step++ {
		t.Run(fmt.Sprint("step ", step), func(t *testing.T) {
			forLaggingPools(t, 2, func(t *testing.T, f *fleet) {
				saved := f.machine.Snapshot()
				f.writeData("left behind")
				f.partitionAndMarkDown(node1)
				f.failOver("r2", NewDivergedSnapshotID())
				f.writeData("latest")
				f.nodes[node1].stepsUntilCrash = step
				f.rejoinNode(t, node1)

				f.nodes[node1].stepsUntilCrash = 0
				f.restoreClusterState(t, saved, node1)
				f.rejoinNode(t, "node-2")
				f.expectServed(t, "latest")
				if f.divergedData()["left behind"] == "" {
					t.Errorf("diverged snapshots have %v", f.divergedData())
				}
			})
		})
	}
}

func TestMissingSnapshotDoesNotDelaySyncPoints(t *testing.T) {
	f := newFleet(t, 2, cairn.FailoverAuto)
	f.mustApply(t, &fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "p1", Share: fleetShare, Name: "p1"}})
	f.advanceOneSyncInterval()
	f.nodes[node1].disk.loseSnapshots("r1", func(id cairn.SnapshotID) bool { return id == "p1" })
	if outcome, err := f.nodes[node1].actor.Reconcile(t.Context(), "r1"); err == nil || outcome.Again != defaultInterval {
		t.Errorf("Reconcile = %+v, %v; want the sync interval and the fault", outcome, err)
	}
}
