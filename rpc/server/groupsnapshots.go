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

// groupSnapshot finds a snapshot of a group by ID, or by name together with the group.
func (c *caller) groupSnapshot(v *fsm.View, text, group, project string) (*cairn.GroupSnapshot, error) {
	if text == "" {
		return nil, fmt.Errorf("snapshot of a group: name or ID is missing: %w", cairn.ErrInvalid)
	}
	if isID(text) {
		if of := v.GroupSnapshot(cairn.GroupSnapshotID(strings.ToLower(text))); of != nil && c.sees(of.Project) {
			return of, nil
		}
		return nil, fmt.Errorf("snapshot %s of a group: %w", text, cairn.ErrNotFound)
	}
	in, err := c.group(v, group, project)
	if err != nil {
		return nil, err
	}
	for of := range v.GroupSnapshots(in.ID) {
		if of.Name == text {
			return of, nil
		}
	}
	return nil, fmt.Errorf("snapshot %s: group %s has none with that name: %w", shown(text), in.Name, cairn.ErrNotFound)
}

// laggingMember is the snapshot that one of a group waits for, or the first one if that is not waiting.
func (c *caller) laggingMember(v *fsm.View, text, group, project string) (first *cairn.Snapshot, err error) {
	of, err := c.groupSnapshot(v, text, group, project)
	if err != nil {
		return nil, err
	}
	for _, id := range of.Snapshots {
		snap := v.Snapshot(id)
		if snap != nil && (snap.Status != cairn.StatusAvailable || !snap.Fault.Healthy()) {
			return snap, nil
		}
		first = cmp.Or(first, snap)
	}
	if first == nil {
		return nil, fmt.Errorf("%s: failed and was not kept: %s: %w", v.GroupSnapshotRef(of), of.Fault.Message, cairn.ErrPrecondition)
	}
	return first, nil
}

func groupSnapshotPB(v *fsm.View, s *cairn.GroupSnapshot) *pb.GroupSnapshot {
	out := &pb.GroupSnapshot{
		Id: string(s.ID), Group: string(s.Group), Project: string(s.Project), Name: s.Name, Description: s.Description, Status: string(s.State),
		Fault: faultPB(s.Fault), Metadata: s.Metadata, CreatedAt: timestamp(s.CreatedAt), HeldUs: s.Held / 1000,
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
			out.Fault = cmp.Or(out.GetFault(), faultPB(snap.Fault))
		} else if s.State == cairn.GroupSnapshotAvailable {
			out.Fault = faultPB(cairn.Fault{Code: cairn.FaultMissing, Message: "the snapshot of a member was lost"})
		}
		out.Members = append(out.Members, member)
	}
	return out
}

// CreateGroupSnapshot is described in the proto file.
func (s *groupService) CreateGroupSnapshot(ctx context.Context, req *pb.CreateGroupSnapshotRequest) (*pb.CreateGroupSnapshotResponse, error) {
	if err := checkName(cairn.KindSnapshot, req.GetName()); err != nil {
		return nil, err
	}
	if err := checkDescription(req.GetDescription()); err != nil {
		return nil, err
	}
	if err := checkMetadata(req.GetMetadata()); err != nil {
		return nil, err
	}
	row := cairn.GroupSnapshot{ID: cairn.GroupSnapshotID(newID()), Name: req.GetName(), Description: req.GetDescription(), Metadata: req.GetMetadata()}
	out, err := s.commit(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			g, err := callerOf(ctx).group(v, req.GetGroup(), req.GetProject())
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
		again: func(id string) fsm.Command {
			again := row
			again.Group = cairn.GroupID(id)
			return &fsm.CreateGroupSnapshot{Snapshot: again}
		},
	})
	if err != nil {
		return nil, err
	}
	of := out.view.GroupSnapshot(cairn.GroupSnapshotID(out.id))
	if of == nil && !out.dry {
		return nil, gone(cairn.KindGroupSnapshot, out.id)
	}
	answer := &pb.CreateGroupSnapshotResponse{Event: out.view.LastEvent(), Task: out.taskPB()}
	if of != nil {
		answer.Snapshot = groupSnapshotPB(out.view, of)
		return answer, nil
	}
	row.State, row.CreatedAt = cairn.GroupSnapshotCreating, s.at()
	answer.Snapshot = groupSnapshotPB(out.view, &row)
	for share := range out.view.Members(row.Group) {
		answer.Snapshot.Members = append(answer.Snapshot.Members, &pb.GroupSnapshotMember{Name: share.Ref().String(), Status: string(cairn.StatusCreating), Size: share.Size})
	}
	return answer, nil
}

// GetGroupSnapshot is described in the proto file.
func (s *groupService) GetGroupSnapshot(ctx context.Context, req *pb.GetGroupSnapshotRequest) (*pb.GetGroupSnapshotResponse, error) {
	v, err := s.view(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	of, err := callerOf(ctx).groupSnapshot(v, req.GetSnapshot(), req.GetGroup(), req.GetProject())
	if err != nil {
		return nil, err
	}
	return &pb.GetGroupSnapshotResponse{Snapshot: groupSnapshotPB(v, of)}, nil
}

// ListGroupSnapshots is described in the proto file.
func (s *groupService) ListGroupSnapshots(ctx context.Context, req *pb.ListGroupSnapshotsRequest) (*pb.ListGroupSnapshotsResponse, error) {
	caller := callerOf(ctx)
	project, err := caller.projectsToFilter(req.GetProject())
	if err != nil {
		return nil, err
	}
	v, err := s.view(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	groups := filter(v.Groups(project), caller.seesGroup)
	if req.GetGroup() != "" {
		g, err := caller.group(v, req.GetGroup(), string(project))
		if err != nil {
			return nil, err
		}
		groups = slices.Values([]*cairn.Group{g})
	}
	key := func(of *cairn.GroupSnapshot) string {
		return string(of.Project) + "\x00" + v.Group(of.Group).Name + "\x00" + string(of.ID)
	}
	found, next, err := page(groupSnapshotsOf(v, groups), req.GetPageSize(), req.GetPageToken(), key,
		func(of *cairn.GroupSnapshot) *pb.GroupSnapshot { return groupSnapshotPB(v, of) })
	return &pb.ListGroupSnapshotsResponse{Snapshots: found, NextPageToken: next}, err
}

func groupSnapshotsOf(v *fsm.View, groups iter.Seq[*cairn.Group]) iter.Seq[*cairn.GroupSnapshot] {
	return func(yield func(*cairn.GroupSnapshot) bool) {
		for g := range groups {
			for of := range v.GroupSnapshots(g.ID) {
				if !yield(of) {
					return
				}
			}
		}
	}
}

// DeleteGroupSnapshot is described in the proto file.
func (s *groupService) DeleteGroupSnapshot(ctx context.Context, req *pb.DeleteGroupSnapshotRequest) (*pb.DeleteGroupSnapshotResponse, error) {
	answer := &pb.DeleteGroupSnapshotResponse{}
	out, err := s.commit(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			of, err := callerOf(ctx).groupSnapshot(v, req.GetSnapshot(), req.GetGroup(), req.GetProject())
			if err != nil {
				return nil, err
			}
			for _, id := range of.Snapshots {
				answer.Snapshots = append(answer.Snapshots, string(id))
			}
			return &fsm.DeleteGroupSnapshot{ID: of.ID}, nil
		},
		again: func(id string) fsm.Command { return &fsm.DeleteGroupSnapshot{ID: cairn.GroupSnapshotID(id)} },
	})
	if err != nil {
		return nil, err
	}
	answer.Id, answer.Event, answer.Task = out.id, out.view.LastEvent(), out.taskPB()
	return answer, nil
}

// RevertGroup is described in the proto file.
func (s *groupService) RevertGroup(ctx context.Context, req *pb.RevertGroupRequest) (*pb.RevertGroupResponse, error) {
	out, err := s.commit(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			of, err := callerOf(ctx).groupSnapshot(v, req.GetSnapshot(), req.GetGroup(), req.GetProject())
			if err != nil {
				return nil, err
			}
			c := &fsm.RevertGroup{Snapshot: of.ID}
			for range of.Snapshots {
				c.Tasks = append(c.Tasks, cairn.TaskID(newID()))
			}
			return c, nil
		},
		again: func(id string) fsm.Command { return &fsm.RevertGroup{Snapshot: cairn.GroupSnapshotID(id)} },
	})
	if err != nil {
		return nil, err
	}
	group, err := storedGroup(out.view, out.id)
	return &pb.RevertGroupResponse{Group: group, Event: out.view.LastEvent(), Task: out.taskPB()}, err
}
