package leader

import (
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

func TestRebuildOfOnlyMirror(t *testing.T) {
	for name, c := range map[string]struct {
		meanwhile func(*fixture) fsm.Command
		reason    string
		// isAfterRestart is set if the mirror has followed the primary after a recent restart.
		isAfterRestart bool
	}{
		"an extension waits for it": {func(*fixture) fsm.Command {
			return &fsm.SetSize{ID: "a", Kind: cairn.TaskExtend, Size: 2 << 20, Task: "grow"}
		}, "it is moving", false},
		"the primary has restarted shortly before": {func(*fixture) fsm.Command {
			return &fsm.SetSize{ID: "a", Kind: cairn.TaskExtend, Size: 2 << 20, Task: "grow"}
		}, "it is moving", true},
		"the primary has restarted": {func(f *fixture) fsm.Command {
			return &fsm.RegisterNode{Node: *f.View().Node("n1")}
		}, "perhaps from an older image", false},
	} {
		t.Run(name, func(t *testing.T) {
			repairTest(t, 3, func(f *fixture, start func() *Leader) {
				for i := range 3 {
					f.changePool(i+1, func(p *cairn.Pool) {
						p.Protocols, p.Capabilities = []cairn.Protocol{cairn.ProtocolNBD}, []cairn.Capability{cairn.CapClone, cairn.CapReplicate, cairn.CapResize, cairn.CapRevert, cairn.CapSnapshot}
					})
				}
				create := createShareCommand("a", cairn.MirroredType, 1, 2)
				create.Share.Format, create.Share.Protocol = cairn.FormatBlock, cairn.ProtocolNBD
				f.mustApply(create)
				setMirrors := func(ids ...cairn.ReplicaID) {
					f.mustApply(&fsm.ChangeMirrors{Node: "n1", Replica: "a-1", Version: f.View().MirrorSet("a").Version, Mirrors: ids})
				}
				f.reportReplica("a", 2, func(*cairn.ReplicaHave) {})
				setMirrors("a-2")
				f.reportReplica("a", 1, func(*cairn.ReplicaHave) {})
				if c.isAfterRestart {
					advanceTime(time.Second)
					f.mustApply(&fsm.RegisterNode{Node: *f.View().Node("n1")})
					f.mustApply(&fsm.ClaimMirrors{Node: "n1", Replica: "a-1", Epoch: f.View().Replica("a-1").Epoch})
					setMirrors("a-2")
				}
				l := start()
				advanceTime(time.Second)
				f.markNodeDown(2)
				setMirrors()
				f.mustApply(c.meanwhile(f))
				advanceTime(rebuildAfter)
				f.wantWaitReason(l, "a", c.reason)
			})
		})
	}
}
