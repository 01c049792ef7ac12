package replica

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// hideMark deletes the ownership mark of an object. The result puts it back.
func (f *cloneFleet) hideMark(node cairn.NodeID, id cairn.ReplicaID) (restore func()) {
	object, err := f.nodes[node].pool.Stat(f.Context(), id)
	mustSucceed(f, err)
	path := filepath.Join(object.Root, "../../.cairn-replica")
	content, err := os.ReadFile(path)
	mustSucceed(f, err)
	mustSucceed(f, os.Remove(path))
	return func() { mustSucceed(f, os.WriteFile(path, content, 0o600)) }
}

func (f *cloneFleet) restartNode(id cairn.NodeID) {
	f.stopNode(f.nodes[id])
	f.nodes[id].isPartitioned = false
}

func (f *cloneFleet) reconcileFor(d time.Duration) {
	for range d / time.Second {
		f.elapsed.Add(int64(time.Second))
		f.reconcileNode(f.nodes[node1])
		f.reconcileNode(f.nodes[node2])
	}
}

func TestPrimaryThatCannotOpenHandsOver(t *testing.T) {
	for name, prefix := range map[string]cairn.ReplicaID{"metadata": "mirror-", "checksums": "mirror-sums-", "data": ""} {
		withCloneFleet(t, name, false, func(f *cloneFleet) {
			f.restartNode(node1)
			restore := f.hideMark(node1, prefix+"v1")
			if f.reconcileFor(3 * time.Second); f.View().Share(convertedVolume).Active != "v1" {
				f.Error("a brief fault has caused a handover")
			}
			f.await("the handover", func() bool { return f.nodes[node2].actor.findPrimary("v2") != nil })
			restore()
			if f.awaitStandby("v1"); !f.hasData("v1", "source") || !f.hasData("v2", "source") {
				f.Error("a write is lost")
			}
		})
		withCloneFleet(t, name+" on all nodes", false, func(f *cloneFleet) {
			epoch := f.View().Replica("v1").Epoch
			for id, node := range map[cairn.ReplicaID]cairn.NodeID{"v1": node1, "v2": node2} {
				f.restartNode(node)
				f.hideMark(node, prefix+id)
			}
			if f.reconcileFor(time.Minute); f.View().Replica("v1").Epoch != epoch {
				f.Error("the roles have changed")
			}
		})
	}
}

func TestMirrorContinuesClone(t *testing.T) {
	corrupt := func(func() error) error { return cairn.ErrCorrupt }
	withCloneFleet(t, "the primary cannot clone", false, func(f *cloneFleet) {
		f.createSnapshot("s")
		f.intercept["c1"] = corrupt
		f.clone("sync", "", node1, node2)
		f.awaitClone()
		f.awaitStandby("c1")
		f.checkEqualsC1("c2")
	})
	for name, hasCloned := range map[string]bool{"node down": true, "empty mirror": false} {
		withCloneFleet(t, name, false, func(f *cloneFleet) {
			if f.createSnapshot("s"); !hasCloned {
				f.intercept["c2"] = corrupt
			}
			f.clone("sync", "", node1, node2)
			f.stopNode(f.nodes[node1])
			f.mustApply(f, &fsm.SetNodeState{Node: node1, State: cairn.NodeDown})
			for range 5 {
				f.reconcileNode(f.nodes[node2])
			}
			if share := f.View().Share("c"); (share.Active == "c2" && share.Status == cairn.StatusAvailable) != hasCloned {
				f.Fatalf("the clone is %s on %s", share.Status, share.Active)
			}
			standby := cairn.ReplicaID("c2")
			if hasCloned {
				standby = "c1"
				mustSucceed(f, f.nodes[node2].actor.findPrimary("c2").Write(f.Context(), []byte("host"), 5*mib))
			}
			f.rejoinNode(f, node1)
			f.awaitStandby(standby)
			f.checkEqualsC1("c2")
		})
	}
}

func TestRevertToDamagedSnapshotNamesRemedy(t *testing.T) {
	for name, damage := range map[string]func(*cloneFleet){
		"metadata": func(f *cloneFleet) { f.hideMark(node1, "mirror-v1") },
		"snapshot": func(f *cloneFleet) {
			layers, _ := filepath.Glob(filepath.Join(f.stat("v1").Root, "../../layers/*.blocks"))
			if len(layers) == 0 {
				f.Skip("the file system has reflinks")
			}
			for _, path := range layers {
				mustSucceed(f, os.Remove(path))
			}
		},
	} {
		withCloneFleet(t, name, false, func(f *cloneFleet) {
			f.createSnapshot("s")
			f.write("later")
			f.awaitStandby("v2")
			time.Sleep(time.Minute) // A checkpoint makes the snapshot copy the block.
			damage(f)
			revert := func(id cairn.TaskID) cairn.Fault {
				f.mustApply(f, &fsm.RevertShare{ID: convertedVolume, Snapshot: "s", Task: id})
				f.await("the revert", func() bool { return !f.View().Task(convertedVolume).Running() })
				return f.View().TaskByID(id).Fault
			}
			if fault := revert("first"); !strings.Contains(fault.Message, "promote another replica") {
				f.Fatalf("the revert ends with %+v", fault)
			}
			f.mustApply(f, &fsm.PromoteShare{Share: convertedVolume, Replica: "v2", Task: "promote"})
			f.await("the promotion", func() bool { return !f.View().Task(convertedVolume).Running() })
			if fault := revert("second"); !fault.Healthy() || !f.hasData("v2", "source") {
				f.Errorf("the revert after the promotion ends with %+v", fault)
			}
		})
	}
}

func TestPrimaryThatCannotRevertHandsOver(t *testing.T) {
	for name, failing := range map[string][]cairn.ReplicaID{"the primary": {"v1"}, "all replicas": {"v1", "v2"}} {
		withCloneFleet(t, name, false, func(f *cloneFleet) {
			f.mustApply(f, &fsm.CreateType{Type: cairn.ShareType{Name: "two", Format: cairn.FormatBlock, Replication: cairn.ReplicationSync, Snapshots: true, Revert: true}})
			f.mustApply(f, &fsm.RetypeShare{Share: convertedVolume, Type: "two"})
			f.createSnapshot("s")
			f.write("later")
			epoch := f.View().Replica("v1").Epoch
			f.cannotRevert = failing
			f.mustApply(f, &fsm.RevertShare{ID: convertedVolume, Snapshot: "s", Task: "revert"})
			if f.reconcileFor(3 * time.Second); f.View().Share(convertedVolume).Active != "v1" {
				f.Error("a brief fault has caused a handover")
			}
			if f.reconcileFor(30 * time.Second); f.View().Replica("v2").Epoch != epoch+1 {
				f.Fatalf("%d handovers, want 1", f.View().Replica("v2").Epoch-epoch)
			}
			f.cannotRevert = failing[:1]
			f.await("the revert", func() bool { return !f.View().Task(convertedVolume).Running() })
			if task := f.View().TaskByID("revert"); task.State != cairn.TaskSucceeded || !f.hasData("v1", "source") || !f.hasData("v2", "source") {
				f.Errorf("the revert has %s, or a replica is not reverted", task.State)
			}
		})
	}
}

func TestLostMetadataIsReplaced(t *testing.T) {
	for id, node := range map[cairn.ReplicaID]cairn.NodeID{"v1": node1, "v2": node2} {
		for name, lose := range map[string]func(string) error{"deleted": os.Remove, "truncated": func(path string) error { return os.Truncate(path, 0) }} {
			withCloneFleet(t, string(id)+" "+name, false, func(f *cloneFleet) {
				path := f.nodes[node].actor.findMirrorVolume(id).RawFiles().Metadata.Name()
				mustSucceed(f, lose(path))
				f.await("new metadata", func() bool { info, err := os.Stat(path); return err == nil && info.Size() > 0 })
				f.await("the mirror", func() bool {
					set, active := f.View().MirrorSet(convertedVolume), f.View().Replica(f.View().Share(convertedVolume).Active)
					return len(set.Members) == 2 && f.nodes[active.Node].actor.findPrimary(active.ID) != nil
				})
				if f.View().MirrorSet(convertedVolume).Losses > 0 || !f.hasData("v1", "source") || !f.hasData("v2", "source") {
					f.Error("a write is lost")
				}
			})
		}
	}
}
