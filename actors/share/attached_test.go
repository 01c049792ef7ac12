package share

import (
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

func TestAttachedSnapshotDoesNotExpire(t *testing.T) {
	f := newFixture(t)
	f.mustApply(&fsm.CreateShare{
		Share: cairn.Share{
			ID: "v", Project: cairn.DefaultProject, Name: "db", Format: cairn.FormatBlock, Protocol: cairn.ProtocolNBD, Type: cairn.VolumeType, Size: 1 << 20,
		},
		Replicas: []fsm.Placement{{ID: "r3", Pool: "n1/data"}},
	})
	f.reportReplicasConverged()
	f.mustApply(&fsm.SetSchedule{Share: "v", Schedule: cairn.Schedule{When: "1h", Keep: "1"}})
	for _, id := range []cairn.SnapshotID{"old", "new"} {
		f.mustApply(&fsm.CutScheduled{Node: "n1", After: f.View().Share("v").Scheduled, Snapshot: cairn.Snapshot{ID: id, Share: "v", Name: string(id)}})
		f.reportReplicasConverged()
	}
	isExpiring := func() bool {
		steps := Plan(f.View(), f.View().Share("v"), Input{Node: "n1", Now: f.now, NewID: f.first.NewID}).Steps
		return slices.ContainsFunc(steps, func(s Step) bool { return s.Action == ExpireSnapshot })
	}
	_, secret := cairn.AttachmentSecret(nil, "h")
	f.mustApply(&fsm.AllowAccess{Rule: cairn.AccessRule{ID: "h", Share: "v", Snapshot: "old", Kind: cairn.AccessHost, Who: "web1", Level: cairn.AccessRO, Secret: secret}})
	if isExpiring() {
		t.Error("an attached snapshot expires")
	}
	if f.mustApply(&fsm.DenyAccess{Rule: "h"}); !isExpiring() {
		t.Error("a detached snapshot does not expire")
	}
}
