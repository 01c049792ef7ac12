package server

import (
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
