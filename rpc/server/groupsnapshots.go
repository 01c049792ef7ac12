package server

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// findGroupSnapshot finds a group snapshot by ID, or by name within a group.
func (c *caller) findGroupSnapshot(v *fsm.View, text, group, project string) (*cairn.GroupSnapshot, error) {
	if text == "" {
		return nil, fmt.Errorf("group snapshot: name or ID is missing: %w", cairn.ErrInvalid)
	}
	if isID(text) {
		if groupSnap := v.GroupSnapshot(cairn.GroupSnapshotID(strings.ToLower(text))); groupSnap != nil && c.canSee(groupSnap.Project) {
			return groupSnap, nil
		}
		return nil, fmt.Errorf("group snapshot %s: %w", text, cairn.ErrNotFound)
	}
	in, err := c.findGroup(v, group, project)
	if err != nil {
		return nil, err
	}
	for groupSnap := range v.GroupSnapshots(in.ID) {
		if groupSnap.Name == text {
			return groupSnap, nil
		}
	}
	return nil, fmt.Errorf("snapshot %s: group %s has none with that name: %w", quoteTruncated(text), in.Name, cairn.ErrNotFound)
}

// findPendingMemberSnapshot returns the first per-share snapshot of a group snapshot that is
// unfinished or has a fault. If all are healthy, it returns the first one.
func (c *caller) findPendingMemberSnapshot(v *fsm.View, text, group, project string) (first *cairn.Snapshot, err error) {
	groupSnap, err := c.findGroupSnapshot(v, text, group, project)
	if err != nil {
		return nil, err
	}
	for _, id := range groupSnap.Snapshots {
		snap := v.Snapshot(id)
		if snap != nil && (snap.Status != cairn.StatusAvailable || !snap.Fault.Healthy()) {
			return snap, nil
		}
		first = cmp.Or(first, snap)
	}
	if first == nil && groupSnap.Fault.Healthy() {
		return nil, fmt.Errorf("%s: has no members: %w", v.GroupSnapshotRef(groupSnap), cairn.ErrPrecondition)
	}
	if first == nil {
		return nil, fmt.Errorf("%s: failed and was not kept: %s: %w", v.GroupSnapshotRef(groupSnap), groupSnap.Fault.Message, cairn.ErrPrecondition)
	}
	return first, nil
}

func groupSnapshotPB(v *fsm.View, s *cairn.GroupSnapshot) *pb.GroupSnapshot {
	out := &pb.GroupSnapshot{
		Id: string(s.ID), Group: string(s.Group), Project: string(s.Project), Name: s.Name, Description: s.Description, Status: string(s.State),
		Fault: faultPB(s.Fault), Metadata: s.Metadata, CreatedAt: formatTimestamp(s.CreatedAt), HeldUs: s.Held / 1000,
		DisplayName: s.DisplayName, Annotations: s.Annotations, Creator: s.Creator, LockedUntil: formatTimestamp(v.GroupSnapshotLockedUntil(s)),
	}
	if g := v.Group(s.Group); g != nil {
		out.GroupName = g.Name
	}
	if s.State == cairn.GroupSnapshotCutting || s.State == cairn.GroupSnapshotCut {
		out.Status = string(cairn.GroupSnapshotCreating)
	}
	for _, id := range s.Snapshots {
		member := &pb.GroupSnapshotMember{Snapshot: string(id)}
		if snap := v.Snapshot(id); snap != nil && snap.GroupSnapshot == s.ID {
			member.Name, member.Status, member.Size = v.Share(snap.Share).Ref().String(), string(snap.Status), snap.Size
			member.Share, member.Protocol = string(snap.Share), string(v.Share(snap.Share).Protocol)
			out.Fault = cmp.Or(out.GetFault(), faultPB(snap.Fault))
		} else if s.State == cairn.GroupSnapshotAvailable {
			out.Fault = faultPB(cairn.Fault{Code: cairn.FaultMissing, Message: "the snapshot of a member was lost"})
		}
		out.Members = append(out.Members, member)
	}
	return out
}

// CreateGroupSnapshot takes a snapshot of all members of a group at one point in time.
func (s *groupService) CreateGroupSnapshot(ctx context.Context, req *pb.CreateGroupSnapshotRequest) (*pb.CreateGroupSnapshotResponse, error) {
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
	row := cairn.GroupSnapshot{
		ID: cairn.GroupSnapshotID(newID()), Name: req.GetName(), Description: req.GetDescription(), Metadata: req.GetMetadata(),
		DisplayName: req.DisplayName, Annotations: nilIfEmpty(req.GetAnnotations()), LockedFor: lock,
	}
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			g, err := callerOf(ctx).findGroup(v, req.GetGroup(), req.GetProject())
			if err != nil {
				return nil, err
			}
			row.Group, row.Project = g.ID, g.Project
			c := &fsm.CreateGroupSnapshot{Snapshot: row}
			for share := range v.Members(g.ID) {
				c.Members = append(c.Members, fsm.MemberSnapshot{Share: share.ID, Snapshot: cairn.SnapshotID(newID())})
			}
			return c, nil
		},
		replay: func(id string) fsm.Command {
			replayed := row
			replayed.Group = cairn.GroupID(id)
			return &fsm.CreateGroupSnapshot{Snapshot: replayed}
		},
	})
	if err != nil {
		return nil, err
	}
	groupSnap := out.view.GroupSnapshot(cairn.GroupSnapshotID(out.id))
	if groupSnap == nil && !out.isDryRun {
		return nil, objectDeletedError(cairn.KindGroupSnapshot, out.id)
	}
	response := &pb.CreateGroupSnapshotResponse{Event: out.view.LastEvent(), Task: out.taskPB()}
	if groupSnap != nil {
		response.Snapshot = groupSnapshotPB(out.view, groupSnap)
		return response, nil
	}
	row.State, row.CreatedAt = cairn.GroupSnapshotCreating, s.nowNanos()
	response.Snapshot = groupSnapshotPB(out.view, &row)
	for share := range out.view.Members(row.Group) {
		response.Snapshot.Members = append(response.Snapshot.Members, &pb.GroupSnapshotMember{Name: share.Ref().String(), Status: string(cairn.StatusCreating), Size: share.Size})
	}
	return response, nil
}

// GetGroupSnapshot returns one group snapshot.
func (s *groupService) GetGroupSnapshot(ctx context.Context, req *pb.GetGroupSnapshotRequest) (*pb.GetGroupSnapshotResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	groupSnap, err := callerOf(ctx).findGroupSnapshot(v, req.GetSnapshot(), req.GetGroup(), req.GetProject())
	if err != nil {
		return nil, err
	}
	return &pb.GetGroupSnapshotResponse{Snapshot: groupSnapshotPB(v, groupSnap)}, nil
}

// ListGroupSnapshots returns a page of group snapshots.
func (s *groupService) ListGroupSnapshots(ctx context.Context, req *pb.ListGroupSnapshotsRequest) (*pb.ListGroupSnapshotsResponse, error) {
	caller := callerOf(ctx)
	project, err := caller.resolveMultiProjectList(req.GetProject())
	if err != nil {
		return nil, err
	}
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	groups := filter(v.Groups(project), caller.canSeeGroup)
	if req.GetGroup() != "" {
		g, err := caller.findGroup(v, req.GetGroup(), string(project))
		if err != nil {
			return nil, err
		}
		groups = slices.Values([]*cairn.Group{g})
	}
	key := func(groupSnap *cairn.GroupSnapshot) string {
		return string(groupSnap.Project) + "\x00" + v.Group(groupSnap.Group).Name + "\x00" + string(groupSnap.ID)
	}
	found, next, err := paginate(groupSnapshotsOf(v, groups), req.GetPageSize(), req.GetPageToken(), key,
		func(groupSnap *cairn.GroupSnapshot) *pb.GroupSnapshot { return groupSnapshotPB(v, groupSnap) })
	return &pb.ListGroupSnapshotsResponse{Snapshots: found, NextPageToken: next}, err
}

func groupSnapshotsOf(v *fsm.View, groups iter.Seq[*cairn.Group]) iter.Seq[*cairn.GroupSnapshot] {
	return func(yield func(*cairn.GroupSnapshot) bool) {
		for g := range groups {
			for groupSnap := range v.GroupSnapshots(g.ID) {
				if !yield(groupSnap) {
					return
				}
			}
		}
	}
}

// UpdateGroupSnapshot changes the display name and description of a group snapshot.
func (s *groupService) UpdateGroupSnapshot(ctx context.Context, req *pb.UpdateGroupSnapshotRequest) (*pb.UpdateGroupSnapshotResponse, error) {
	if err := checkDescription(req.GetDescription()); err != nil {
		return nil, err
	}
	command := func(id string) fsm.Command {
		return &fsm.UpdateGroupSnapshot{ID: cairn.GroupSnapshotID(id), DisplayName: req.DisplayName, Description: req.Description}
	}
	out, err := s.commitMutation(ctx, change{mutation: req.GetMutation(), replay: command, build: func(v *fsm.View) (fsm.Command, error) {
		groupSnap, err := callerOf(ctx).findGroupSnapshot(v, req.GetSnapshot(), req.GetGroup(), req.GetProject())
		if err != nil {
			return nil, err
		}
		return command(string(groupSnap.ID)), nil
	}})
	if err != nil {
		return nil, err
	}
	groupSnap := out.view.GroupSnapshot(cairn.GroupSnapshotID(out.id))
	if groupSnap == nil {
		return nil, objectDeletedError(cairn.KindGroupSnapshot, out.id)
	}
	return &pb.UpdateGroupSnapshotResponse{Snapshot: groupSnapshotPB(out.view, groupSnap)}, nil
}

// DeleteGroupSnapshot deletes a group snapshot and its member snapshots.
func (s *groupService) DeleteGroupSnapshot(ctx context.Context, req *pb.DeleteGroupSnapshotRequest) (*pb.DeleteGroupSnapshotResponse, error) {
	response := &pb.DeleteGroupSnapshotResponse{}
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			groupSnap, err := callerOf(ctx).findGroupSnapshot(v, req.GetSnapshot(), req.GetGroup(), req.GetProject())
			if err != nil {
				return nil, err
			}
			for _, id := range groupSnap.Snapshots {
				response.Snapshots = append(response.Snapshots, string(id))
			}
			return &fsm.DeleteGroupSnapshot{ID: groupSnap.ID}, nil
		},
		replay: func(id string) fsm.Command { return &fsm.DeleteGroupSnapshot{ID: cairn.GroupSnapshotID(id)} },
	})
	if err != nil {
		return nil, err
	}
	response.Id, response.Event, response.Task = out.id, out.view.LastEvent(), out.taskPB()
	return response, nil
}

// RevertGroup reverts all members of a group to a group snapshot.
func (s *groupService) RevertGroup(ctx context.Context, req *pb.RevertGroupRequest) (*pb.RevertGroupResponse, error) {
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			groupSnap, err := callerOf(ctx).findGroupSnapshot(v, req.GetSnapshot(), req.GetGroup(), req.GetProject())
			if err != nil {
				return nil, err
			}
			c := &fsm.RevertGroup{Snapshot: groupSnap.ID}
			for range groupSnap.Snapshots {
				c.Tasks = append(c.Tasks, cairn.TaskID(newID()))
			}
			for _, id := range req.GetDeleteSnapshots() {
				if snap := v.Snapshot(cairn.SnapshotID(id)); snap != nil && v.CommandVersion() >= fsm.RevertToAnyVersion {
					c.Delete = append(c.Delete, snap.ID)
				}
			}
			return c, nil
		},
		replay: func(id string) fsm.Command { return &fsm.RevertGroup{Snapshot: cairn.GroupSnapshotID(id)} },
	})
	if err != nil {
		return nil, err
	}
	group, err := lookUpGroupPB(out.view, out.id)
	response := &pb.RevertGroupResponse{Group: group, Event: out.view.LastEvent(), Task: out.taskPB()}
	for share := range out.view.Members(cairn.GroupID(out.id)) {
		response.Notes = append(response.Notes, withShareName(share, revertNotes(share))...)
	}
	return response, err
}
