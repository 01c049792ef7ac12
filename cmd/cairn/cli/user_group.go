package cli

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var userGroupView = view[*pb.UserGroup]{
	ref: (*pb.UserGroup).GetName,
	columns: []Column[*pb.UserGroup]{
		{Header: "NAME", Cell: func(_ formatter, g *pb.UserGroup) string { return g.GetName() }},
		{Header: "USERS", Cell: func(_ formatter, g *pb.UserGroup) string { return strings.Join(g.GetUsers(), ",") }},
		{Header: "SID", Wide: true, Cell: func(_ formatter, g *pb.UserGroup) string { return g.GetSid() }},
	},
}

func (a *App) newUserGroupCmd() *cobra.Command {
	return a.newParentCommand("group", "Groups of a project's users, for SMB shares", a.newUserGroupAddCmd(), a.newUserGroupRemoveCmd(), a.newUserGroupListCmd())
}

func (a *App) newUserGroupAddCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "add", args: []arg{{name: "GROUP"}, {"USER", completeUsers}, {"[USER...]", completeUsers}}, short: "Add users to a group",
		long: `Add users to a group, which exists from its first user on. Access rules and Windows access lists can name the group. Each
user needs a role in the project. Its SMB sessions are closed, because they get their groups at the login.`,
		example:  "cairn user group add sales ann bob\ncairn access allow docs group sales rw",
		features: withOutput | withProject | withDryRun | withWait,
		run: func(ctx context.Context, r *runner, args []string) error {
			return r.changeUserGroup(ctx, &pb.UpdateUserGroupRequest{Group: args[0], Add: trimUserPrefixes(args[1:])})
		},
	})
}

func (a *App) newUserGroupRemoveCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "remove", args: []arg{{name: "GROUP"}, {"USER", completeUsers}, {"[USER...]", completeUsers}}, short: "Remove users from a group",
		long:     "Remove users from a group. They lose the group's access, and their SMB sessions are closed.",
		example:  "cairn user group remove sales bob",
		features: withOutput | withProject | withDryRun | withWait,
		run: func(ctx context.Context, r *runner, args []string) error {
			return r.changeUserGroup(ctx, &pb.UpdateUserGroupRequest{Group: args[0], Remove: trimUserPrefixes(args[1:])})
		},
	})
}

func trimUserPrefixes(users []string) []string {
	return mapToStrings(users, func(user string) string { return trimKindPrefix(cairn.KindUser, user) })
}

func (r *runner) changeUserGroup(ctx context.Context, in *pb.UpdateUserGroupRequest) error {
	group, err := r.updateUserGroup(ctx, in)
	if group == nil {
		return err
	}
	r.printIfDryRun("change the users of group %s", in.GetGroup())
	return cmp.Or(err, r.print(userGroupView.newRowResult(group)))
}

// updateUserGroup returns the group even if the wait for the shares fails.
func (r *runner) updateUserGroup(ctx context.Context, in *pb.UpdateUserGroupRequest) (*pb.UserGroup, error) {
	in.Mutation = r.newMutationOptions()
	resp, err := r.client.Access().UpdateUserGroup(ctx, in)
	if err != nil {
		return nil, err
	}
	r.printWarnings(resp.GetNotes())
	if resp.GetTask() != nil {
		_, err = r.waitForTask(ctx, "group "+in.GetGroup(), resp.GetTask())
	}
	return resp.GetGroup(), err
}

// checkGroups rejects what the server would reject only after the user exists.
func (o *accountOptions) checkGroups(name string) error {
	for _, group := range o.groups {
		if err := cairn.CheckUserGroup(group); err != nil {
			return err
		}
	}
	if o.isSamePerson && o.project == "" {
		return usagef("user %s: files belong to a project; add --project, such as --project default", name)
	}
	if len(o.groups) > 0 && o.project == "" {
		return usagef("user %s: a group belongs to a project; add --project, such as --project default", name)
	}
	return nil
}

// addToGroups adds a new user to its first groups.
func (r *runner) addToGroups(ctx context.Context, user string, o *accountOptions) error {
	for _, group := range o.groups {
		if _, err := r.updateUserGroup(ctx, &pb.UpdateUserGroupRequest{Project: o.project, Group: group, Add: []string{user}}); err != nil {
			return fmt.Errorf("user/%s: was created, but is not yet in group %s: %w; run: cairn user group add %[2]s %[1]s --project %[4]s", user, group, err, o.project)
		}
	}
	return nil
}

func (a *App) newUserGroupListCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "list", short: "List the groups of a project's users", features: withOutput | withProject | withStale,
		run: func(ctx context.Context, r *runner, _ []string) error {
			resp, err := r.client.Access().ListUserGroups(ctx, &pb.ListUserGroupsRequest{Read: r.readOptions()})
			if err != nil {
				return err
			}
			return r.print(userGroupView.newListResult(resp.GetGroups(), "no groups"))
		},
	})
}
