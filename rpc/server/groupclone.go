package server

import (
	"context"
	"fmt"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// createGroupFromSnapshot creates a group whose members are new shares cloned from a group
// snapshot.
func (s *groupService) createGroupFromSnapshot(ctx context.Context, req *pb.CreateGroupRequest, row cairn.Group) (*pb.CreateGroupResponse, error) {
	if len(req.GetMembers()) > 0 {
		return nil, fmt.Errorf("group %s: a group from a snapshot gets new members; add others afterwards: %w", row.Name, cairn.ErrInvalid)
	}
	var created []*cairn.Share
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			group, name, hasGroup := strings.Cut(strings.TrimPrefix(req.GetSourceSnapshot(), string(cairn.KindGroupSnapshot)+"/"), "/")
			if !hasGroup {
				group, name = "", group
			}
			groupSnap, err := callerOf(ctx).findGroupSnapshot(v, name, group, string(row.Project))
			if err != nil {
				return nil, err
			}
			source := v.Group(groupSnap.Group)
			row.Type, row.ShareTypes, row.Zone = source.Type, source.ShareTypes, source.Zone
			if err := s.restrictGroup(v, callerOf(ctx), req, &row); err != nil {
				return nil, err
			}
			c := &fsm.CreateGroupFrom{Group: row, Snapshot: groupSnap.ID}
			// If the group name is taken, skip placing the member shares. The state machine decides
			// whether the request is a duplicate.
			if v.GroupByName(row.Project, row.Name) != nil {
				return c, nil
			}
			created = nil
			for _, id := range groupSnap.Snapshots {
				member, err := s.planMemberShareClone(ctx, v, id, row)
				if err != nil {
					return nil, err
				}
				c.Members = append(c.Members, *member)
				created = append(created, &member.Create.Create.Share)
			}
			return c, nil
		},
		replay: func(string) fsm.Command { return &fsm.CreateGroupFrom{Group: row} },
	})
	if err != nil {
		return nil, err
	}
	if out.isDryRun && out.view.Group(cairn.GroupID(out.id)) == nil {
		row.CreatedAt = s.nowNanos()
		return &pb.CreateGroupResponse{Group: groupPB(out.view, &row, created)}, nil
	}
	group, err := lookUpGroupPB(out.view, out.id)
	return &pb.CreateGroupResponse{Group: group, Event: out.view.LastEvent(), Task: out.taskPB()}, err
}

// planMemberShareClone returns the command that clones one share of a group from its snapshot. The
// clone is named GROUP-SOURCE, after the new group and the source share.
func (s *groupService) planMemberShareClone(ctx context.Context, v *fsm.View, id cairn.SnapshotID, group cairn.Group) (*fsm.CreateFromSnapshot, error) {
	snap := v.Snapshot(id)
	if snap == nil {
		return nil, fmt.Errorf("snapshot %s: the snapshot of a member was lost: %w", id, cairn.ErrPrecondition)
	}
	c := &creation{caller: callerOf(ctx), Creation: placement.Creation{Source: string(id), Zone: group.Zone}}
	c.Share.Name = group.Name + "-" + v.Share(snap.Share).Name
	if err := c.validateAndAssignID(string(group.Project)); err != nil {
		return nil, err
	}
	command, err := s.planCreateShare(ctx, v, c)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", c.Share.Name, err)
	}
	return command.(*fsm.CreateFromSnapshot), nil
}
