package cli

import (
	"cmp"
	"context"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) snapshotManage() *cobra.Command {
	in := &pb.ManageSnapshotRequest{}
	cmd := a.command(spec{
		use: "manage", args: []arg{anyShareArg, {name: "OBJECT"}}, short: "Manage an existing snapshot on the pool",
		long: `Import a snapshot of a share that was created outside Cairn, with the pool's own tools. OBJECT is its name there, without the
name of the share's dataset. This works on ZFS pools, for shares with one replica.`,
		example: "cairn snapshot manage docs autosnap_2026-01-01_00:00:01_daily --name new-year",
		takes:   prints | inProject | mutates | waits,
		run: func(ctx context.Context, r *request, args []string) error {
			in.Mutation, in.Share, in.Object = r.mutation(), bare(cairn.KindShare, args[0]), args[1]
			if err := cairn.CheckObjectName("object", in.GetObject()); err != nil {
				return err
			}
			if err := cairn.CheckName("snapshot", cmp.Or(in.GetName(), in.GetObject())); err != nil {
				if in.GetName() == "" {
					return usagef("snapshot: cannot have the name of the object, %q; choose one with --name", in.GetObject())
				}
				return err
			}
			answer, err := r.ManageSnapshot(ctx, in)
			if err != nil {
				return err
			}
			snap := answer.GetSnapshot()
			if !r.would("manage %[2]s as %[1]s", snapshotRef(snap), in.GetObject()) {
				if snap, err = r.waitForSnapshot(ctx, snap, in, answer); err != nil {
					return err
				}
			}
			return r.print(snapshotView.row(snap))
		},
	})
	cmd.Flags().StringVar(&in.Name, "name", "", "`NAME` of the snapshot (default: the object's name)")
	cmd.Flags().StringVar(&in.Description, "description", "", "free text")
	return cmd
}

func (a *App) snapshotUnmanage() *cobra.Command {
	return a.command(spec{
		use: "unmanage", args: snapshotArgs, short: "Stop managing a snapshot and keep its data on the pool",
		long: "Stop managing a snapshot and keep its data on the pool, under the name that it had there, or else under its own.\n\n" +
			snapshotArgsHelp,
		takes: prints | inProject | mutates | waits,
		run: func(ctx context.Context, r *request, args []string) error {
			share, name := snapshotName(args...)
			ref := string(cairn.KindSnapshot) + "/" + strings.TrimPrefix(share+"/"+name, "/")
			in := &pb.UnmanageSnapshotRequest{Mutation: r.mutation(), Snapshot: name, Share: share}
			answer, err := r.UnmanageSnapshot(ctx, in)
			if err != nil {
				return err
			}
			if !r.would("stop managing %s and keep it as %s", ref, answer.GetObject()) {
				if err := r.waitFor(ctx, ref, in, answer); err != nil {
					return err
				}
			}
			stays := "; its data stays as " + answer.GetObject()
			return r.print(sentence(ref, ref+" "+r.done("is no longer managed"+stays, "is being released"+stays), answer))
		},
	})
}
