package leader

import (
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

func TestSmallRepairDoesNotWaitForLargeOnes(t *testing.T) {
	zonedTest(t, "mmm", func(f *fixture, l *Leader) {
		for _, name := range []string{"a", "b", "c", "small"} {
			create := createPairCommand(name, cairn.MirroredType)
			if create.Share.Size = largeShare / 2; name != "small" {
				create.Share.Size = largeShare
			}
			f.mustApply(create)
			f.syncPair(name)
		}
		f.loseMirrors("a", "b", "c", "small")
		advanceTime(rebuildAfter + time.Minute)
		f.wantProposedCommands("move a-2 to n3/p", "move b-2 to n3/p", "move small-2 to n3/p")
		f.wantWaitReason(l, "c", "waiting for a free slot")
	})
}

// startMirroredClone creates the volume "image", and the primary of its clone "clone".
func (f *fixture) startMirroredClone() {
	f.Helper()
	f.mustApply(createPairCommand("image", cairn.MirroredType))
	f.syncPair("image")
	f.mustApply(&fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: "s", Share: "image", Name: "s"}})
	for r := range f.View().ReplicasOf("image") {
		f.mustApply(&fsm.ReportReplica{
			Node: r.Node, Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch, Have: r.Have,
			Snapshots: []fsm.SnapshotHave{{Snapshot: "s", Have: cairn.Present}},
		})
	}
	create := createPairCommand("clone", cairn.MirroredType)
	create.Share.Source = "s"
	f.mustApply(create)
	f.reportReplica("clone", 1, func(*cairn.ReplicaHave) {})
	f.mustApply(&fsm.ChangeMirrors{Node: "n1", Replica: "clone-1", Version: f.View().MirrorSet("clone").Version, IsRescanned: true})
}

func TestCloneIsRebuiltBesideItsSource(t *testing.T) {
	zonedTest(t, "mmmm", func(f *fixture, _ *Leader) {
		f.startMirroredClone()
		f.syncPair("clone")
		f.loseMirrors("image", "clone")
		advanceTime(rebuildAfter + time.Minute)
		f.wantProposedCommands("move image-2 to n3/p", "move clone-2 to n3/p")
	})
}
