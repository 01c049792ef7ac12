package scenarios

import (
	"context"
	"fmt"
	"strconv"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/chaos/model"
	cairnv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// collectGroupSnapshots reads the record numbers in each available group snapshot from the disks
// and adds them to f.
func (r *run) collectGroupSnapshots(ctx context.Context, f *model.Final, shares []*cairnv1.Share, snapshots []*cairnv1.Snapshot) error {
	if r.traffic.Group() == "" {
		return nil
	}
	resp, err := r.world.API.Groups().ListGroupSnapshots(ctx, &cairnv1.ListGroupSnapshotsRequest{Group: r.traffic.Group()})
	if err != nil {
		return err
	}
	for _, groupSnapshot := range resp.GetSnapshots() {
		if groupSnapshot.GetStatus() != string(cairn.GroupSnapshotAvailable) {
			continue
		}
		cut := model.GroupCut{Snapshot: groupSnapshot.GetName()}
		for _, member := range groupSnapshot.GetMembers() {
			for _, snap := range snapshots {
				if snap.GetId() != member.GetSnapshot() {
					continue
				}
				// The first replica is the active one.
				files, err := fileChecksums(r.snapshotDir(findShare(shares, snap.GetShare()).GetReplicas()[0], snap))
				if err != nil {
					return err
				}
				for name := range files {
					n, err := strconv.ParseInt(name, 10, 64)
					if err != nil {
						return fmt.Errorf("snapshot %s of the group: %w", groupSnapshot.GetName(), err)
					}
					cut.Records = append(cut.Records, n)
				}
			}
		}
		f.Groups = append(f.Groups, cut)
	}
	return nil
}
