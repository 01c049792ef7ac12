package systemtest

import (
	"context"
	"testing"

	"github.com/container-storage-interface/spec/lib/go/csi"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/testkit/csitest"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestCSIWorksWhileOneOfThreeNodesIsDown(t *testing.T) {
	t.Parallel()
	s, ctx := startCluster(t, 3).startCSI(), t.Context()
	mirrored := func(name string) csitest.Claim {
		claim := newClaim(name, "block", 4)
		claim.Class = map[string]string{"type": cairn.MirroredType}
		return claim
	}
	old := s.Create(mirrored("old"))
	snapshot := s.Snapshot(old, "before")
	victim := s.pickFollower(s.Servers()[1:])
	s.mustSucceed(victim.Kill())
	s.waitUntil(syncTimeout, "the node to be down, and the volume to be served", func(ctx context.Context) (bool, error) {
		response, err := s.admin().Nodes().GetNode(ctx, &cairnv1.GetNodeRequest{Node: victim.Name})
		return response.GetNode().GetState() == string(cairn.NodeDown) && s.show(old).GetFault() == nil, err
	})

	if response, err := s.GetCapacity(ctx, &csi.GetCapacityRequest{}); err != nil || response.GetAvailableCapacity() == 0 {
		t.Errorf("capacity: %v, %v", response, err)
	}
	restored, cloned := mirrored("restored"), mirrored("cloned")
	restored.Snapshot, cloned.Clone = snapshot, old.ID
	for _, claim := range []csitest.Claim{mirrored("new"), restored, cloned} {
		if share := s.show(s.Create(claim)); len(share.GetReplicas()) != 2 || share.GetDesiredReplicas() != 3 {
			t.Errorf("%s: %v", claim.Name, share)
		}
	}
	_, err := s.ControllerExpandVolume(ctx, &csi.ControllerExpandVolumeRequest{VolumeId: old.ID, CapacityRange: &csi.CapacityRange{RequiredBytes: 8 << 20}})
	csitest.Must(t, err)
	for _, id := range []string{snapshot, s.Snapshot(old, "after")} {
		_, err = s.DeleteSnapshot(ctx, &csi.DeleteSnapshotRequest{SnapshotId: id})
		csitest.Must(t, err)
	}
	s.Delete(old)
}
