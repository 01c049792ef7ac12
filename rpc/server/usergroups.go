package server

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// maxGroupChanges limits the users in one request.
const maxGroupChanges = 1000

// UpdateUserGroup adds users to a group of a project, and removes others.
func (s *accessService) UpdateUserGroup(ctx context.Context, req *pb.UpdateUserGroupRequest) (*pb.UpdateUserGroupResponse, error) {
	caller := callerOf(ctx)
	project, err := caller.resolveProject(req.GetProject())
	if err != nil {
		return nil, err
	}
	if err := cairn.CheckUserGroup(req.GetGroup()); err != nil {
		return nil, err
	}
	names := slices.Concat(req.GetAdd(), req.GetRemove())
	if len(names) == 0 || len(names) > maxGroupChanges {
		return nil, fmt.Errorf("group %s: give 1 to %d users: %w", req.GetGroup(), maxGroupChanges, cairn.ErrInvalid)
	}
	cmd := &fsm.UpdateUserGroup{Project: project, Group: req.GetGroup()}
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			users := make([]string, len(names))
			for i, name := range names {
				if users[i], err = findGroupUser(v, cmd, name); err != nil {
					return nil, err
				}
			}
			cmd.Add, cmd.Remove = users[:len(req.GetAdd())], users[len(req.GetAdd()):]
			return cmd, nil
		},
		replay: func(string) fsm.Command { return cmd },
	})
	if err != nil {
		return nil, err
	}
	response := &pb.UpdateUserGroupResponse{Group: userGroupPB(out.view, project, cmd.Group), Event: out.view.LastEvent(), Task: out.taskPB()}
	for _, name := range cmd.Add {
		if user := out.view.User(name); user != nil {
			login, err := out.view.MemberLogin(project, user)
			if err == nil && login.Who != user.DisplayName() {
				response.Notes = append(response.Notes, fmt.Sprintf("user %s logs in over SMB as %s", quoteTruncated(user.DisplayName()), login.Who))
			}
			if err == nil && login.NTHash == "" {
				response.Notes = append(response.Notes, fmt.Sprintf("user %s can log in over SMB once it gets a new password", user.DisplayName()))
			}
			response.Notes = append(response.Notes, overriddenUserNotes(out.view, project, user)...)
		}
	}
	return response, nil
}

// overriddenUserNotes warns of the shares in which a user's groups override its read-only rule.
func overriddenUserNotes(v *fsm.View, project cairn.ProjectID, user *cairn.User) (notes []string) {
	for rule := range v.RulesOfLogin(project, user.DisplayName()) {
		if share := v.Share(rule.Share); rule.Kind == cairn.AccessUser && rule.Level == cairn.AccessRO && !share.Deleted() {
			for _, note := range groupOverrideNotes(v, []cairn.AccessRule{*rule}) {
				notes = append(notes, fmt.Sprintf("%s (%s)", strings.TrimPrefix(note, "warning: "), share.Ref()))
			}
		}
	}
	return notes[:min(len(notes), maxRuleNotes)]
}

// findGroupUser accepts a user's name or login name. It reveals no user outside the project.
func findGroupUser(v *fsm.View, cmd *fsm.UpdateUserGroup, name string) (string, error) {
	if user := v.NamesakeOfLogin(cmd.Project, name); user != nil {
		return user.Name, nil
	}
	if user := v.AccountOfLogin(cmd.Project, name); user != nil {
		return user.Name, nil
	}
	for m := range v.Memberships(cmd.Project, cmd.Group) { // It may have lost its role.
		if m.User == name || v.User(m.User).DisplayName() == name {
			return m.User, nil
		}
	}
	return "", fmt.Errorf("user %s: does not exist, or has no role in project %s; add it or grant one first: %w", quoteTruncated(name), cmd.Project, cairn.ErrNotFound)
}

// ListUserGroups returns the groups of a project's users.
func (s *accessService) ListUserGroups(ctx context.Context, req *pb.ListUserGroupsRequest) (*pb.ListUserGroupsResponse, error) {
	project, err := callerOf(ctx).resolveProject(req.GetProject())
	if err != nil {
		return nil, err
	}
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	response, last := &pb.ListUserGroupsResponse{}, ""
	for m := range v.Memberships(project, "") {
		if m.Group != last {
			response.Groups, last = append(response.Groups, userGroupPB(v, project, m.Group)), m.Group
		}
	}
	return response, nil
}

func userGroupPB(v *fsm.View, project cairn.ProjectID, name string) *pb.UserGroup {
	group := &pb.UserGroup{Name: name, Project: string(project), Sid: fmt.Sprintf("S-1-22-2-%d", cairn.UserGroupGID(name))}
	for m := range v.Memberships(project, name) {
		group.Users = append(group.Users, v.User(m.User).DisplayName())
	}
	slices.Sort(group.Users)
	return group
}

// groupOverrideNotes warns of each read-only user rule whose user can write through a group, if it or
// a group rule is among the given rules.
func groupOverrideNotes(v *fsm.View, given []cairn.AccessRule) (notes []string) {
	target := accessTarget{given[0].Share, given[0].Snapshot}
	writers := make(map[string]bool)
	for _, rule := range grantedRules(v, target) { // Member rules come before user rules.
		isAffected := func(r cairn.AccessRule) bool { return r.Kind == cairn.AccessGroup || r.Who == rule.Who }
		switch {
		case rule.Kind == cairn.AccessMember:
			writers[rule.Who] = rule.Level == cairn.AccessRW
		case rule.Kind == cairn.AccessUser && rule.Level == cairn.AccessRO && writers[rule.Who] && slices.ContainsFunc(given, isAffected):
			notes = append(notes, fmt.Sprintf("warning: %s can write despite its rule ro, because one of its groups can and the highest level applies; remove it from that group", rule.Who))
		}
	}
	return notes
}
