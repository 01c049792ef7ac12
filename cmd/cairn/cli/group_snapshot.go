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
		{Header: "GROUP", Cell: func(_ formatter, s *pb.GroupSnapshot) string { return s.GetGroupName() }},
		{Header: "NAME", Cell: func(_ formatter, s *pb.GroupSnapshot) string { return s.GetName() }},
		{Header: "STATUS", Cell: func(_ formatter, s *pb.GroupSnapshot) string { return formatStatus(s.GetStatus(), s.GetFault()) }},
		{Header: "MEMBERS", Cell: func(_ formatter, s *pb.GroupSnapshot) string {
			return strings.Join(mapToStrings(s.GetMembers(), (*pb.GroupSnapshotMember).GetName), "\n")
		}},
		{Header: "HELD", Cell: func(_ formatter, s *pb.GroupSnapshot) string {
			if s.GetHeldUs() == 0 {
				return ""
			}
			return (time.Duration(s.GetHeldUs()) * time.Microsecond).Round(100 * time.Microsecond).String()
		}},
		{Header: "AGE", Cell: func(f formatter, s *pb.GroupSnapshot) string { return f.formatAge(s.GetCreatedAt()) }},
		{Header: "PROJECT", Wide: true, Cell: func(_ formatter, s *pb.GroupSnapshot) string { return s.GetProject() }},
		{Header: "ID", Wide: true, Cell: func(_ formatter, s *pb.GroupSnapshot) string { return s.GetId() }},
		{Header: "FAULT", Wide: true, Cell: func(_ formatter, s *pb.GroupSnapshot) string { return formatFault(s.GetFault()) }},
		{Header: "METADATA", Wide: true, Cell: func(_ formatter, s *pb.GroupSnapshot) string { return formatPairs(s.GetMetadata()) }},
		{Header: "DESCRIPTION", Wide: true, Cell: func(_ formatter, s *pb.GroupSnapshot) string { return sanitizeLine(s.GetDescription()) }},
		displayNameColumn[*pb.GroupSnapshot](),
		lockedUntilColumn[*pb.GroupSnapshot](),
	},
}

func groupSnapshotRef(s *pb.GroupSnapshot) string {
	return string(cairn.KindGroupSnapshot) + "/" + s.GetGroupName() + "/" + s.GetName()
}

// groupSnapshotArgs identify an existing group snapshot, either as GROUP SNAPSHOT or in a single
// argument.
var groupSnapshotArgs = []arg{groupArg, {"[SNAPSHOT]", completeGroupSnapshots}}

const groupSnapshotHelp = "Name the snapshot by group and name, or by one argument: GROUP/SNAPSHOT or its ID."

// parseGroupSnapshotArgs returns the group and the snapshot name that args specify. For a snapshot
// ID, group is empty.
func parseGroupSnapshotArgs(args ...string) (group, name string) {
	if len(args) > 1 {
		return trimKindPrefix(cairn.KindGroup, args[0]), args[1]
	}
	group, name, both := strings.Cut(trimKindPrefix(cairn.KindGroupSnapshot, args[0]), "/")
	if !both {
		return "", group
	}
	return group, name
}

func completeGroupSnapshots(ctx context.Context, r *runner, args []string) ([]string, error) {
	in := &pb.ListGroupSnapshotsRequest{Read: r.readOptions()}
	if len(args) > 0 {
		in.Group = trimKindPrefix(cairn.KindGroup, args[0])
	}
	found, err := r.listGroupSnapshots(ctx, in)
	return mapToStrings(found, (*pb.GroupSnapshot).GetName), err
}

func (a *App) newGroupSnapshotCmd() *cobra.Command {
	return a.newParentCommand("snapshot", "Crash-consistent snapshots of all members of a group",
		a.newGroupSnapshotCreateCmd(), a.newGroupSnapshotListCmd(), a.newGroupSnapshotShowCmd(), a.newGroupSnapshotDeleteCmd(), a.newGroupSnapshotLockCmd(), a.newGroupSnapshotRevertCmd())
}

func (a *App) newGroupSnapshotCreateCmd() *cobra.Command {
	in := &pb.CreateGroupSnapshotRequest{}
	var metadata keyValues
	cmd := a.newCommand(commandSpec{
		use: "create", args: []arg{groupArg}, short: "Create a crash-consistent snapshot of all members",
		long: `Create a snapshot of all members of a group at a single point in time, while clients write. If a program wrote B after
the write of A was acknowledged, the snapshot never contains B without A, even if they are on different members. A
database that spans several shares and volumes can therefore recover from it as after a power failure.

Clients are paused for at most half a second. If that is not enough, no snapshot is kept, and the command says why (exit
code 5); you can repeat it with the same name. Each member has a snapshot with that name, too: see cairn snapshot list.`,
		example:  "cairn group snapshot create shop before-upgrade",
		features: withOutput | withProject | withDryRun | withWait,
		run: func(ctx context.Context, r *runner, args []string) error {
			if in.Name == "" {
				in.Name = r.Now().UTC().Format("20060102-150405")
			}
			if err := cairn.CheckName("snapshot", in.Name); err != nil {
				return err
			}
			if err := r.checkClusterSupportsLock(ctx, in.GetLockSeconds()); err != nil {
				return err
			}
			in.Mutation, in.Group, in.Metadata = r.newMutationOptions(), trimKindPrefix(cairn.KindGroup, args[0]), metadata
			resp, err := r.CreateGroupSnapshot(ctx, in)
			if err != nil {
				return err
			}
			snap := resp.GetSnapshot()
			r.printIfDryRun("create %s", groupSnapshotRef(snap))
			if err := r.waitForOperation(ctx, groupSnapshotRef(snap), in, resp); err != nil {
				return err
			}
			if r.shouldWait() {
				current, err := r.GetGroupSnapshot(ctx, &pb.GetGroupSnapshotRequest{Snapshot: snap.GetId()})
				if err != nil {
					return err
				}
				snap = current.GetSnapshot()
			}
			return r.print(groupSnapshotView.newRowResult(snap))
		},
	})
	cmd.Flags().StringVar(&in.Name, "name", "", "`NAME` of the snapshot (default: the time, such as 20260131-120000)")
	cmd.Flags().StringVar(&in.Description, "description", "", "free-form description")
	addDisplayNameFlag(cmd, &in.DisplayName)
	addLockFlag(cmd, &in.LockSeconds, "the snapshot")
	cmd.Flags().Var(&metadata, "metadata", "set a metadata key; may be repeated")
	return cmd
}

func (a *App) newGroupSnapshotListCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "list", args: []arg{{"[GROUP]", completeGroups}}, short: "List the snapshots of a group, or of all groups", features: withOutput | withProject | withStale,
		run: func(ctx context.Context, r *runner, args []string) error {
			in, none := &pb.ListGroupSnapshotsRequest{Read: r.readOptions()}, r.appendProjectName("no group snapshots")
			if len(args) > 0 {
				in.Group = trimKindPrefix(cairn.KindGroup, args[0])
				none = "no snapshots of group " + in.Group
			}
			found, err := r.listGroupSnapshots(ctx, in)
			if err != nil {
				return err
			}
			return r.print(groupSnapshotView.newListResult(found, none))
		},
	})
}

// listGroupSnapshots returns the group snapshots from all pages of the listing.
func (r *runner) listGroupSnapshots(ctx context.Context, in *pb.ListGroupSnapshotsRequest) ([]*pb.GroupSnapshot, error) {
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

func (a *App) newGroupSnapshotShowCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "show", args: groupSnapshotArgs, short: "Show a snapshot of a group", features: withOutput | withProject | withStale,
		long: "Show a snapshot of a group. " + groupSnapshotHelp,
		run: func(ctx context.Context, r *runner, args []string) error {
			group, name := parseGroupSnapshotArgs(args...)
			resp, err := r.GetGroupSnapshot(ctx, &pb.GetGroupSnapshotRequest{Snapshot: name, Group: group, Read: r.readOptions()})
			if err != nil {
				return err
			}
			return r.print(groupSnapshotView.newDetailResult(resp.GetSnapshot()))
		},
	})
}

func (a *App) newGroupSnapshotDeleteCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "delete", args: groupSnapshotArgs, short: "Delete a snapshot of a group, on all members", features: withOutput | withProject | withDryRun | withWait,
		long: "Delete a snapshot of a group, on all members. The data of the members stays as it is. " + groupSnapshotHelp,
		run: func(ctx context.Context, r *runner, args []string) error {
			group, name := parseGroupSnapshotArgs(args...)
			ref := string(cairn.KindGroupSnapshot) + "/" + strings.TrimPrefix(group+"/"+name, "/")
			in := &pb.DeleteGroupSnapshotRequest{Mutation: r.newMutationOptions(), Snapshot: name, Group: group}
			resp, err := r.DeleteGroupSnapshot(ctx, in)
			if err != nil {
				return err
			}
			if !r.printIfDryRun("delete %s", ref) {
				if err := r.waitForOperation(ctx, ref, in, resp); err != nil {
					return err
				}
			}
			return r.print(newMessageResult(ref, ref+" "+r.taskOutcomeText("deleted", "is being deleted"), resp))
		},
	})
}

func (a *App) newGroupSnapshotRevertCmd() *cobra.Command {
	var canDelete bool
	cmd := a.newCommand(commandSpec{
		use: "revert", args: groupSnapshotArgs, short: "Revert all members of a group to a snapshot",
		long: `Revert the data of all members of a group to any of its group snapshots. Later changes are lost, so the command asks for
confirmation; without a terminal, pass --yes. If one member cannot be reverted, such as an attached volume, none is.
` + groupSnapshotHelp + revertSnapshotsHelp,
		example:  "cairn group snapshot revert shop before-upgrade",
		features: withOutput | withProject | withDryRun | withWait | withConfirm,
		run: func(ctx context.Context, r *runner, args []string) error {
			group, name := parseGroupSnapshotArgs(args...)
			if err := r.confirm(ctx, true, "all members of the group will lose all changes since snapshot %s", strings.TrimPrefix(group+"/"+name, "/")); err != nil {
				return err
			}
			in := &pb.RevertGroupRequest{Mutation: r.newMutationOptions(), Snapshot: name, Group: group}
			var resp *pb.RevertGroupResponse
			deletions, err := r.sendRevert(ctx, canDelete, func(confirmed []string) (err error) {
				in.DeleteSnapshots = confirmed
				resp, err = r.RevertGroup(ctx, in)
				return err
			})
			if err != nil {
				return err
			}
			reverted := resp.GetGroup()
			r.printNotes(groupRef(reverted.GetName()), resp.GetNotes())
			if !r.printIfDryRun("revert %s to snapshot %s%s", groupRef(reverted.GetName()), name, deletions) {
				if err := r.waitForOperation(ctx, groupRef(reverted.GetName()), in, resp); err != nil {
					return err
				}
			}
			res := groupView.newRowResult(reverted)
			res.text = func(out *bytes.Buffer, _ printer) {
				fmt.Fprintf(out, "%s %s\n", groupRef(reverted.GetName()), r.taskOutcomeText("is reverted to snapshot "+name, "is being reverted to snapshot "+name))
			}
			return r.print(res)
		},
	})
	cmd.Flags().BoolVar(&canDelete, "snapshots", false, revertSnapshotsUsage)
	return cmd
}
