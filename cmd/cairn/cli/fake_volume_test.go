package cli

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/errs"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// newTestVolume returns the test volume "db", which is not attached.
func newTestVolume() *pb.Share {
	return &pb.Share{
		Id: dbID, Project: "default", Name: "db", Format: "block", Protocol: "nbd", Type: "volume", Size: 2 << 30, Status: "available", ManilaStatus: "available",
		Locations: []*pb.ExportLocation{{Url: "nbds://10.0.0.1:10809/" + dbID, Preferred: true}},
		Replicas:  []*pb.Replica{{Id: "r3", Node: "n1", Pool: "data", State: "active", Epoch: 1, Settled: true}},
		CreatedAt: timestampAgo(4 * time.Hour),
	}
}

func (srv *fakeServer) switchVolumeToISCSI() {
	for _, share := range srv.shares {
		if share.GetId() == dbID {
			share.Protocol = string(cairn.ProtocolISCSI)
		}
	}
}

// AttachVolume simulates an export failure for the host "nobody".
func (srv *fakeServer) AttachVolume(_ context.Context, in *pb.AttachVolumeRequest) (*pb.AttachVolumeResponse, error) {
	return withLock(srv, func() (*pb.AttachVolumeResponse, error) {
		volume, err := srv.findShare("volume/" + in.GetVolume())
		if err != nil {
			return nil, err
		}
		attachment := &pb.Attachment{Id: webID, Volume: volume.GetId(), Host: in.GetHost(), Level: in.GetLevel(), State: "applying", CreatedAt: timestampAgo(0), Initiator: in.GetInitiator()}
		if !in.GetMutation().GetDryRun() {
			srv.attachments = append(srv.attachments, attachment)
			end := map[bool]string{true: "error", false: "active"}[in.GetHost() == "nobody"]
			srv.pendingSteps = append(srv.pendingSteps,
				func() { attachment.Urls = []string{"nbds://10.0.0.1:10809/" + dbID + "/secret"} }, func() { attachment.State = end })
		}
		return &pb.AttachVolumeResponse{Attachment: proto.Clone(attachment).(*pb.Attachment), Event: srv.lastEventSeq()}, nil
	})
}

// DetachVolume accepts only the host "web2", whose attachment disappears at the next poll.
func (srv *fakeServer) DetachVolume(_ context.Context, in *pb.DetachVolumeRequest) (*pb.DetachVolumeResponse, error) {
	return withLock(srv, func() (*pb.DetachVolumeResponse, error) {
		if in.GetHost() != "web2" {
			return nil, errs.ToStatus(fmt.Errorf("volume/db: is not attached to host %q; it is attached to web2: %w", in.GetHost(), cairn.ErrNotFound))
		}
		if !in.GetMutation().GetDryRun() {
			srv.attachments = append(srv.attachments, &pb.Attachment{Id: webID, Volume: dbID, Host: "web2", Level: "rw", State: "denying", CreatedAt: timestampAgo(time.Hour)})
			srv.pendingSteps = append(srv.pendingSteps, func() { srv.attachments = nil })
		}
		return &pb.DetachVolumeResponse{Id: webID, Host: "web2", Event: srv.lastEventSeq()}, nil
	})
}

func (srv *fakeServer) ListAttachments(_ context.Context, in *pb.ListAttachmentsRequest) (*pb.ListAttachmentsResponse, error) {
	return withLock(srv, func() (*pb.ListAttachmentsResponse, error) {
		if _, err := srv.findShare("volume/" + in.GetVolume()); err != nil {
			return nil, err
		}
		resp := &pb.ListAttachmentsResponse{Attachments: slices.Clone(srv.attachments)}
		for i, attachment := range resp.GetAttachments() {
			resp.Attachments[i] = proto.Clone(attachment).(*pb.Attachment)
		}
		srv.applyNextStateChange(dbID)
		return resp, nil
	})
}
