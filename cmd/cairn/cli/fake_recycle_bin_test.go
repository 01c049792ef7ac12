package cli

import (
	"context"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// newDeletedShare returns a deleted share that can still be restored.
func newDeletedShare() *pb.Share {
	share := newHealthyTestShare()
	share.Id, share.Name, share.Status, share.ManilaStatus = webID, "old", "deleted", "deleted"
	share.DeletedAt, share.RestorableUntil = timestampAgo(5*time.Minute), timestampAgo(-6*24*time.Hour)
	return share
}

func (srv *fakeServer) RestoreShare(_ context.Context, in *pb.RestoreShareRequest) (*pb.RestoreShareResponse, error) {
	return withLock(srv, func() (*pb.RestoreShareResponse, error) {
		if in.GetShare() != "old" {
			return nil, fmt.Errorf("share %q: the recycle bin of project default has none with that name; see `cairn share list --deleted`: %w", in.GetShare(), cairn.ErrNotFound)
		}
		share := newDeletedShare()
		share.Status, share.ManilaStatus, share.DeletedAt, share.RestorableUntil = "available", "available", "", ""
		if in.GetName() != "" {
			share.Name = in.GetName()
		}
		if !in.GetMutation().GetDryRun() {
			srv.shares = append(srv.shares, share)
		}
		return &pb.RestoreShareResponse{Share: share, Event: srv.lastEventSeq()}, nil
	})
}
