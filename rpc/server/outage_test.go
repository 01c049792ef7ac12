package server

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestNewVolumesWarnWhileNodeIsDown(t *testing.T) {
	const warning = "2 of 3 replicas"
	c := newTestCluster(t, 3)
	c.serveVolumes("dir", "dir", "dir")
	c.mustApply(&fsm.SetNodeState{Node: c.machine.View().NodeByName("n3").ID, State: cairn.NodeDown})
	api, ctx := c.adminClient(), t.Context()
	for _, isDryRun := range []bool{true, false, false} { // The last request finds the volume.
		created, err := api.Shares().CreateShare(ctx, &pb.CreateShareRequest{Name: "db", Size: gib, Type: cairn.MirroredType, Mutation: &pb.Mutation{DryRun: isDryRun}})
		c.expectNote(created, err, warning)
	}
	restored, err := api.Backups().RestoreBackup(ctx, &pb.RestoreBackupRequest{
		Name: "copy", Repository: "offsite", Id: "b1", NoWait: true,
		Backup: &pb.Backup{Id: "b1", Share: "volume/db", Size: gib, Type: cairn.MirroredType},
	})
	c.expectNote(restored, err, warning)
	imported, err := api.Volumes().ImportVolume(ctx, &pb.ImportVolumeRequest{Name: "image", Size: gib, Type: cairn.MirroredType})
	c.expectNote(imported, err, warning)
	if capacity, err := api.Quotas().GetCapacity(ctx, &pb.GetCapacityRequest{Type: cairn.MirroredType}); err != nil || capacity.GetLargest() < gib {
		t.Errorf("capacity %v (%v)", capacity, err)
	}
}

func TestRetypeGivesReplicasOfType(t *testing.T) {
	for name, test := range map[string]struct {
		typeName, down, standby string
		requested               int32
		want                    string // "" if the request is rejected
		isIncomplete            bool
	}{
		"asynchronous":           {typeName: cairn.ReplicatedVolumeType, want: "1 of 2", isIncomplete: true},
		"asynchronous, only one": {typeName: cairn.ReplicatedVolumeType, requested: 1, want: "1 of 1"},
		"synchronous":            {typeName: cairn.MirroredType, want: "3 of 3"},
		"node is down":           {typeName: cairn.MirroredType, down: "n3", want: "2 of 3", isIncomplete: true},
		"standby is down":        {typeName: cairn.MirroredType, down: "n3", standby: "n3", want: "3 of 3"},
		"fewer than min_copies":  {typeName: cairn.MirroredType, down: "n2 n3"},
		"too few nodes":          {typeName: cairn.MirroredType, down: "n3", requested: 4},
	} {
		t.Run(name, func(t *testing.T) {
			c := newTestCluster(t, 3)
			c.serveVolumes("dir", "dir", "dir")
			shares := c.adminClient().Shares()
			created, err := shares.CreateShare(t.Context(), &pb.CreateShareRequest{Name: "db", Size: gib, Type: cairn.VolumeType, Protocol: "nbd", Pool: "n1/data"})
			if err != nil {
				t.Fatal(err)
			}
			id := created.GetShare().GetId()
			if c.reconcileReplicas(); test.standby != "" {
				c.mustApply(&fsm.AddReplica{Share: cairn.ShareID(id), Replica: fsm.Placement{ID: "standby", Pool: cairn.MakePoolID(c.nodeByName(test.standby).id, "data")}})
			}
			for node := range strings.FieldsSeq(test.down) {
				c.mustApply(&fsm.SetNodeState{Node: c.nodeByName(node).id, State: cairn.NodeDown})
			}
			retyped, err := shares.RetypeShare(t.Context(), &pb.RetypeShareRequest{Share: id, Type: test.typeName, Replicas: test.requested})
			got, warnings := "", retyped.GetTask().GetWarnings()
			if err == nil {
				got = fmt.Sprintf("%d of %d", len(retyped.GetShare().GetReplicas()), retyped.GetShare().GetDesiredReplicas())
			}
			if got != test.want || (len(warnings) > 0) != test.isIncomplete {
				t.Errorf("got %q with the warnings %q (%v), want %q", got, warnings, err, test.want)
			}
		})
	}
}
