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

// recycles reports whether deleted shares can go to the recycle bin: every node has to know that they are not to be served.
func recycles(v *fsm.View, now bool) bool {
	return !now && v.CommandVersion() >= fsm.Version(&fsm.DeleteShare{Recycle: true})
}

// DeleteShare is described in the proto file.
func (s *shareService) DeleteShare(ctx context.Context, req *pb.DeleteShareRequest) (*pb.DeleteShareResponse, error) {
	caller := callerOf(ctx)
	out, err := s.commit(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			share, err := caller.share(v, req.GetShare(), req.GetProject())
			if errors.Is(err, cairn.ErrNotFound) && req.GetNow() {
				if share, binned := caller.deleted(v, req.GetShare(), req.GetProject()); binned == nil {
					return &fsm.DeleteShare{ID: share.ID, Binned: share.Bin.At}, nil
				}
			}
			if err != nil {
				return nil, err
			}
			return &fsm.DeleteShare{ID: share.ID, Snapshots: req.GetSnapshots(), Recycle: recycles(v, req.GetNow())}, nil
		},
		again: func(id string) fsm.Command { return &fsm.DeleteShare{ID: cairn.ShareID(id)} },
	})
	if err != nil {
		return nil, err
	}
	return &pb.DeleteShareResponse{Id: out.id, Event: out.view.LastEvent(), Task: out.taskPB()}, nil
}

// RestoreShare is described in the proto file.
func (s *shareService) RestoreShare(ctx context.Context, req *pb.RestoreShareRequest) (*pb.RestoreShareResponse, error) {
	if req.GetName() != "" {
		if err := checkName(cairn.KindShare, req.GetName()); err != nil {
			return nil, err
		}
	}
	caller := callerOf(ctx)
	var found *cairn.Share
	command := func(id string) fsm.Command { return &fsm.RestoreShare{ID: cairn.ShareID(id), Name: req.GetName()} }
	out, err := s.commit(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (_ fsm.Command, err error) {
			if found, err = caller.deleted(v, req.GetShare(), req.GetProject()); err != nil {
				return nil, err
			}
			return command(string(found.ID)), nil
		},
		again: command,
	})
	if err != nil {
		return nil, err
	}
	if out.dry && found != nil {
		back := *found
		back.Bin = cairn.Bin{}
		if req.GetName() != "" {
			back.Name = req.GetName()
		}
		return &pb.RestoreShareResponse{Share: sharePB(out.view, &back, out.view.Task(back.ID))}, nil
	}
	share, err := storedShare(out.view, out.id)
	return &pb.RestoreShareResponse{Share: share, Event: out.view.LastEvent(), Task: out.taskPB()}, err
}

// deleted finds a share that can be restored, as share finds those that exist: of several of a name the one that was deleted last.
func (c *caller) deleted(v *fsm.View, text, project string) (*cairn.Share, error) {
	kind, name := cairn.KindShare, strings.TrimPrefix(text, string(cairn.KindShare)+"/")
	if volume, ok := strings.CutPrefix(text, string(cairn.KindVolume)+"/"); ok {
		kind, name = cairn.KindVolume, volume
	}
	if isID(name) {
		s := v.Share(cairn.ShareID(strings.ToLower(name)))
		if s != nil && c.sees(s.Project) && s.Bin.At != 0 && s.Status == cairn.StatusAvailable && (s.Volume() || kind == cairn.KindShare) {
			return s, nil
		}
		return nil, fmt.Errorf("%s %s: is not in the recycle bin: %w", kind, name, cairn.ErrNotFound)
	}
	in, err := c.project(project)
	if err != nil {
		return nil, err
	}
	if s := deletedByName(v, in, kind, name); s != nil {
		return s, nil
	}
	return nil, cairn.CauseNotInBin.Wrap(fmt.Errorf("%s %s: the recycle bin of project %s has none with that name: %w", kind, shown(name), in, cairn.ErrNotFound), kind, in)
}

func deletedByName(v *fsm.View, project cairn.ProjectID, kind cairn.Kind, name string) *cairn.Share {
	for _, format := range []cairn.Format{cairn.FormatFiles, cairn.FormatBlock} { // the first release made shares of the second one that are no volumes
		if s := v.DeletedByName(project, format, name); s != nil && s.Ref().Kind == kind {
			return s
		}
	}
	return nil
}
