package server

import (
	"context"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// findVolumeSnapshot is findSnapshot for the snapshot of a volume.
func (c *caller) findVolumeSnapshot(v *fsm.View, text, volume, project string) (*cairn.Snapshot, error) {
	snap, err := c.findSnapshot(v, text, qualifyVolumeName(volume), project)
	if err == nil && !v.Share(snap.Share).IsVolume() {
		return nil, fmt.Errorf("%s: belongs to a file share; give clients access to it with a rule: %w", snap.Ref(), cairn.ErrInvalid)
	}
	return snap, err
}

// AttachSnapshot lets a host read a snapshot of a volume.
func (s *volumeService) AttachSnapshot(ctx context.Context, req *pb.AttachSnapshotRequest) (*pb.AttachSnapshotResponse, error) {
	rule := cairn.AccessRule{ID: cairn.RuleID(newID()), Kind: cairn.AccessHost, Who: req.GetHost(), Level: cairn.AccessRO, ReplaysWrites: req.GetIsRelay()}
	if err := cairn.CheckName("host", rule.Who); err != nil {
		return nil, err
	}
	_, rule.Secret = s.attachmentSecret(rule.ID)
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			snap, err := callerOf(ctx).findVolumeSnapshot(v, req.GetSnapshot(), req.GetVolume(), req.GetProject())
			if err != nil {
				return nil, err
			}
			if v.CommandVersion() < fsm.SnapshotAttachmentsVersion {
				return nil, fmt.Errorf("%s: can be attached when every node is upgraded: %w", snap.Ref(), cairn.ErrPrecondition)
			}
			rule.Share, rule.Snapshot = snap.Share, snap.ID
			return &fsm.AllowAccess{Rule: rule}, nil
		},
		replay: func(string) fsm.Command { return &fsm.AllowAccess{Rule: rule} },
	})
	if err != nil {
		return nil, err
	}
	row, err := s.committedAttachment(out, &rule)
	if err != nil {
		return nil, err
	}
	v, err := s.viewWithChange(ctx, out)
	if err != nil {
		return nil, err
	}
	attachment, err := s.attachmentPB(out.view, row, !out.isDryRun)
	if err != nil {
		return nil, err
	}
	return &pb.AttachSnapshotResponse{
		Attachment: attachment, Event: out.view.LastEvent(), Task: out.taskPB(), Notes: s.attachmentAddressNotes(v, row),
	}, nil
}

// DetachSnapshot revokes a host's access to a snapshot.
func (s *volumeService) DetachSnapshot(ctx context.Context, req *pb.DetachSnapshotRequest) (*pb.DetachSnapshotResponse, error) {
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			snap, err := callerOf(ctx).findVolumeSnapshot(v, req.GetSnapshot(), req.GetVolume(), req.GetProject())
			if err != nil {
				return nil, err
			}
			found, err := findAttachment(snap.Ref(), v.RulesOf(snap.Share, snap.ID), req.GetHost())
			if err != nil {
				return nil, err
			}
			return &fsm.DenyAccess{Rule: found.ID}, nil
		},
		replay: func(id string) fsm.Command { return &fsm.DenyAccess{Rule: cairn.RuleID(id)} },
	})
	if err != nil {
		return nil, err
	}
	return &pb.DetachSnapshotResponse{Id: out.id, Event: out.view.LastEvent(), Task: out.taskPB()}, nil
}

// ListSnapshotAttachments returns a snapshot's attachments. Readers do not receive the secrets.
func (s *volumeService) ListSnapshotAttachments(ctx context.Context, req *pb.ListSnapshotAttachmentsRequest) (*pb.ListSnapshotAttachmentsResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	snap, err := callerOf(ctx).findVolumeSnapshot(v, req.GetSnapshot(), req.GetVolume(), req.GetProject())
	if err != nil {
		return nil, err
	}
	all, err := s.attachmentsPB(v, callerOf(ctx), v.Share(snap.Share), snap.ID)
	if err != nil {
		return nil, err
	}
	return &pb.ListSnapshotAttachmentsResponse{Attachments: all}, nil
}
