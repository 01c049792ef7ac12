package server

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// shouldUseRecycleBin reports whether a deleted share goes to the recycle bin. The bin is used only
// after every node has been upgraded, because older nodes would keep exporting a share in the bin.
func shouldUseRecycleBin(v *fsm.View, now bool) bool {
	return !now && v.CommandVersion() >= fsm.Version(&fsm.DeleteShare{Recycle: true})
}

// DeleteShare moves a share to the recycle bin, or deletes it permanently.
func (s *shareService) DeleteShare(ctx context.Context, req *pb.DeleteShareRequest) (*pb.DeleteShareResponse, error) {
	caller := callerOf(ctx)
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			if u := caller.findUnplaced(v, req.GetShare()); u != nil {
				return &fsm.DeleteShare{ID: u.ID}, nil
			}
			share, err := caller.findShare(v, req.GetShare(), req.GetProject())
			if errors.Is(err, cairn.ErrNotFound) && req.GetNow() {
				if share, lookupErr := caller.findDeletedShare(v, req.GetShare(), req.GetProject()); lookupErr == nil {
					return &fsm.DeleteShare{ID: share.ID, Binned: share.Bin.At}, nil
				}
			}
			if err != nil {
				return nil, err
			}
			// A share in the recycle bin is still found until its nodes have unexported it.
			if req.GetNow() && share.Bin.At != 0 {
				return &fsm.DeleteShare{ID: share.ID, Binned: share.Bin.At}, nil
			}
			return &fsm.DeleteShare{ID: share.ID, Snapshots: req.GetSnapshots(), Recycle: shouldUseRecycleBin(v, req.GetNow()), LeaveGroup: req.GetLeaveGroup() && share.Group != ""}, nil
		},
		replay: func(id string) fsm.Command { return &fsm.DeleteShare{ID: cairn.ShareID(id)} },
	})
	if err != nil {
		return nil, err
	}
	return &pb.DeleteShareResponse{Id: out.id, Event: out.view.LastEvent(), Task: out.taskPB()}, nil
}

// RestoreShare restores a share from the recycle bin.
func (s *shareService) RestoreShare(ctx context.Context, req *pb.RestoreShareRequest) (*pb.RestoreShareResponse, error) {
	if req.GetName() != "" {
		if err := checkName(cairn.KindShare, req.GetName()); err != nil {
			return nil, err
		}
	}
	caller := callerOf(ctx)
	var found *cairn.Share
	command := func(id string) fsm.Command { return &fsm.RestoreShare{ID: cairn.ShareID(id), Name: req.GetName()} }
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (_ fsm.Command, err error) {
			if found, err = caller.findDeletedShare(v, req.GetShare(), req.GetProject()); err != nil {
				return nil, err
			}
			return command(string(found.ID)), nil
		},
		replay: command,
	})
	if err != nil {
		return nil, err
	}
	if out.isDryRun && found != nil {
		restored := *found
		restored.Bin = cairn.Bin{}
		if req.GetName() != "" {
			restored.Name = req.GetName()
		}
		share := sharePB(out.view, &restored, out.view.Task(restored.ID))
		return &pb.RestoreShareResponse{Share: share, Notes: append(smbNameNotes(out.view, share), restoredAddressNotes(out.view, found)...)}, nil
	}
	share, err := lookUpSharePB(out.view, out.id)
	notes := append(smbNameNotes(out.view, share), restoredAddressNotes(out.view, out.view.Share(cairn.ShareID(out.id)))...)
	return &pb.RestoreShareResponse{Share: share, Event: out.view.LastEvent(), Task: out.taskPB(), Notes: notes}, err
}

// findDeletedShare is like findShare for restorable shares in the recycle bin. If several have the
// name, it returns the most recently deleted one.
func (c *caller) findDeletedShare(v *fsm.View, text, project string) (*cairn.Share, error) {
	kind, name := cairn.KindShare, strings.TrimPrefix(text, string(cairn.KindShare)+"/")
	if volume, ok := strings.CutPrefix(text, string(cairn.KindVolume)+"/"); ok {
		kind, name = cairn.KindVolume, volume
	}
	if isID(name) {
		s := v.Share(cairn.ShareID(strings.ToLower(name)))
		if s != nil && c.canSee(s.Project) && s.Bin.At != 0 && s.Status == cairn.StatusAvailable && (s.IsVolume() || kind == cairn.KindShare) {
			return s, nil
		}
		return nil, fmt.Errorf("%s %s: is not in the recycle bin: %w", kind, name, cairn.ErrNotFound)
	}
	in, err := c.resolveProject(project)
	if err != nil {
		return nil, err
	}
	if s := findDeletedShareByName(v, in, kind, name); s != nil {
		return s, nil
	}
	return nil, cairn.CauseNotInBin.Wrap(fmt.Errorf("%s %s: not in the recycle bin of project %s: %w", kind, quoteTruncated(name), in, cairn.ErrNotFound), kind, in)
}

func findDeletedShareByName(v *fsm.View, project cairn.ProjectID, kind cairn.Kind, name string) *cairn.Share {
	// Look up the name among both file and block shares. In Cairn's first release, a block share
	// was not necessarily a volume.
	for _, format := range []cairn.Format{cairn.FormatFiles, cairn.FormatBlock} {
		if s := v.DeletedByName(project, format, name); s != nil && s.Ref().Kind == kind {
			return s
		}
	}
	return nil
}
