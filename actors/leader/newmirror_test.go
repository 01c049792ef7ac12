package leader

import (
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

func TestFailedMirrorOfNewVolumeGetsAnotherPool(t *testing.T) {
	repairTest(t, 3, func(f *fixture, start func() *Leader) {
		for i := range 3 {
			f.changePool(i+1, func(p *cairn.Pool) { p.Protocols = []cairn.Protocol{cairn.ProtocolNBD} })
		}
		start()
		create := createShareCommand("a", cairn.MirroredType, 1, 2)
		create.Share.Format, create.Share.Protocol = cairn.FormatBlock, cairn.ProtocolNBD
		f.mustApply(create)
		f.reportReplica("a", 2, func(h *cairn.ReplicaHave) {
			h.Presence, h.Size, h.Fault = cairn.Absent, 0, cairn.Fault{Code: cairn.FaultNoSpace, Message: "full"}
		})
		advanceTime(creationTimeout - time.Second)
		f.wantProposedCommands()
		advanceTime(2 * time.Second)
		f.wantProposedCommands("make a in n3/p")
		advanceTime(time.Minute)
		f.wantProposedCommands()
	})
}

func TestMirrorThatDiesRightAfterItsAdmissionGetsAnotherPool(t *testing.T) {
	zonedTest(t, "mmm", func(f *fixture, _ *Leader) {
		f.mustApply(&fsm.StartRestore{
			Create: fsm.CreateFencedShare{Create: *createPairCommand("a", cairn.MirroredType)}, Task: "restore", Repository: "r", Backup: "b", Size: 1 << 20,
		})
		f.reportReplica("a", 1, func(*cairn.ReplicaHave) {})
		f.reportReplica("a", 2, func(*cairn.ReplicaHave) {})
		f.setMirrors("a", "a-2")
		f.loseMirrors("a")
		advanceTime(time.Minute)
		f.wantProposedCommands("make a in n3/p")
	})
}
