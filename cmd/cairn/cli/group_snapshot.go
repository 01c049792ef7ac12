package cli

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var groupSnapshotView = view[*pb.GroupSnapshot]{
	ref: groupSnapshotRef,
	columns: []Column[*pb.GroupSnapshot]{
		{Header: "GROUP", Cell: func(_ format, s *pb.GroupSnapshot) string { return s.GetGroupName() }},
		{Header: "NAME", Cell: func(_ format, s *pb.GroupSnapshot) string { return s.GetName() }},
		{Header: "STATUS", Cell: func(_ format, s *pb.GroupSnapshot) string { return health(s.GetStatus(), s.GetFault()) }},
		{Header: "MEMBERS", Cell: func(_ format, s *pb.GroupSnapshot) string {
			return strings.Join(collect(s.GetMembers(), (*pb.GroupSnapshotMember).GetName), "\n")
		}},
		{Header: "HELD", Cell: func(_ format, s *pb.GroupSnapshot) string {
			if s.GetHeldUs() == 0 {
				return ""
			}
			return (time.Duration(s.GetHeldUs()) * time.Microsecond).Round(100 * time.Microsecond).String()
		}},
		{Header: "AGE", Cell: func(f format, s *pb.GroupSnapshot) string { return f.age(s.GetCreatedAt()) }},
		{Header: "PROJECT", Wide: true, Cell: func(_ format, s *pb.GroupSnapshot) string { return s.GetProject() }},
		{Header: "ID", Wide: true, Cell: func(_ format, s *pb.GroupSnapshot) string { return s.GetId() }},
		{Header: "FAULT", Wide: true, Cell: func(_ format, s *pb.GroupSnapshot) string { return fault(s.GetFault()) }},
		{Header: "METADATA", Wide: true, Cell: func(_ format, s *pb.GroupSnapshot) string { return pairs(s.GetMetadata()) }},
		{Header: "DESCRIPTION", Wide: true, Cell: func(_ format, s *pb.GroupSnapshot) string { return oneLine(s.GetDescription()) }},
	},
}

func groupSnapshotRef(s *pb.GroupSnapshot) string {
	return string(cairn.KindGroupSnapshot) + "/" + s.GetGroupName() + "/" + s.GetName()
}

// groupSnapshotArgs name an existing snapshot of a group: by group and name, or by one argument alone.
var groupSnapshotArgs = []arg{groupArg, {"[SNAPSHOT]", completeGroupSnapshots}}

const groupSnapshotHelp = "Name the snapshot by group and name, or by one argument: GROUP/SNAPSHOT or its ID."

// groupSnapshotName splits what names a snapshot of a group: the group, "" for an ID, and the name or ID.
func groupSnapshotName(args ...string) (group, name string) {
	if len(args) > 1 {
		return bare(cairn.KindGroup, args[0]), args[1]
	}
	group, name, both := strings.Cut(bare(cairn.KindGroupSnapshot, args[0]), "/")
	if !both {
		return "", group
	}
	return group, name
}

func completeGroupSnapshots(ctx context.Context, r *request, args []string) ([]string, error) {
	in := &pb.ListGroupSnapshotsRequest{Read: r.read()}
	if len(args) > 0 {
		in.Group = bare(cairn.KindGroup, args[0])
	}
	found, err := r.groupSnapshots(ctx, in)
	return collect(found, (*pb.GroupSnapshot).GetName), err
}

func (a *App) groupSnapshot() *cobra.Command {
	return a.group("snapshot", "Snapshots of all members of a group at one moment",
		a.groupSnapshotCreate(), a.groupSnapshotList(), a.groupSnapshotShow(), a.groupSnapshotDelete(), a.groupSnapshotRevert())
}

func (a *App) groupSnapshotCreate() *cobra.Command {
	in := &pb.CreateGroupSnapshotRequest{}
	var metadata keyValues
	cmd := a.command(spec{
		use: "create", args: []arg{groupArg}, short: "Create a snapshot of all members at one moment",
		long: `Create a snapshot of all members of a group at one moment, while clients write. If a program wrote B after the write of A was
acknowledged, the snapshot never contains B without A, even if they are on different members. A database that spans several
shares and volumes therefore starts from it as after a power failure.

Clients wait meanwhile, for half a second at most. If that is not enough, no snapshot is kept, and the command says why
(exit code 5); you can repeat it with the same name. Each member has a snapshot with that name, too: see cairn snapshot list.`,
		example: "cairn group snapshot create shop --name before-upgrade",
		takes:   prints | inProject | mutates | waits,
		run: func(ctx context.Context, r *request, args []string) error {
			if in.Name == "" {
				in.Name = r.Now().UTC().Format("20060102-150405")
			}
			if err := cairn.CheckName("snapshot", in.Name); err != nil {
				return err
			}
			in.Mutation, in.Group, in.Metadata = r.mutation(), bare(cairn.KindGroup, args[0]), metadata
			answer, err := r.CreateGroupSnapshot(ctx, in)
			if err != nil {
				return err
			}
			snap := answer.GetSnapshot()
			r.would("create %s", groupSnapshotRef(snap))
			if err := r.waitFor(ctx, groupSnapshotRef(snap), in, answer); err != nil {
				return err
			}
			if r.waits() {
				now, err := r.GetGroupSnapshot(ctx, &pb.GetGroupSnapshotRequest{Snapshot: snap.GetId()})
				if err != nil {
					return err
				}
				snap = now.GetSnapshot()
			}
			return r.print(groupSnapshotView.row(snap))
		},
	})
	cmd.Flags().StringVar(&in.Name, "name", "", "`NAME` of the snapshot (default: the time, such as 20260131-120000)")
	cmd.Flags().StringVar(&in.Description, "description", "", "free text")
	cmd.Flags().Var(&metadata, "metadata", "set a pair of metadata; may be repeated")
	return cmd
}

func (a *App) groupSnapshotList() *cobra.Command {
	return a.command(spec{
		use: "list", args: []arg{{"[GROUP]", completeGroups}}, short: "List the snapshots of a group, or of all groups", takes: prints | inProject | reads,
		run: func(ctx context.Context, r *request, args []string) error {
			in, none := &pb.ListGroupSnapshotsRequest{Read: r.read()}, r.ofProject("no group snapshots")
			if len(args) > 0 {
				in.Group = bare(cairn.KindGroup, args[0])
				none = "no snapshots of group " + in.Group
			}
			found, err := r.groupSnapshots(ctx, in)
			if err != nil {
				return err
			}
			return r.print(groupSnapshotView.list(found, none))
		},
	})
}

// groupSnapshots are the snapshots of all pages.
func (r *request) groupSnapshots(ctx context.Context, in *pb.ListGroupSnapshotsRequest) ([]*pb.GroupSnapshot, error) {
	var all []*pb.GroupSnapshot
	for {
		page, err := r.ListGroupSnapshots(ctx, in)
		if err != nil {
			return nil, err
		}
		all = append(all, page.GetSnapshots()...)
		if in.PageToken = page.GetNextPageToken(); in.PageToken == "" {
			return all, nil
		}
	}
}

func (a *App) groupSnapshotShow() *cobra.Command {
	return a.command(spec{
		use: "show", args: groupSnapshotArgs, short: "Show a snapshot of a group", takes: prints | inProject | reads,
		long: "Show a snapshot of a group. " + groupSnapshotHelp,
		run: func(ctx context.Context, r *request, args []string) error {
			group, name := groupSnapshotName(args...)
			answer, err := r.GetGroupSnapshot(ctx, &pb.GetGroupSnapshotRequest{Snapshot: name, Group: group, Read: r.read()})
			if err != nil {
				return err
			}
			return r.print(groupSnapshotView.detail(answer.GetSnapshot()))
		},
	})
}

func (a *App) groupSnapshotDelete() *cobra.Command {
	return a.command(spec{
		use: "delete", args: groupSnapshotArgs, short: "Delete a snapshot of a group, on all members", takes: prints | inProject | mutates | waits,
		long: "Delete a snapshot of a group, on all members. The data of the members stays as it is. " + groupSnapshotHelp,
		run: func(ctx context.Context, r *request, args []string) error {
			group, name := groupSnapshotName(args...)
			ref := string(cairn.KindGroupSnapshot) + "/" + strings.TrimPrefix(group+"/"+name, "/")
			in := &pb.DeleteGroupSnapshotRequest{Mutation: r.mutation(), Snapshot: name, Group: group}
			answer, err := r.DeleteGroupSnapshot(ctx, in)
			if err != nil {
				return err
			}
			if !r.would("delete %s", ref) {
				if err := r.waitFor(ctx, ref, in, answer); err != nil {
					return err
				}
			}
			return r.print(sentence(ref, ref+" "+r.done("deleted", "is being deleted"), answer))
		},
	})
}

func (a *App) groupSnapshotRevert() *cobra.Command {
	return a.command(spec{
		use: "revert", args: groupSnapshotArgs, short: "Revert all members of a group to a snapshot",
		long: `Revert the data of all members of a group to a group snapshot. It must be the newest snapshot of each member. Later changes
are lost, so the command asks for confirmation; without a terminal, pass --yes. If one member cannot be reverted, such as an
attached volume, none is. ` + groupSnapshotHelp,
		example: "cairn group snapshot revert shop before-upgrade",
		takes:   prints | inProject | mutates | waits | destroys,
		run: func(ctx context.Context, r *request, args []string) error {
			group, name := groupSnapshotName(args...)
			if err := r.confirm(ctx, true, "all members of the group will lose all changes since snapshot %s", strings.TrimPrefix(group+"/"+name, "/")); err != nil {
				return err
			}
			in := &pb.RevertGroupRequest{Mutation: r.mutation(), Snapshot: name, Group: group}
			answer, err := r.RevertGroup(ctx, in)
			if err != nil {
				return err
			}
			reverted := answer.GetGroup()
			if !r.would("revert %s to snapshot %s", groupRef(reverted.GetName()), name) {
				if err := r.waitFor(ctx, groupRef(reverted.GetName()), in, answer); err != nil {
					return err
				}
			}
			res := groupView.row(reverted)
			res.text = func(out *bytes.Buffer, _ printer) {
				fmt.Fprintf(out, "%s %s\n", groupRef(reverted.GetName()), r.done("is reverted to snapshot "+name, "is being reverted to snapshot "+name))
			}
			return r.print(res)
		},
	})
}
