package server

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// maxGroupMembers limits the number of members in one request.
const maxGroupMembers = 1024

type groupService struct {
	pb.UnimplementedGroupServiceServer
	*Server
}

// findGroup finds a group by ID, or by name in the project. It reports groups that the caller may
// not see as not found.
func (c *caller) findGroup(v *fsm.View, text, project string) (*cairn.Group, error) {
	text = strings.TrimPrefix(text, string(cairn.KindGroup)+"/")
	if text == "" {
		return nil, fmt.Errorf("group: name or ID is missing: %w", cairn.ErrInvalid)
	}
	if isID(text) {
		if g := v.Group(cairn.GroupID(strings.ToLower(text))); g != nil && c.canSee(g.Project) {
			return g, nil
		}
		return nil, fmt.Errorf("group %s: %w", text, cairn.ErrNotFound)
	}
	in, err := c.resolveProject(project)
	if err != nil {
		return nil, err
	}
	if g := v.GroupByName(in, text); g != nil {
		return g, nil
	}
	return nil, cairn.CauseNoSuchObject.Wrap(fmt.Errorf("group %s: project %s has none with that name: %w", quoteTruncated(text), in, cairn.ErrNotFound), cairn.KindGroup, text)
}

// findMemberShares finds the shares with the given names or IDs.
func (c *caller) findMemberShares(v *fsm.View, names []string, project string) (rows []*cairn.Share, err error) {
	if len(names) > maxGroupMembers {
		return nil, fmt.Errorf("members: %d are named, at most %d are allowed: %w", len(names), maxGroupMembers, cairn.ErrInvalid)
	}
	for _, name := range names {
		share, err := c.findShare(v, name, project)
		if err != nil {
			return nil, err
		}
		rows = append(rows, share)
	}
	return rows, nil
}

func shareIDs(rows []*cairn.Share) (ids []cairn.ShareID) {
	for _, s := range rows {
		ids = append(ids, s.ID)
	}
	return ids
}

// failoverNewest is the API's name for cairn.GroupFailoverNewest.
const failoverNewest = "newest"

func groupPB(v *fsm.View, g *cairn.Group, members []*cairn.Share) *pb.Group {
	out := &pb.Group{
		Id: string(g.ID), Project: string(g.Project), Name: g.Name, Description: g.Description, Metadata: g.Metadata, CreatedAt: formatTimestamp(g.CreatedAt),
		Failover: cmp.Or(string(g.Failover), failoverNewest), DisplayName: g.DisplayName, Annotations: g.Annotations, Creator: g.Creator,
	}
	out.Status, out.Zone, out.ShareTypes = string(cairn.StatusAvailable), g.Zone, convertStrings[string](v.MemberTypes(g))
	if t := v.GroupType(g.Type); t != nil {
		out.TypeId, out.Format = string(t.ID), string(t.Format)
	}
	if pool := placement.GroupPool(v, g); pool != nil {
		node := v.Node(pool.Node)
		out.Pool = &pb.GroupPool{Node: node.Name, Pool: pool.Name, Zone: node.Zone}
	}
	slices.SortFunc(members, func(a, b *cairn.Share) int { return cmp.Compare(a.ID, b.ID) })
	for _, s := range slices.CompactFunc(members, func(a, b *cairn.Share) bool { return a.ID == b.ID }) {
		out.Members = append(out.Members, &pb.GroupMember{
			Share: string(s.ID), Name: s.Ref().String(), Status: cairn.ManilaStatus(s, v.Task(s.ID)), Fault: faultPB(s.Fault),
			TypeId: string(v.Type(s.Type).ID()),
		})
		// One command creates a group from a snapshot and its members, so they have the same time.
		if s.Status == cairn.StatusCreating && s.Source != "" && s.CreatedAt == g.CreatedAt {
			out.Status = string(cairn.StatusCreating)
		}
	}
	return out
}

// lookUpGroupPB finds a group by ID and returns its API message. It fails if the group no longer
// exists.
func lookUpGroupPB(v *fsm.View, id string) (*pb.Group, error) {
	g := v.Group(cairn.GroupID(id))
	if g == nil {
		return nil, objectDeletedError(cairn.KindGroup, id)
	}
	return groupPB(v, g, slices.Collect(v.Members(g.ID))), nil
}

// CreateGroup creates a group from existing shares or from a group snapshot.
func (s *groupService) CreateGroup(ctx context.Context, req *pb.CreateGroupRequest) (*pb.CreateGroupResponse, error) {
	caller := callerOf(ctx)
	project, err := caller.resolveProject(req.GetProject())
	if err != nil {
		return nil, err
	}
	if err := checkName(cairn.KindGroup, req.GetName()); err != nil {
		return nil, err
	}
	if err := checkDetails(req.GetDisplayName(), req.GetDescription(), req.GetMetadata(), req.GetAnnotations()); err != nil {
		return nil, err
	}
	row := cairn.Group{
		ID: cairn.GroupID(newID()), Project: project, Name: req.GetName(), Description: req.GetDescription(), Metadata: req.GetMetadata(),
		DisplayName: req.DisplayName, Annotations: nilIfEmpty(req.GetAnnotations()),
	}
	if req.GetSourceSnapshot() != "" {
		return s.createGroupFromSnapshot(ctx, req, row)
	}
	var members []*cairn.Share
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (cmd fsm.Command, err error) {
			if err := s.restrictGroup(v, caller, req, &row); err != nil {
				return nil, err
			}
			members, err = caller.findMemberShares(v, req.GetMembers(), string(project))
			return &fsm.CreateGroup{Group: row, Members: shareIDs(members)}, err
		},
		replay: func(string) fsm.Command { return &fsm.CreateGroup{Group: row} },
	})
	if err != nil {
		return nil, err
	}
	if out.isDryRun && out.view.Group(cairn.GroupID(out.id)) == nil {
		row.CreatedAt = s.nowNanos()
		return &pb.CreateGroupResponse{Group: groupPB(out.view, &row, members)}, nil
	}
	group, err := lookUpGroupPB(out.view, out.id)
	return &pb.CreateGroupResponse{Group: group, Event: out.view.LastEvent()}, err
}

// GetGroup returns a group and its members.
func (s *groupService) GetGroup(ctx context.Context, req *pb.GetGroupRequest) (*pb.GetGroupResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	g, err := callerOf(ctx).findGroup(v, req.GetGroup(), req.GetProject())
	if err != nil {
		return nil, err
	}
	group, err := lookUpGroupPB(v, string(g.ID))
	return &pb.GetGroupResponse{Group: group}, err
}

// ListGroups returns a page of groups.
func (s *groupService) ListGroups(ctx context.Context, req *pb.ListGroupsRequest) (*pb.ListGroupsResponse, error) {
	project, err := callerOf(ctx).resolveMultiProjectList(req.GetProject())
	if err != nil {
		return nil, err
	}
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	groups, next, err := paginate(filter(v.Groups(project), callerOf(ctx).canSeeGroup), req.GetPageSize(), req.GetPageToken(),
		func(g *cairn.Group) string { return string(g.Project) + "\x00" + g.Name },
		func(g *cairn.Group) *pb.Group { return groupPB(v, g, slices.Collect(v.Members(g.ID))) })
	return &pb.ListGroupsResponse{Groups: groups, NextPageToken: next}, err
}

// UpdateGroup changes a group's attributes or members.
func (s *groupService) UpdateGroup(ctx context.Context, req *pb.UpdateGroupRequest) (*pb.UpdateGroupResponse, error) {
	if err := checkUpdateRequest(cairn.KindGroup, req); err != nil {
		return nil, err
	}
	var failover *cairn.GroupFailover
	if req.Failover != nil {
		requested := cairn.GroupFailover(req.GetFailover())
		if requested == failoverNewest {
			requested = cairn.GroupFailoverNewest
		} else if requested != cairn.GroupFailoverSnapshot {
			return nil, fmt.Errorf("failover %s: want newest or snapshot: %w", quoteTruncated(req.GetFailover()), cairn.ErrInvalid)
		}
		failover = &requested
	}
	caller := callerOf(ctx)
	var found *cairn.Group
	var joining, leaving []*cairn.Share
	command := func(id cairn.GroupID) fsm.Command {
		return &fsm.UpdateGroup{
			ID: id, Name: req.Name, Description: req.Description, SetMetadata: req.GetSetMetadata(), RemoveMetadata: req.GetRemoveMetadata(),
			Add: shareIDs(joining), Remove: shareIDs(leaving), Failover: failover, DisplayName: req.DisplayName,
		}
	}
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (cmd fsm.Command, err error) {
			if found, err = caller.findGroup(v, req.GetGroup(), req.GetProject()); err != nil {
				return nil, err
			}
			if joining, err = caller.findMemberShares(v, req.GetAdd(), string(found.Project)); err != nil {
				return nil, err
			}
			if leaving, err = caller.findMemberShares(v, req.GetRemove(), string(found.Project)); err != nil {
				return nil, err
			}
			return command(found.ID), nil
		},
		replay: func(id string) fsm.Command { return command(cairn.GroupID(id)) },
	})
	if err != nil {
		return nil, err
	}
	if out.isDryRun && found != nil {
		row := *found
		row.Name, row.Metadata = cmp.Or(req.GetName(), row.Name), applyMetadataUpdate(found.Metadata, req)
		row.DisplayName = cmp.Or(req.DisplayName, found.DisplayName)
		if req.Description != nil {
			row.Description = req.GetDescription()
		}
		if failover != nil {
			row.Failover = *failover
		}
		members := slices.DeleteFunc(slices.Collect(out.view.Members(found.ID)), func(s *cairn.Share) bool {
			return slices.ContainsFunc(leaving, func(other *cairn.Share) bool { return other.ID == s.ID })
		})
		return &pb.UpdateGroupResponse{Group: groupPB(out.view, &row, append(members, joining...))}, nil
	}
	group, err := lookUpGroupPB(out.view, out.id)
	return &pb.UpdateGroupResponse{Group: group}, err
}

// DeleteGroup deletes a group and, on request, its members and snapshots.
func (s *groupService) DeleteGroup(ctx context.Context, req *pb.DeleteGroupRequest) (*pb.DeleteGroupResponse, error) {
	response := &pb.DeleteGroupResponse{}
	command := func(id cairn.GroupID) *fsm.DeleteGroup {
		return &fsm.DeleteGroup{ID: id, Members: req.GetMembers(), Snapshots: req.GetSnapshots()}
	}
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			g, err := callerOf(ctx).findGroup(v, req.GetGroup(), req.GetProject())
			if err != nil {
				return nil, err
			}
			for member := range v.Members(g.ID) {
				response.Members = append(response.Members, string(member.ID))
			}
			c := command(g.ID)
			c.Recycle = shouldUseRecycleBin(v, false)
			return c, nil
		},
		replay: func(id string) fsm.Command { return command(cairn.GroupID(id)) },
	})
	if err != nil {
		return nil, err
	}
	response.Id, response.Event, response.Task = out.id, out.view.LastEvent(), out.taskPB()
	return response, nil
}
