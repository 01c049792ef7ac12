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
		{Header: "NAME", Cell: func(_ format, g *pb.Group) string { return g.GetName() }},
		{Header: "MEMBERS", Cell: func(_ format, g *pb.Group) string {
			return strings.Join(collect(g.GetMembers(), (*pb.GroupMember).GetName), "\n")
		}},
		{Header: "AGE", Cell: func(f format, g *pb.Group) string { return f.age(g.GetCreatedAt()) }},
		{Header: "FAILOVER", Wide: true, Cell: func(_ format, g *pb.Group) string { return g.GetFailover() }},
		{Header: "PROJECT", Wide: true, Cell: func(_ format, g *pb.Group) string { return g.GetProject() }},
		{Header: "ID", Wide: true, Cell: func(_ format, g *pb.Group) string { return g.GetId() }},
		{Header: "METADATA", Wide: true, Cell: func(_ format, g *pb.Group) string { return pairs(g.GetMetadata()) }},
		{Header: "DESCRIPTION", Wide: true, Cell: func(_ format, g *pb.Group) string { return oneLine(g.GetDescription()) }},
	},
}

var groupMemberView = view[*pb.GroupMember]{
	ref: (*pb.GroupMember).GetName,
	columns: []Column[*pb.GroupMember]{
		{Header: "MEMBER", Cell: func(_ format, m *pb.GroupMember) string { return m.GetName() }},
		{Header: "STATUS", Cell: func(_ format, m *pb.GroupMember) string { return health(m.GetStatus(), m.GetFault()) }},
		{Header: "FAULT", Cell: func(_ format, m *pb.GroupMember) string { return fault(m.GetFault()) }},
	},
}

// groupRef names a group that was typed with or without its kind.
func groupRef(typed string) string {
	return string(cairn.KindGroup) + "/" + bare(cairn.KindGroup, typed)
}

// groupArg is the argument that names an existing group.
var groupArg = arg{"GROUP", completeGroups}

func completeGroups(ctx context.Context, r *request, _ []string) ([]string, error) {
	groups, err := r.groups(ctx)
	return collect(groups, (*pb.Group).GetName), err
}

func (a *App) groupCommands() *cobra.Command {
	return a.group("group", "Groups of shares and volumes",
		a.groupCreate(), a.groupList(), a.groupShow(), a.groupAdd(), a.groupRemove(), a.groupSet(), a.groupRename(), a.groupDelete(), a.groupPromote(), a.groupSnapshot())
}

func (a *App) groupCreate() *cobra.Command {
	in := &pb.CreateGroupRequest{}
	var metadata keyValues
	cmd := a.command(spec{
		use: "create", args: []arg{{name: "NAME"}}, short: "Create a group of shares and volumes",
		long: `Create a group of shares and volumes that belong together, such as those of one database. Each can be in one group, and its
type must allow snapshots.

You can repeat the command: the same name with the same members is the same group. Other members are a conflict.

With --from-snapshot the members are new and have the data of another group's snapshot: share/docs becomes share/shop2-docs.`,
		example: `
cairn group create shop --member share/docs --member volume/db
cairn group create shop2 --from-snapshot shop/before-upgrade`,
		takes: prints | inProject | mutates | waits,
		run: func(ctx context.Context, r *request, args []string) error {
			if err := cairn.CheckName("group", args[0]); err != nil {
				return err
			}
			in.Mutation, in.Name, in.Metadata = r.mutation(), args[0], metadata
			answer, err := r.CreateGroup(ctx, in)
			if err != nil {
				return err
			}
			r.would("create %s", groupRef(args[0]))
			if err := r.waitFor(ctx, groupRef(args[0]), in, answer); err != nil {
				return err
			}
			return r.print(groupView.row(answer.GetGroup()))
		},
	})
	cmd.Flags().StringArrayVar(&in.Members, "member", nil, "`SHARE` to add, or volume/NAME; may be repeated")
	cmd.Flags().StringVar(&in.SourceSnapshot, "from-snapshot", "", "create new members from this snapshot, as `GROUP/SNAPSHOT`")
	cmd.Flags().StringVar(&in.Description, "description", "", "free text")
	cmd.Flags().Var(&metadata, "metadata", "set a metadata key; may be repeated")
	mustComplete(cmd, "member", a.completeFlag(completeAnyShare))
	return cmd
}

func (a *App) groupList() *cobra.Command {
	return a.command(spec{
		use: "list", short: "List groups", takes: prints | inProject | reads,
		long: "List the groups of a project by name; --project '*' lists those of all projects.",
		run: func(ctx context.Context, r *request, _ []string) error {
			groups, err := r.groups(ctx)
			if err != nil {
				return err
			}
			return r.print(groupView.list(groups, r.ofProject("no groups")))
		},
	})
}

// groups are all groups of the project.
func (r *request) groups(ctx context.Context) ([]*pb.Group, error) { return r.groupsOf(ctx, "") }

func (r *request) groupsOf(ctx context.Context, project string) ([]*pb.Group, error) {
	var all []*pb.Group
	for token := ""; ; {
		page, err := r.ListGroups(ctx, &pb.ListGroupsRequest{Project: project, PageToken: token, Read: r.read()})
		if err != nil {
			return nil, err
		}
		all = append(all, page.GetGroups()...)
		if token = page.GetNextPageToken(); token == "" {
			return all, nil
		}
	}
}

func (a *App) groupShow() *cobra.Command {
	return a.command(spec{
		use: "show", args: []arg{groupArg}, short: "Show a group with its members", takes: prints | inProject | reads,
		run: func(ctx context.Context, r *request, args []string) error {
			answer, err := r.GetGroup(ctx, &pb.GetGroupRequest{Group: bare(cairn.KindGroup, args[0]), Read: r.read()})
			if err != nil {
				return err
			}
			res := groupView.detail(answer.GetGroup())
			lines := res.text
			res.text = func(out *bytes.Buffer, p printer) {
				lines(out, p)
				out.WriteByte('\n')
				groupMemberView.table(out, p, answer.GetGroup().GetMembers())
			}
			return r.print(res)
		},
	})
}

// memberArgs name the members that join or leave.
var memberArgs = []arg{groupArg, anyShareArg, {"[SHARE...]", completeAnyShare}}

func (a *App) groupAdd() *cobra.Command {
	return a.command(spec{
		use: "add", args: memberArgs, short: "Add shares and volumes to a group", takes: prints | inProject | mutates,
		long:    "Add shares and volumes to a group. Existing snapshots of the group do not change. Name a volume as volume/NAME.",
		example: "cairn group add shop share/docs volume/db",
		run: func(ctx context.Context, r *request, args []string) error {
			return updateGroup(ctx, r, "add "+strings.Join(args[1:], ", "), &pb.UpdateGroupRequest{Group: args[0], Add: args[1:]})
		},
	})
}

func (a *App) groupRemove() *cobra.Command {
	return a.command(spec{
		use: "remove", args: memberArgs, short: "Remove shares and volumes from a group", takes: prints | inProject | mutates,
		long:    "Remove shares and volumes from a group. Their data and snapshots stay. Name a volume as volume/NAME.",
		example: "cairn group remove shop share/docs",
		run: func(ctx context.Context, r *request, args []string) error {
			return updateGroup(ctx, r, "remove "+strings.Join(args[1:], ", "), &pb.UpdateGroupRequest{Group: args[0], Remove: args[1:]})
		},
	})
}

func (a *App) groupSet() *cobra.Command {
	var description, failover string
	var remove []string
	var cmd *cobra.Command
	cmd = a.command(spec{
		use: "set", args: []arg{groupArg, {name: "KEY=VALUE..."}}, short: "Change metadata, description and failover of a group",
		long: `Change metadata, description and failover of a group.

--failover decides where members continue after a failover. With newest, the default, each continues from its newest data,
which loses least. With snapshot, members that fail over continue from the newest group snapshot, so that they fit together;
newer data is kept as snapshots (cairn replica list --diverged).`,
		example: `
cairn group set shop owner=ann --description "web shop"
cairn group set shop --failover snapshot`,
		takes: prints | inProject | mutates,
		run: func(ctx context.Context, r *request, args []string) error {
			in := &pb.UpdateGroupRequest{Group: args[0], RemoveMetadata: remove}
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
			if len(set) == 0 && len(remove) == 0 && in.Description == nil && in.Failover == nil {
				return usagef("%s: nothing to set; give KEY=VALUE, --remove KEY, --description TEXT or --failover POLICY", groupRef(args[0]))
			}
			return updateGroup(ctx, r, "change it", in)
		},
	})
	cmd.Flags().StringVar(&description, "description", "", "free text; empty removes it")
	cmd.Flags().StringArrayVar(&remove, "remove", nil, "remove the metadata with this `KEY`; may be repeated")
	cmd.Flags().StringVar(&failover, "failover", "", "where members continue after a failover: newest or snapshot")
	return cmd
}

func (a *App) groupRename() *cobra.Command {
	return a.command(spec{
		use: "rename", args: []arg{groupArg, {name: "NEW-NAME"}}, short: "Rename a group", takes: prints | inProject | mutates,
		run: func(ctx context.Context, r *request, args []string) error {
			if err := cairn.CheckName("group", args[1]); err != nil {
				return err
			}
			return updateGroup(ctx, r, "rename it to "+args[1], &pb.UpdateGroupRequest{Group: args[0], Name: &args[1]})
		},
	})
}

func updateGroup(ctx context.Context, r *request, would string, in *pb.UpdateGroupRequest) error {
	in.Mutation, in.Group = r.mutation(), bare(cairn.KindGroup, in.GetGroup())
	answer, err := r.UpdateGroup(ctx, in)
	if err != nil {
		return err
	}
	r.would("change %s: %s", groupRef(in.GetGroup()), would)
	return r.print(groupView.row(answer.GetGroup()))
}

func (a *App) groupDelete() *cobra.Command {
	in := &pb.DeleteGroupRequest{}
	cmd := a.command(spec{
		use: "delete", args: []arg{groupArg}, short: "Delete a group",
		long: `Delete a group. The command refuses if the group has members, unless --with-members deletes them and their data, too: all of
them, or none if one cannot be deleted. It also refuses if the group or such members have snapshots, unless --snapshots
deletes them.`,
		example: "cairn group delete shop --with-members",
		takes:   prints | inProject | mutates | waits | destroys,
		run: func(ctx context.Context, r *request, args []string) error {
			ref := groupRef(args[0])
			if in.Members || in.Snapshots {
				what := map[bool]string{true: ", its members and their data"}[in.Members] + map[bool]string{true: ", and all of its snapshots"}[in.Snapshots]
				if err := r.confirm(ctx, true, "%s%s will be deleted", ref, what); err != nil {
					return err
				}
			}
			in.Mutation, in.Group = r.mutation(), bare(cairn.KindGroup, args[0])
			answer, err := r.DeleteGroup(ctx, in)
			if err != nil {
				return err
			}
			if !r.would("delete %s", ref) {
				if err := r.waitFor(ctx, ref, in, answer); err != nil {
					return err
				}
			}
			return r.print(sentence(ref, ref+" "+r.done("deleted", "deleted; its members are being deleted"), answer))
		},
	})
	cmd.Flags().BoolVar(&in.Members, "with-members", false, "delete its members and their data, too")
	cmd.Flags().BoolVar(&in.Snapshots, "snapshots", false, "delete the snapshots of the group, and of members that are deleted")
	return cmd
}

func (a *App) groupPromote() *cobra.Command {
	in := &pb.PromoteGroupRequest{}
	cmd := a.command(spec{
		use: "promote", args: []arg{groupArg}, short: "Make other replicas of all members active",
		long: `Make other replicas of all members of a group active, without loss. All members switch in one step, once each replica has
every write. Until then clients cannot write to any member, usually for about a second. If one replica cannot keep up, nothing
changes.

Without --to the cluster chooses a node that has a replica in sync of every member, or else one replica for each member.`,
		example: "cairn group promote shop --to n2",
		takes:   prints | inProject | mutates | waits,
		run: func(ctx context.Context, r *request, args []string) error {
			in.Mutation, in.Group = r.mutation(), bare(cairn.KindGroup, args[0])
			answer, err := r.PromoteGroup(ctx, in)
			if err != nil {
				return err
			}
			if !r.would("promote %s", groupRef(args[0])) {
				if err := r.waitFor(ctx, groupRef(args[0]), in, answer); err != nil {
					return err
				}
			}
			return r.print(sentence(groupRef(args[0]), groupRef(args[0])+" "+r.done("is served by other replicas", "is being promoted"), answer))
		},
	})
	cmd.Flags().StringVar(&in.Node, "to", "", "`NODE` with the replicas")
	mustComplete(cmd, "to", a.completeFlag(completeNodes))
	return cmd
}
