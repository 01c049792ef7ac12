package openstack_test

import (
	"fmt"
	"testing"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func TestForcedRequestsKeepLockedSnapshots(t *testing.T) {
	t.Parallel()
	c := startCloud(t)
	ann := c.member("ann")
	share, volume := ann.createShare("docs"), ann.createVolume("db")
	ofShare := ann.createShareSnapshot(share, `"name": "safe"`)
	ofVolume := ann.expect(202, "POST /volume/v3/snapshots", fmt.Sprintf(`{"snapshot": {"volume_id": %q}}`, volume)).get("snapshot.id")
	ann.awaitField("/volume/v3/snapshots/"+ofVolume, "snapshot.status", "available")
	for _, id := range []string{ofShare, ofVolume} {
		_, err := c.api.Snapshots().LockSnapshot(t.Context(), &pb.LockSnapshotRequest{Snapshot: id, LockSeconds: 3600})
		c.must(err)
	}
	for _, s := range []*session{ann, c.admin} {
		for _, r := range [][2]string{
			{"POST /share/v2/snapshots/" + ofShare + "/action", `{"reset_status": {"status": "error"}}`},
			{"DELETE /share/v2/snapshots/" + ofShare, ""},
			{"POST /share/v2/snapshots/" + ofShare + "/action", `{"force_delete": null}`},
			{"POST /share/v2/snapshots/" + ofShare + "/action", `{"unmanage": null}`},
			{"POST /share/v2/shares/" + share + "/action", `{"force_delete": null}`},
			{"POST /share/v2/shares/" + share + "/action", `{"unmanage": null}`},
			{"POST /volume/v3/snapshots/" + ofVolume + "/action", `{"os-reset_status": {"status": "error"}}`},
			{"DELETE /volume/v3/snapshots/" + ofVolume, ""},
			{"POST /volume/v3/snapshots/" + ofVolume + "/action", `{"os-force_delete": {}}`},
			{"POST /volume/v3/snapshots/" + ofVolume + "/action", `{"os-unmanage": {}}`},
			{"POST /volume/v3/volumes/" + volume + "/action", `{"os-force_delete": {}}`},
			{"POST /volume/v3/volumes/" + volume + "/action", `{"os-unmanage": {}}`},
		} {
			got := s.do(r[0], r[1])
			t.Logf("%s %s: %d %s", r[0], r[1], got.status, got.body)
			if got.status >= 500 {
				t.Errorf("%s %s: got %d %s", r[0], r[1], got.status, got.body)
			}
		}
	}
	c.admin.expect(202, "DELETE /volume/v3/volumes/"+volume+"?cascade=true&force=true", "")
	ann.awaitGone("/volume/v3/volumes/" + volume)
	_, err := c.api.Shares().RestoreShare(t.Context(), &pb.RestoreShareRequest{Share: volume})
	c.must(err)
	for _, id := range []string{ofShare, ofVolume} {
		got, err := c.api.Snapshots().GetSnapshot(t.Context(), &pb.GetSnapshotRequest{Snapshot: id})
		if snap := got.GetSnapshot(); err != nil || snap.GetStatus() != "available" || snap.GetLockedUntil() == "" {
			t.Errorf("the snapshot is %v: %v", snap, err)
		}
	}
}
