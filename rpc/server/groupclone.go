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

// createGroupFrom makes a group of new shares from the snapshots of another one.
func (s *groupService) createGroupFrom(ctx context.Context, req *pb.CreateGroupRequest, row cairn.Group) (*pb.CreateGroupResponse, error) {
	if len(req.GetMembers()) > 0 {
		return nil, fmt.Errorf("group %s: a group from a snapshot gets new members; add others afterwards: %w", row.Name, cairn.ErrInvalid)
	}
	var made []*cairn.Share
	out, err := s.commit(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			group, name, both := strings.Cut(strings.TrimPrefix(req.GetSourceSnapshot(), string(cairn.KindGroupSnapshot)+"/"), "/")
			if !both {
				group, name = "", group
			}
			of, err := callerOf(ctx).groupSnapshot(v, name, group, string(row.Project))
			if err != nil {
				return nil, err
			}
			c := &fsm.CreateGroupFrom{Group: row, Snapshot: of.ID}
			if v.GroupByName(row.Project, row.Name) != nil { // whether it is the same one package fsm says
				return c, nil
			}
			made = nil
			for _, id := range of.Snapshots {
				member, err := s.cloneMember(ctx, v, id, row)
				if err != nil {
					return nil, err
				}
				c.Members = append(c.Members, *member)
				made = append(made, &member.Create.Create.Share)
			}
			return c, nil
		},
		again: func(string) fsm.Command { return &fsm.CreateGroupFrom{Group: row} },
	})
	if err != nil {
		return nil, err
	}
	if out.dry && out.view.Group(cairn.GroupID(out.id)) == nil {
		row.CreatedAt = s.at()
		return &pb.CreateGroupResponse{Group: groupPB(out.view, &row, made)}, nil
	}
	group, err := storedGroup(out.view, out.id)
	return &pb.CreateGroupResponse{Group: group, Event: out.view.LastEvent(), Task: out.taskPB()}, err
}

// cloneMember places a new share with the data of a snapshot. Its name is that of the old one behind that of the group.
func (s *groupService) cloneMember(ctx context.Context, v *fsm.View, id cairn.SnapshotID, group cairn.Group) (*fsm.CreateFromSnapshot, error) {
	snap := v.Snapshot(id)
	if snap == nil {
		return nil, fmt.Errorf("snapshot %s: the snapshot of a member was lost: %w", id, cairn.ErrPrecondition)
	}
	c := &creation{caller: callerOf(ctx), Creation: placement.Creation{Source: string(id), Replicas: 1}}
	c.Share.Name = group.Name + "-" + v.Share(snap.Share).Name
	if err := c.check(string(group.Project)); err != nil {
		return nil, err
	}
	command, err := s.plan(v, c)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", c.Share.Name, err)
	}
	return command.(*fsm.CreateFromSnapshot), nil
}
