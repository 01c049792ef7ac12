package server

import (
	"cmp"
	"context"
	"fmt"
	"iter"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

type snapshotService struct {
	pb.UnimplementedSnapshotServiceServer
	*Server
}

// CreateSnapshot starts taking a snapshot of a share.
func (s *snapshotService) CreateSnapshot(ctx context.Context, req *pb.CreateSnapshotRequest) (*pb.CreateSnapshotResponse, error) {
	if err := checkName(cairn.KindSnapshot, req.GetName()); err != nil {
		return nil, err
	}
	if err := checkDetails(req.GetDisplayName(), req.GetDescription(), req.GetMetadata(), req.GetAnnotations()); err != nil {
		return nil, err
	}
	lock, err := parseLock(req.GetLockSeconds())
	if err != nil {
		return nil, err
	}
	row := cairn.Snapshot{
		ID: cairn.SnapshotID(newID()), Name: req.GetName(), Description: req.GetDescription(), Metadata: req.GetMetadata(),
		DisplayName: req.DisplayName, Annotations: nilIfEmpty(req.GetAnnotations()), LockedFor: lock,
	}
	command := func(id cairn.ShareID) fsm.Command {
		snap := row
		snap.Share = id
		return &fsm.CreateSnapshot{Snapshot: snap}
	}
	out, share, err := s.commitShareCommand(ctx, req.GetMutation(), req.GetShare(), req.GetProject(),
		func(_ *fsm.View, share *cairn.Share) (fsm.Command, error) { return command(share.ID), nil }, command)
	if err != nil {
		return nil, err
	}
	snap, err := s.createdSnapshotPB(out, share, row)
	return &pb.CreateSnapshotResponse{Snapshot: snap, Event: out.view.LastEvent(), Task: out.taskPB()}, err
}

// createdSnapshotPB returns the newly created snapshot or, for a dry run, the snapshot that would
// be created from row.
func (s *snapshotService) createdSnapshotPB(out outcome, share *cairn.Share, row cairn.Snapshot) (*pb.Snapshot, error) {
	snap := out.view.Snapshot(cairn.SnapshotID(out.id))
	switch {
	case snap == nil && out.isDryRun:
		row.Share, row.Project, row.Size, row.Status, row.CreatedAt = share.ID, share.Project, share.Size, cairn.StatusCreating, s.nowNanos()
		if snap = &row; row.LockedFor != 0 {
			row.LockedUntil = row.CreatedAt + int64(row.LockedFor)
		}
	case snap == nil:
		return nil, objectDeletedError(cairn.KindSnapshot, out.id)
	}
	return snapshotPB(out.view, snap), nil
}

// GetSnapshot returns one snapshot.
func (s *snapshotService) GetSnapshot(ctx context.Context, req *pb.GetSnapshotRequest) (*pb.GetSnapshotResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	snap, err := callerOf(ctx).findSnapshot(v, req.GetSnapshot(), req.GetShare(), req.GetProject())
	if err != nil {
		return nil, err
	}
	response := &pb.GetSnapshotResponse{Snapshot: snapshotPB(v, snap), Event: v.LastEvent()}
	s.addSnapshotUsage(ctx, v, req.GetRead(), response.GetSnapshot())
	return response, nil
}

// ListSnapshots returns a page of snapshots.
func (s *snapshotService) ListSnapshots(ctx context.Context, req *pb.ListSnapshotsRequest) (*pb.ListSnapshotsResponse, error) {
	caller := callerOf(ctx)
	project, err := caller.resolveMultiProjectList(req.GetProject())
	if err != nil {
		return nil, err
	}
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	rows := snapshotsOf(v, filter(sharesFromPageToken(v, project, req.GetPageToken()), caller.canSeeShare))
	if req.GetShare() != "" {
		share, err := caller.findShare(v, req.GetShare(), string(project))
		if err != nil {
			return nil, err
		}
		rows = v.SnapshotsOf(share.ID)
	}
	key := func(snap *cairn.Snapshot) string {
		return fmt.Sprintf("%s\x00%s\x00%s\x00%020d", snap.Project, v.Share(snap.Share).Name, snap.Share, snap.Order)
	}
	snaps, next, err := paginate(rows, req.GetPageSize(), req.GetPageToken(), key,
		func(snap *cairn.Snapshot) *pb.Snapshot { return snapshotPB(v, snap) })
	s.addSnapshotUsage(ctx, v, req.GetRead(), snaps...)
	return &pb.ListSnapshotsResponse{Snapshots: snaps, NextPageToken: next}, err
}

// snapshotsOf yields the snapshots of each share in turn, oldest first.
func snapshotsOf(v *fsm.View, shares iter.Seq[*cairn.Share]) iter.Seq[*cairn.Snapshot] {
	return func(yield func(*cairn.Snapshot) bool) {
		for share := range shares {
			for snap := range v.SnapshotsOf(share.ID) {
				if !yield(snap) {
					return
				}
			}
		}
	}
}

// UpdateSnapshot changes a snapshot's display name, description or metadata.
func (s *snapshotService) UpdateSnapshot(ctx context.Context, req *pb.UpdateSnapshotRequest) (*pb.UpdateSnapshotResponse, error) {
	if err := cmp.Or(checkDetails(req.GetDisplayName(), req.GetDescription(), nil, nil), checkPairsUpdate("metadata", req.GetSetMetadata(), req.GetRemoveMetadata())); err != nil {
		return nil, err
	}
	command := func(id string) fsm.Command {
		return &fsm.UpdateSnapshot{
			ID: cairn.SnapshotID(id), DisplayName: req.DisplayName, Description: req.Description, SetMetadata: req.GetSetMetadata(), RemoveMetadata: req.GetRemoveMetadata(),
		}
	}
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			snap, err := callerOf(ctx).findSnapshot(v, req.GetSnapshot(), req.GetShare(), req.GetProject())
			if err != nil {
				return nil, err
			}
			return command(string(snap.ID)), nil
		},
		replay: command,
	})
	if err != nil {
		return nil, err
	}
	snap := out.view.Snapshot(cairn.SnapshotID(out.id))
	if snap == nil {
		return nil, objectDeletedError(cairn.KindSnapshot, out.id)
	}
	row := *snap
	if out.isDryRun {
		row.DisplayName, row.Description = cmp.Or(req.DisplayName, snap.DisplayName), *cmp.Or(req.Description, &snap.Description)
		row.Metadata = updatedPairs(snap.Metadata, req.GetSetMetadata(), req.GetRemoveMetadata())
	}
	return &pb.UpdateSnapshotResponse{Snapshot: snapshotPB(out.view, &row)}, nil
}

// DeleteSnapshot starts deleting a snapshot.
func (s *snapshotService) DeleteSnapshot(ctx context.Context, req *pb.DeleteSnapshotRequest) (*pb.DeleteSnapshotResponse, error) {
	caller := callerOf(ctx)
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			snap, err := caller.findSnapshot(v, req.GetSnapshot(), req.GetShare(), req.GetProject())
			if err != nil {
				return nil, err
			}
			return &fsm.DeleteSnapshot{ID: snap.ID}, nil
		},
		replay: func(id string) fsm.Command { return &fsm.DeleteSnapshot{ID: cairn.SnapshotID(id)} },
	})
	if err != nil {
		return nil, err
	}
	return &pb.DeleteSnapshotResponse{Id: out.id, Event: out.view.LastEvent(), Task: out.taskPB()}, nil
}

// ManageSnapshot adopts a snapshot that already exists in a share's pool.
func (s *snapshotService) ManageSnapshot(ctx context.Context, req *pb.ManageSnapshotRequest) (*pb.ManageSnapshotResponse, error) {
	name := cmp.Or(req.GetName(), req.GetObject())
	if err := cairn.CheckObjectName("object", req.GetObject()); err != nil {
		return nil, err
	}
	if err := checkName(cairn.KindSnapshot, name); err != nil {
		return nil, err
	}
	if err := checkDetails(req.GetDisplayName(), req.GetDescription(), req.GetMetadata(), req.GetAnnotations()); err != nil {
		return nil, err
	}
	id, err := parseOrGenerateID(cairn.KindSnapshot, req.GetId())
	if err != nil {
		return nil, err
	}
	row := cairn.Snapshot{
		ID: cairn.SnapshotID(id), Name: name, Description: req.GetDescription(), Metadata: req.GetMetadata(),
		DisplayName: req.DisplayName, Annotations: nilIfEmpty(req.GetAnnotations()),
	}
	command := func(id cairn.ShareID) fsm.Command {
		snap := row
		snap.Share = id
		return &fsm.ManageSnapshot{Snapshot: snap, Object: req.GetObject()}
	}
	out, share, err := s.commitShareCommand(ctx, req.GetMutation(), req.GetShare(), req.GetProject(),
		func(_ *fsm.View, share *cairn.Share) (fsm.Command, error) { return command(share.ID), nil }, command)
	if err != nil {
		return nil, err
	}
	snap, err := s.createdSnapshotPB(out, share, row)
	return &pb.ManageSnapshotResponse{Snapshot: snap, Event: out.view.LastEvent(), Task: out.taskPB()}, err
}

// UnmanageSnapshot removes a snapshot from the cluster but leaves its data in the pool.
func (s *snapshotService) UnmanageSnapshot(ctx context.Context, req *pb.UnmanageSnapshotRequest) (*pb.UnmanageSnapshotResponse, error) {
	caller, object := callerOf(ctx), ""
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			snap, err := caller.findSnapshot(v, req.GetSnapshot(), req.GetShare(), req.GetProject())
			if err != nil {
				return nil, err
			}
			object = cmp.Or(req.GetObject(), v.NameAfterUnmanage(snap))
			return &fsm.UnmanageSnapshot{ID: snap.ID, Object: req.GetObject()}, nil
		},
		replay: func(id string) fsm.Command { return &fsm.UnmanageSnapshot{ID: cairn.SnapshotID(id)} },
	})
	if err != nil {
		return nil, err
	}
	return &pb.UnmanageSnapshotResponse{Id: out.id, Object: object, Event: out.view.LastEvent(), Task: out.taskPB()}, nil
}
