package cli

import (
	"bytes"
	"context"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var groupView = view[*pb.Group]{
	ref: func(g *pb.Group) string { return groupRef(g.GetName()) },
	columns: []Column[*pb.Group]{
		{Header: "NAME", Cell: func(_ formatter, g *pb.Group) string { return g.GetName() }},
		{Header: "MEMBERS", Cell: func(_ formatter, g *pb.Group) string {
			return strings.Join(mapToStrings(g.GetMembers(), (*pb.GroupMember).GetName), "\n")
		}},
		{Header: "AGE", Cell: func(f formatter, g *pb.Group) string { return f.formatAge(g.GetCreatedAt()) }},
		{Header: "FAILOVER", Wide: true, Cell: func(_ formatter, g *pb.Group) string { return g.GetFailover() }},
		{Header: "PROJECT", Wide: true, Cell: func(_ formatter, g *pb.Group) string { return g.GetProject() }},
		{Header: "ID", Wide: true, Cell: func(_ formatter, g *pb.Group) string { return g.GetId() }},
		{Header: "METADATA", Wide: true, Cell: func(_ formatter, g *pb.Group) string { return formatPairs(g.GetMetadata()) }},
		{Header: "DESCRIPTION", Wide: true, Cell: func(_ formatter, g *pb.Group) string { return sanitizeLine(g.GetDescription()) }},
		displayNameColumn[*pb.Group](),
	},
}

var groupMemberView = view[*pb.GroupMember]{
	ref: (*pb.GroupMember).GetName,
	columns: []Column[*pb.GroupMember]{
		{Header: "MEMBER", Cell: func(_ formatter, m *pb.GroupMember) string { return m.GetName() }},
		{Header: "STATUS", Cell: func(_ formatter, m *pb.GroupMember) string { return formatStatus(m.GetStatus(), m.GetFault()) }},
		{Header: "FAULT", Cell: func(_ formatter, m *pb.GroupMember) string { return formatFault(m.GetFault()) }},
	},
}

// groupRef returns "group/NAME" for a name given with or without that prefix.
func groupRef(typed string) string {
	return string(cairn.KindGroup) + "/" + trimKindPrefix(cairn.KindGroup, typed)
}

// groupArg is the argument that names an existing group.
var groupArg = arg{"GROUP", completeGroups}

func completeGroups(ctx context.Context, r *runner, _ []string) ([]string, error) {
	groups, err := r.listGroups(ctx)
	return mapToStrings(groups, (*pb.Group).GetName), err
}

func (a *App) newGroupCmd() *cobra.Command {
	return a.newParentCommand("group", "Groups of shares and volumes",
		a.newGroupCreateCmd(), a.newGroupListCmd(), a.newGroupShowCmd(), a.newGroupAddCmd(), a.newGroupRemoveCmd(), a.newGroupSetCmd(), a.newGroupRenameCmd(), a.newGroupDeleteCmd(), a.newGroupPromoteCmd(), a.newGroupSnapshotCmd(), a.newGroupTypeCmd())
}

func (a *App) newGroupCreateCmd() *cobra.Command {
	in := &pb.CreateGroupRequest{}
	var metadata keyValues
	cmd := a.newCommand(commandSpec{
		use: "create", args: []arg{{name: "NAME"}}, short: "Create a group of shares and volumes",
		long: `Create a group of shares and volumes that belong together, such as those of one database. Each can be in one group, and its
type must allow snapshots.

You can repeat the command: the same name with the same members is the same group. Different members cause a conflict.

With --from-snapshot the members are new and have the data of another group's snapshot: share/docs becomes share/shop2-docs.`,
		example: `
cairn group create shop --member share/docs --member volume/db
cairn group create shop2 --from-snapshot shop/before-upgrade`,
		features: withOutput | withProject | withDryRun | withWait,
		run: func(ctx context.Context, r *runner, args []string) error {
			if err := cairn.CheckName("group", args[0]); err != nil {
				return err
			}
			in.Mutation, in.Name, in.Metadata = r.newMutationOptions(), args[0], metadata
			resp, err := r.CreateGroup(ctx, in)
			if err != nil {
				return err
			}
			r.printIfDryRun("create %s", groupRef(args[0]))
			if err := r.waitForOperation(ctx, groupRef(args[0]), in, resp); err != nil {
				return err
			}
			return r.print(groupView.newRowResult(resp.GetGroup()))
		},
	})
	cmd.Flags().StringArrayVar(&in.Members, "member", nil, "`SHARE` to add, or volume/NAME; may be repeated")
	cmd.Flags().StringVar(&in.SourceSnapshot, "from-snapshot", "", "create new members from this snapshot, as `GROUP/SNAPSHOT`")
	cmd.Flags().StringVar(&in.Type, "type", "", "group `TYPE`, which restricts the members")
	cmd.Flags().StringVar(&in.Zone, "zone", "", "accept only members in this `ZONE`; needs --type")
	cmd.Flags().StringVar(&in.Description, "description", "", "free-form description")
	addDisplayNameFlag(cmd, &in.DisplayName)
	cmd.Flags().Var(&metadata, "metadata", "set a metadata key; may be repeated")
	mustRegisterCompletion(cmd, "member", a.completeFlag(completeAnyShare))
	return cmd
}

func (a *App) newGroupListCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "list", short: "List groups", features: withOutput | withProject | withStale,
		long: "List the groups of a project by name; --project '*' lists those of all projects.",
		run: func(ctx context.Context, r *runner, _ []string) error {
			groups, err := r.listGroups(ctx)
			if err != nil {
				return err
			}
			return r.print(groupView.newListResult(groups, r.appendProjectName("no groups")))
		},
	})
}

// listGroups returns all groups of the current project.
func (r *runner) listGroups(ctx context.Context) ([]*pb.Group, error) {
	return r.listProjectGroups(ctx, "")
}

func (r *runner) listProjectGroups(ctx context.Context, project string) ([]*pb.Group, error) {
	var all []*pb.Group
	for token := ""; ; {
		page, err := r.ListGroups(ctx, &pb.ListGroupsRequest{Project: project, PageToken: token, Read: r.readOptions()})
		if err != nil {
			return nil, err
		}
		all = append(all, page.GetGroups()...)
		if token = page.GetNextPageToken(); token == "" {
			return all, nil
		}
	}
}

func (a *App) newGroupShowCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "show", args: []arg{groupArg}, short: "Show a group with its members", features: withOutput | withProject | withStale,
		run: func(ctx context.Context, r *runner, args []string) error {
			resp, err := r.GetGroup(ctx, &pb.GetGroupRequest{Group: trimKindPrefix(cairn.KindGroup, args[0]), Read: r.readOptions()})
			if err != nil {
				return err
			}
			res := groupView.newDetailResult(resp.GetGroup())
			lines := res.text
			res.text = func(out *bytes.Buffer, p printer) {
				lines(out, p)
				out.WriteByte('\n')
				groupMemberView.writeTable(out, p, resp.GetGroup().GetMembers())
			}
			return r.print(res)
		},
	})
}

// memberArgs are the arguments of cairn group add and cairn group remove.
var memberArgs = []arg{groupArg, anyShareArg, {"[SHARE...]", completeAnyShare}}

func (a *App) newGroupAddCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "add", args: memberArgs, short: "Add shares and volumes to a group", features: withOutput | withProject | withDryRun,
		long:    "Add shares and volumes to a group. Existing snapshots of the group do not change. Name a volume as volume/NAME.",
		example: "cairn group add shop share/docs volume/db",
		run: func(ctx context.Context, r *runner, args []string) error {
			return updateGroup(ctx, r, "add "+strings.Join(args[1:], ", "), &pb.UpdateGroupRequest{Group: args[0], Add: args[1:]})
		},
	})
}

func (a *App) newGroupRemoveCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "remove", args: memberArgs, short: "Remove shares and volumes from a group", features: withOutput | withProject | withDryRun,
		long:    "Remove shares and volumes from a group. Their data and snapshots stay. Name a volume as volume/NAME.",
		example: "cairn group remove shop share/docs",
		run: func(ctx context.Context, r *runner, args []string) error {
			return updateGroup(ctx, r, "remove "+strings.Join(args[1:], ", "), &pb.UpdateGroupRequest{Group: args[0], Remove: args[1:]})
		},
	})
}

func (a *App) newGroupSetCmd() *cobra.Command {
	var description, failover string
	var displayName *string
	var remove []string
	var cmd *cobra.Command
	cmd = a.newCommand(commandSpec{
		use: "set", args: []arg{groupArg, {name: "KEY=VALUE..."}}, short: "Change metadata, description and failover of a group",
		long: `Change metadata, description and failover of a group.

--failover selects the recovery point of members after a failover. With newest, the default, each member resumes from
its newest data, which minimizes data loss. With snapshot, members that fail over resume from the newest group snapshot,
so that they are consistent with each other; newer data is kept as snapshots (cairn replica list --diverged).`,
		example: `
cairn group set shop owner=ann --description "web shop"
cairn group set shop --failover snapshot`,
		features: withOutput | withProject | withDryRun,
		run: func(ctx context.Context, r *runner, args []string) error {
			in := &pb.UpdateGroupRequest{Group: args[0], RemoveMetadata: remove, DisplayName: displayName}
			if cmd.Flags().Changed("description") {
				in.Description = &description
			}
			if cmd.Flags().Changed("failover") {
				in.Failover = &failover
			}
			set := keyValues{}
			for _, pair := range args[1:] {
				if err := set.Set(pair); err != nil {
					return err
				}
			}
			in.SetMetadata = set
			if len(set) == 0 && len(remove) == 0 && in.Description == nil && in.DisplayName == nil && in.Failover == nil {
				return usagef("%s: nothing to set; give KEY=VALUE, --remove KEY, --description TEXT or --failover POLICY", groupRef(args[0]))
			}
			return updateGroup(ctx, r, "change it", in)
		},
	})
	cmd.Flags().StringVar(&description, "description", "", "free-form description; an empty value removes it")
	addDisplayNameFlag(cmd, &displayName)
	cmd.Flags().StringArrayVar(&remove, "remove", nil, "remove the metadata with this `KEY`; may be repeated")
	cmd.Flags().StringVar(&failover, "failover", "", "recovery point of members after a failover: newest or snapshot")
	return cmd
}

func (a *App) newGroupRenameCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "rename", args: []arg{groupArg, {name: "NEW-NAME"}}, short: "Rename a group", features: withOutput | withProject | withDryRun,
		run: func(ctx context.Context, r *runner, args []string) error {
			if err := cairn.CheckName("group", args[1]); err != nil {
				return err
			}
			return updateGroup(ctx, r, "rename it to "+args[1], &pb.UpdateGroupRequest{Group: args[0], Name: &args[1]})
		},
	})
}

func updateGroup(ctx context.Context, r *runner, action string, in *pb.UpdateGroupRequest) error {
	in.Mutation, in.Group = r.newMutationOptions(), trimKindPrefix(cairn.KindGroup, in.GetGroup())
	resp, err := r.UpdateGroup(ctx, in)
	if err != nil {
		return err
	}
	r.printIfDryRun("change %s: %s", groupRef(in.GetGroup()), action)
	return r.print(groupView.newRowResult(resp.GetGroup()))
}

func (a *App) newGroupDeleteCmd() *cobra.Command {
	in := &pb.DeleteGroupRequest{}
	cmd := a.newCommand(commandSpec{
		use: "delete", args: []arg{groupArg}, short: "Delete a group",
		long: `Delete a group. The command refuses if the group has members, unless --with-members deletes them and their data, too: all of
them, or none if one cannot be deleted. It also refuses if the group or such members have snapshots, unless --snapshots
deletes them.`,
		example:  "cairn group delete shop --with-members",
		features: withOutput | withProject | withDryRun | withWait | withConfirm,
		run: func(ctx context.Context, r *runner, args []string) error {
			ref := groupRef(args[0])
			if in.Members || in.Snapshots {
				what := map[bool]string{true: ", its members and their data"}[in.Members] + map[bool]string{true: ", and all of its snapshots"}[in.Snapshots]
				if err := r.confirm(ctx, true, "%s%s will be deleted", ref, what); err != nil {
					return err
				}
			}
			in.Mutation, in.Group = r.newMutationOptions(), trimKindPrefix(cairn.KindGroup, args[0])
			resp, err := r.DeleteGroup(ctx, in)
			if err != nil {
				return err
			}
			if !r.printIfDryRun("delete %s", ref) {
				if err := r.waitForOperation(ctx, ref, in, resp); err != nil {
					return err
				}
			}
			return r.print(newMessageResult(ref, ref+" "+r.taskOutcomeText("deleted", "deleted; its members are being deleted"), resp))
		},
	})
	cmd.Flags().BoolVar(&in.Members, "with-members", false, "delete its members and their data, too")
	cmd.Flags().BoolVar(&in.Snapshots, "snapshots", false, "delete the snapshots of the group, and of members that are deleted")
	return cmd
}

func (a *App) newGroupPromoteCmd() *cobra.Command {
	in := &pb.PromoteGroupRequest{}
	cmd := a.newCommand(commandSpec{
		use: "promote", args: []arg{groupArg}, short: "Promote a standby of every member",
		long: `Promote a standby of every member of a group, without data loss. All members switch in one step, once each replica has
every write. Until then clients cannot write to any member, usually for about a second. If one replica cannot keep up,
nothing changes.

Without --to the cluster chooses a node that has an in-sync replica of every member, or else one replica for each
member.`,
		example:  "cairn group promote shop --to n2",
		features: withOutput | withProject | withDryRun | withWait,
		run: func(ctx context.Context, r *runner, args []string) error {
			in.Mutation, in.Group = r.newMutationOptions(), trimKindPrefix(cairn.KindGroup, args[0])
			resp, err := r.PromoteGroup(ctx, in)
			if err != nil {
				return err
			}
			r.printNotes(groupRef(args[0]), resp.GetNotes())
			if !r.printIfDryRun("promote %s", groupRef(args[0])) {
				if err := r.waitForOperation(ctx, groupRef(args[0]), in, resp); err != nil {
					return err
				}
			}
			return r.print(newMessageResult(groupRef(args[0]), groupRef(args[0])+" "+r.taskOutcomeText("is served by other replicas", "is being promoted"), resp))
		},
	})
	cmd.Flags().StringVar(&in.Node, "to", "", "`NODE` whose replicas become active")
	mustRegisterCompletion(cmd, "to", a.completeFlag(completeNodes))
	return cmd
}
