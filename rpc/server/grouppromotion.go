package server

import (
	"context"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// PromoteGroup is described in the proto file.
func (s *groupService) PromoteGroup(ctx context.Context, req *pb.PromoteGroupRequest) (*pb.PromoteGroupResponse, error) {
	out, err := s.commit(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			g, err := callerOf(ctx).group(v, req.GetGroup(), req.GetProject())
			if err != nil {
				return nil, err
			}
			return s.promotionOf(ctx, v, g, req.GetNode())
		},
		again: func(id string) fsm.Command { return &fsm.PromoteGroup{Group: cairn.GroupID(id)} },
	})
	if err != nil {
		return nil, err
	}
	group, err := storedGroup(out.view, out.id)
	return &pb.PromoteGroupResponse{Group: group, Event: out.view.LastEvent(), Task: out.taskPB(), Members: lastPromoted(out.view, cairn.GroupID(out.id))}, err
}

// lastPromoted are the members that the newest promotion of the group is about, or was. Their tasks have begun at one time.
func lastPromoted(v *fsm.View, id cairn.GroupID) (members []string) {
	began := int64(0)
	for share := range v.Members(id) {
		task := v.Task(share.ID)
		if task == nil || task.Kind != cairn.TaskPromote || task.Group != id || task.StartedAt < began {
			continue
		}
		if task.StartedAt > began {
			began, members = task.StartedAt, nil
		}
		members = append(members, string(share.ID))
	}
	return members
}

// promotionOf chooses the replicas that become active: those on the node, or on one that can take all members, or else any that are in sync.
func (s *Server) promotionOf(ctx context.Context, v *fsm.View, g *cairn.Group, node string) (*fsm.PromoteGroup, error) {
	if node == "" {
		node = commonNode(v, g)
	}
	c := &fsm.PromoteGroup{Group: g.ID}
	for share := range v.Members(g.ID) {
		to, err := s.promotionTarget(ctx, v, share, node)
		if err != nil {
			return nil, fmt.Errorf("group %s: was not promoted: %w", g.Name, err)
		}
		c.Members = append(c.Members, fsm.MemberPromotion{Share: share.ID, Replica: to.ID, Task: cairn.TaskID(newID())})
	}
	return c, nil
}

// commonNode is the first one that may serve all members and does not do so; "" if there is none.
func commonNode(v *fsm.View, g *cairn.Group) string {
	for node := range v.Nodes() {
		if node.State != cairn.NodeUp || node.Draining {
			continue
		}
		all, serves := true, true
		for share := range v.Members(g.ID) {
			here := false
			for r := range v.ReplicasOf(share.ID) {
				if r.Node == node.ID && (r.ID == share.Active || r.State == cairn.ReplicaInSync) {
					here, serves = true, serves && r.ID == share.Active
				}
			}
			all = all && here
		}
		if all && !serves {
			return node.Name
		}
	}
	return ""
}
