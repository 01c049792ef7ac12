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

type groupTypeService struct {
	pb.UnimplementedGroupTypeServiceServer
	*Server
}

func (c *caller) canSeeGroupType(t *cairn.GroupType) bool {
	return !t.Private || c.boundProject() == "" || slices.ContainsFunc(t.Projects, c.canSee)
}

// findGroupType finds a group type by ID or name. It reports one that the caller may not see as not
// found.
func (c *caller) findGroupType(v *fsm.View, text string) (*cairn.GroupType, error) {
	if text == "" {
		return nil, fmt.Errorf("group type: name or ID is missing: %w", cairn.ErrInvalid)
	}
	for t := range filter(v.GroupTypes(), c.canSeeGroupType) {
		if t.Name == text || strings.EqualFold(string(t.ID), text) {
			return t, nil
		}
	}
	return nil, fmt.Errorf("group type %s: %w", quoteTruncated(text), cairn.ErrNotFound)
}

// findMemberTypeIDs returns the IDs of the share types with the given names or IDs.
func (c *caller) findMemberTypeIDs(v *fsm.View, names []string) (ids []cairn.TypeID, _ error) {
	if len(names) > maxGroupMembers {
		return nil, fmt.Errorf("share types: %d are named, which is too many: %w", len(names), cairn.ErrInvalid)
	}
	for _, name := range names {
		if v.UnstoredType(name) != nil {
			return nil, fmt.Errorf("type %s: is built in, and can be named here after its first use; create a share or volume with it first: %w", name, cairn.ErrNotFound)
		}
		t := v.FindType(name)
		if t == nil || !c.canSeeType(t) {
			return nil, typeNotFoundError(name)
		}
		ids = append(ids, t.ID())
	}
	return ids, nil
}

func convertStrings[To, From ~string](values []From) (out []To) {
	for _, value := range values {
		out = append(out, To(value))
	}
	return out
}

func (c *caller) groupTypePB(t *cairn.GroupType) *pb.GroupType {
	out := &pb.GroupType{
		Id: string(t.ID), Name: t.Name, DisplayName: t.DisplayName, Description: t.Description, Format: string(t.Format), Specs: t.Specs,
		ShareTypes: convertStrings[string](t.ShareTypes), Private: t.Private, CreatedAt: formatTimestamp(t.CreatedAt),
	}
	if c.boundProject() == "" {
		out.Projects = convertStrings[string](t.Projects)
	}
	return out
}

// CreateGroupType creates a group type.
func (s *groupTypeService) CreateGroupType(ctx context.Context, req *pb.CreateGroupTypeRequest) (*pb.CreateGroupTypeResponse, error) {
	t := cmp.Or(req.GetType(), &pb.GroupType{})
	if err := cmp.Or(checkName(cairn.KindGroupType, t.GetName()), checkDescription(t.GetDescription()), checkMetadata(t.GetSpecs())); err != nil {
		return nil, err
	}
	row := cairn.GroupType{
		ID: cairn.GroupTypeID(newID()), Name: t.GetName(), DisplayName: t.DisplayName, Description: t.GetDescription(), Specs: t.GetSpecs(),
		Format: cmp.Or(cairn.Format(t.GetFormat()), cairn.FormatFiles), Private: t.GetPrivate(), Projects: convertStrings[cairn.ProjectID](t.GetProjects()),
	}
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (_ fsm.Command, err error) {
			row.ShareTypes, err = callerOf(ctx).findMemberTypeIDs(v, t.GetShareTypes())
			return &fsm.CreateGroupType{Type: row}, err
		},
		replay: func(string) fsm.Command { return &fsm.CreateGroupType{Type: row} },
	})
	if err != nil {
		return nil, err
	}
	created := out.view.GroupType(cairn.GroupTypeID(out.id))
	switch {
	case created == nil && out.isDryRun:
		row.CreatedAt = s.nowNanos()
		created = &row
	case created == nil:
		return nil, objectDeletedError(cairn.KindGroupType, out.id)
	}
	return &pb.CreateGroupTypeResponse{Type: callerOf(ctx).groupTypePB(created)}, nil
}

// GetGroupType returns one group type.
func (s *groupTypeService) GetGroupType(ctx context.Context, req *pb.GetGroupTypeRequest) (*pb.GetGroupTypeResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	t, err := callerOf(ctx).findGroupType(v, req.GetType())
	if err != nil {
		return nil, err
	}
	return &pb.GetGroupTypeResponse{Type: callerOf(ctx).groupTypePB(t)}, nil
}

// ListGroupTypes returns a page of the group types that the caller can see.
func (s *groupTypeService) ListGroupTypes(ctx context.Context, req *pb.ListGroupTypesRequest) (*pb.ListGroupTypesResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	caller := callerOf(ctx)
	types, next, err := paginate(filter(v.GroupTypes(), caller.canSeeGroupType), req.GetPageSize(), req.GetPageToken(),
		func(t *cairn.GroupType) string { return string(t.ID) }, caller.groupTypePB)
	return &pb.ListGroupTypesResponse{Types: types, NextPageToken: next}, err
}

// UpdateGroupType changes a group type.
func (s *groupTypeService) UpdateGroupType(ctx context.Context, req *pb.UpdateGroupTypeRequest) (*pb.UpdateGroupTypeResponse, error) {
	if req.Name != nil {
		if err := checkName(cairn.KindGroupType, req.GetName()); err != nil {
			return nil, err
		}
	}
	if err := cmp.Or(checkDescription(req.GetDescription()), checkMetadata(req.GetSetSpecs())); err != nil {
		return nil, err
	}
	out, err := s.commitMutation(ctx, changeOfGroupType(ctx, req, func(id cairn.GroupTypeID) fsm.Command {
		return &fsm.UpdateGroupType{
			ID: id, Name: req.Name, DisplayName: req.DisplayName, Description: req.Description, SetSpecs: req.GetSetSpecs(), RemoveSpecs: req.GetRemoveSpecs(), Private: req.Private,
			AddProjects: convertStrings[cairn.ProjectID](req.GetAddProjects()), RemoveProjects: convertStrings[cairn.ProjectID](req.GetRemoveProjects()),
		}
	}))
	if err != nil {
		return nil, err
	}
	t := out.view.GroupType(cairn.GroupTypeID(out.id))
	if t == nil {
		return nil, objectDeletedError(cairn.KindGroupType, out.id)
	}
	return &pb.UpdateGroupTypeResponse{Type: callerOf(ctx).groupTypePB(t)}, nil
}

// DeleteGroupType deletes a group type that is not in use.
func (s *groupTypeService) DeleteGroupType(ctx context.Context, req *pb.DeleteGroupTypeRequest) (*pb.DeleteGroupTypeResponse, error) {
	_, err := s.commitMutation(ctx, changeOfGroupType(ctx, req, func(id cairn.GroupTypeID) fsm.Command { return &fsm.DeleteGroupType{ID: id} }))
	return &pb.DeleteGroupTypeResponse{}, err
}

// groupTypeRequest is a request that changes an existing group type.
type groupTypeRequest interface {
	GetMutation() *pb.Mutation
	GetType() string
}

func changeOfGroupType(ctx context.Context, req groupTypeRequest, command func(cairn.GroupTypeID) fsm.Command) change {
	return change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			t, err := callerOf(ctx).findGroupType(v, req.GetType())
			if err != nil {
				return nil, err
			}
			return command(t.ID), nil
		},
		replay: func(id string) fsm.Command { return command(cairn.GroupTypeID(id)) },
	}
}

// restrictGroup sets the type, zone, share types and preferred pool of a new group.
func (s *groupService) restrictGroup(v *fsm.View, c *caller, req *pb.CreateGroupRequest, row *cairn.Group) (err error) {
	row.Zone = cmp.Or(req.GetZone(), row.Zone)
	if len(req.GetShareTypes()) > 0 {
		if row.ShareTypes, err = c.findMemberTypeIDs(v, req.GetShareTypes()); err != nil {
			return err
		}
	}
	if req.GetType() != "" {
		t, err := c.findGroupType(v, req.GetType())
		if err != nil {
			return err
		}
		if t.Private && c.boundProject() != "" && !slices.Contains(t.Projects, row.Project) {
			return fmt.Errorf("group type %s: is not open to project %s: %w", t.Name, row.Project, cairn.ErrNotFound)
		}
		row.Type = t.ID
	}
	if row.Type != "" {
		row.Pool, err = placement.PlaceGroup(v, row, s.placementCandidates(v))
	}
	return err
}
