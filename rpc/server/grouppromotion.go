package server

import (
	"context"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// PromoteGroup promotes a standby of each member of a group.
func (s *groupService) PromoteGroup(ctx context.Context, req *pb.PromoteGroupRequest) (*pb.PromoteGroupResponse, error) {
	var notes []string
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			g, err := callerOf(ctx).findGroup(v, req.GetGroup(), req.GetProject())
			if err != nil {
				return nil, err
			}
			notes = nil
			for share := range v.Members(g.ID) {
				notes = append(notes, withShareName(share, remountNotes(v, share, nil))...)
			}
			return s.planGroupPromotion(ctx, v, g, req.GetNode())
		},
		replay: func(id string) fsm.Command { return &fsm.PromoteGroup{Group: cairn.GroupID(id)} },
	})
	if err != nil {
		return nil, err
	}
	group, err := lookUpGroupPB(out.view, out.id)
	return &pb.PromoteGroupResponse{Group: group, Event: out.view.LastEvent(), Task: out.taskPB(), Notes: notes, Members: lastPromotedMembers(out.view, cairn.GroupID(out.id))}, err
}

// lastPromotedMembers returns the IDs of the shares in the group's most recent promotion. The tasks
// of one group promotion are recognised by their common start time.
func lastPromotedMembers(v *fsm.View, id cairn.GroupID) (members []string) {
	startedAt := int64(0)
	for share := range v.Members(id) {
		task := v.Task(share.ID)
		if task == nil || task.Kind != cairn.TaskPromote || task.Group != id || task.StartedAt < startedAt {
			continue
		}
		if task.StartedAt > startedAt {
			startedAt, members = task.StartedAt, nil
		}
		members = append(members, string(share.ID))
	}
	return members
}

// planGroupPromotion chooses the replica to promote for each share in the group. It uses the
// requested node, if any. Otherwise it prefers one node that can serve all the shares. Failing
// that, each share gets any in-sync standby.
func (s *Server) planGroupPromotion(ctx context.Context, v *fsm.View, g *cairn.Group, node string) (*fsm.PromoteGroup, error) {
	if node == "" {
		node = findGroupPromotionNode(v, g)
	}
	c := &fsm.PromoteGroup{Group: g.ID}
	for share := range v.Members(g.ID) {
		to, err := s.choosePromotionTarget(ctx, v, share, node)
		if err != nil {
			return nil, fmt.Errorf("group %s: was not promoted: %w", g.Name, err)
		}
		c.Members = append(c.Members, fsm.MemberPromotion{Share: share.ID, Replica: to.ID, Task: cairn.TaskID(newID())})
	}
	return c, nil
}

// findGroupPromotionNode returns the name of the best node for all shares of the group, or "".
func findGroupPromotionNode(v *fsm.View, g *cairn.Group) string {
	if node := policy.NodeForGroup(v, g); node != nil {
		return node.Name
	}
	return ""
}
