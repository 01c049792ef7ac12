package cli

import (
	"cmp"
	"context"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) newSnapshotManageCmd() *cobra.Command {
	in := &pb.ManageSnapshotRequest{}
	cmd := a.newCommand(commandSpec{
		use: "manage", args: []arg{anyShareArg, {name: "OBJECT"}}, short: "Manage an existing snapshot on the pool",
		long: `Import a snapshot of a share that was created outside Cairn, with the pool's own tools. OBJECT is its name there, without the
name of the share's dataset. This works on ZFS, btrfs and thin LVM pools, for shares with one replica.`,
		example:  "cairn snapshot manage docs autosnap_2026-01-01_00:00:01_daily --name new-year",
		features: withOutput | withProject | withDryRun | withWait | withVolumes,
		run: func(ctx context.Context, r *runner, args []string) error {
			in.Mutation, in.Share, in.Object = r.newMutationOptions(), trimKindPrefix(cairn.KindShare, args[0]), args[1]
			if err := cairn.CheckObjectName("object", in.GetObject()); err != nil {
				return err
			}
			if err := cairn.CheckName("snapshot", cmp.Or(in.GetName(), in.GetObject())); err != nil {
				if in.GetName() == "" {
					return usagef("snapshot: cannot have the name of the object, %q; choose one with --name", in.GetObject())
				}
				return err
			}
			resp, err := r.ManageSnapshot(ctx, in)
			if err != nil {
				return err
			}
			snap := resp.GetSnapshot()
			if !r.printIfDryRun("manage %[2]s as %[1]s", snapshotRef(snap), in.GetObject()) {
				if snap, err = r.waitForSnapshot(ctx, snap, in, resp); err != nil {
					return err
				}
			}
			return r.print(snapshotView.newRowResult(snap))
		},
	})
	cmd.Flags().StringVar(&in.Name, "name", "", "`NAME` of the snapshot (default: the object's name)")
	cmd.Flags().StringVar(&in.Description, "description", "", "free-form description")
	addDisplayNameFlag(cmd, &in.DisplayName)
	return cmd
}

func (a *App) newSnapshotUnmanageCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "unmanage", args: snapshotArgs, short: "Stop managing a snapshot and keep its data on the pool",
		long: "Stop managing a snapshot and keep its data on the pool, under its original name there, or else under its snapshot name.\n\n" +
			snapshotArgsHelp,
		features: withOutput | withProject | withDryRun | withWait,
		run: func(ctx context.Context, r *runner, args []string) error {
			share, name := parseSnapshotArgs(args...)
			ref := string(cairn.KindSnapshot) + "/" + strings.TrimPrefix(share+"/"+name, "/")
			in := &pb.UnmanageSnapshotRequest{Mutation: r.newMutationOptions(), Snapshot: name, Share: share}
			resp, err := r.UnmanageSnapshot(ctx, in)
			if err != nil {
				return err
			}
			if !r.printIfDryRun("stop managing %s and keep it as %s", ref, resp.GetObject()) {
				if err := r.waitForOperation(ctx, ref, in, resp); err != nil {
					return err
				}
			}
			stays := "; its data stays as " + resp.GetObject()
			return r.print(newMessageResult(ref, ref+" "+r.taskOutcomeText("is no longer managed"+stays, "is being released"+stays), resp))
		},
	})
}
