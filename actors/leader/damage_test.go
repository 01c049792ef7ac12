package leader

import (
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

func (f *fixture) admitMirrors(ids ...cairn.ReplicaID) {
	f.Helper()
	f.mustApply(&fsm.ChangeMirrors{Node: "n1", Replica: "a-1", Version: f.View().MirrorSet("a").Version, Mirrors: ids})
}

// addDamagedVolume adds the volume a, whose scrub of some copies has left damage on some replicas.
func (f *fixture) addDamagedVolume(copies int64, damaged ...cairn.ReplicaID) {
	for i := range 3 {
		f.changePool(i+1, func(p *cairn.Pool) {
			p.Protocols = []cairn.Protocol{cairn.ProtocolNBD}
			p.Capabilities = []cairn.Capability{cairn.CapClone, cairn.CapReplicate, cairn.CapResize, cairn.CapRevert, cairn.CapSnapshot}
		})
	}
	create := createShareCommand("a", cairn.MirroredType, 1, 2, 3)
	create.Share.Format, create.Share.Protocol = cairn.FormatBlock, cairn.ProtocolNBD
	f.mustApply(create)
	f.reportReplica("a", 2, func(*cairn.ReplicaHave) {})
	f.reportReplica("a", 3, func(*cairn.ReplicaHave) {})
	f.admitMirrors("a-2", "a-3")
	f.reportReplica("a", 1, func(*cairn.ReplicaHave) {})
	progress := cairn.ScrubProgress{Copies: copies}
	for _, id := range damaged {
		progress.Damage = progress.Damage.With(cairn.Damage{Replica: id})
	}
	f.mustApply(&fsm.StartScrub{Share: "a", Task: "scrub"}, &fsm.ReportScrub{Node: "n1", Task: "scrub", Progress: progress, IsComplete: true})
}

func TestDamagedReplicaIsRebuilt(t *testing.T) {
	type ids = []cairn.ReplicaID
	for name, c := range map[string]struct {
		copies  int64
		damaged ids
		mirrors ids
		want    []string
	}{
		"mirror":                     {3, ids{"a-2"}, ids{"a-2", "a-3"}, []string{"move a-2 to n2/p"}},
		"primary":                    {3, ids{"a-1"}, ids{"a-2", "a-3"}, []string{"promote a-2"}},
		"two replicas":               {3, ids{"a-2", "a-3"}, ids{"a-2", "a-3"}, nil},
		"lost blocks":                {3, ids{"a-2", ""}, ids{"a-2", "a-3"}, nil},
		"a replica was not scrubbed": {2, ids{"a-2"}, ids{"a-2", "a-3"}, nil},
		"a replica is out of sync":   {3, ids{"a-2"}, ids{"a-2"}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			repairTest(t, 3, func(f *fixture, start func() *Leader) {
				f.addDamagedVolume(c.copies, c.damaged...)
				f.admitMirrors(c.mirrors...)
				start()
				advanceTime(time.Minute)
				f.wantProposedCommands()
				advanceTime(rebuildAfter - time.Minute)
				f.wantProposedCommands(c.want...)
			})
		})
	}
}

func TestDamagedReplicaStaysWhileNeeded(t *testing.T) {
	for name, hasNewDamage := range map[string]bool{"the others stay good": false, "the primary finds damage": true} {
		t.Run(name, func(t *testing.T) {
			repairTest(t, 3, func(f *fixture, start func() *Leader) {
				f.addDamagedVolume(3, "a-2")
				start()
				advanceTime(rebuildAfter)
				if !f.View().MirrorSet("a").CanTakeOver("a-2") {
					f.Error("the replica has left before its replacement is in sync")
				}
				if hasNewDamage {
					f.mustApply(&fsm.ReportChecksums{Node: "n1", Replica: "a-1", BypassedBytes: 4096})
				}
				to := f.View().Replica(f.View().Move("a").To)
				f.reportReplicaRow(to, func(*cairn.ReplicaHave) {})
				f.admitMirrors("a-2", "a-3", to.ID)
				f.finishMove("a")
				if got := f.View().Replica("a-2").Want.Presence; (got == cairn.Present) != hasNewDamage {
					f.Errorf("the old replica should now be %v", got)
				}
			})
		})
	}
}
