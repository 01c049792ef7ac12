package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// deletedView shows what is in the recycle bin.
var deletedView = view[*pb.Share]{
	ref: shareRef,
	columns: []Column[*pb.Share]{
		{Header: "NAME", Cell: func(_ format, s *pb.Share) string { return s.GetName() }},
		{Header: "SIZE", Cell: func(f format, s *pb.Share) string { return f.size(s.GetSize()) }},
		{Header: "TYPE", Cell: func(_ format, s *pb.Share) string { return s.GetType() }},
		{Header: "POOL", Cell: func(_ format, s *pb.Share) string { return poolsOf(s) }},
		{Header: "DELETED", Cell: func(f format, s *pb.Share) string { return f.age(s.GetDeletedAt()) }},
		{Header: "GONE", Cell: func(f format, s *pb.Share) string { return f.age(s.GetRestorableUntil()) }},
		{Header: "ID", Cell: func(_ format, s *pb.Share) string { return s.GetId() }},
		{Header: "PROJECT", Wide: true, Cell: func(_ format, s *pb.Share) string { return s.GetProject() }},
	},
}

func (a *App) shareDelete(n noun) *cobra.Command {
	in := &pb.DeleteShareRequest{}
	cmd := n.command(a, spec{
		use: "delete", args: []arg{shareArg}, short: "Delete a share",
		long: `Delete a share. Clients lose access at once, and the name is free again. The command refuses if the share has snapshots, unless
--snapshots deletes them, too. On a terminal it asks for confirmation.

For 7 days, or as long as the type says, cairn share restore brings the share back with its data, snapshots and access rules.
If a pool needs the space earlier, the share that was deleted first goes first. --now deletes the data immediately, also that of
a share that is already deleted.`,
		example: "cairn share delete docs\ncairn share delete docs --now",
		takes:   prints | inProject | mutates | waits | destroys,
		run: func(ctx context.Context, r *request, args []string) error {
			in.Mutation, in.Share = r.mutation(), bare(cairn.KindShare, args[0])
			ref, snapshots := refOf(in.GetShare()), map[bool]string{true: ", and all of its snapshots"}[in.GetSnapshots()]
			what := ref + " will be deleted" + snapshots
			if in.GetNow() {
				what = ref + " and its data will be deleted for good" + snapshots
			}
			if err := r.confirm(ctx, in.GetSnapshots(), "%s", what); err != nil {
				return err
			}
			answer, err := r.DeleteShare(ctx, in)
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
	cmd.Flags().BoolVar(&in.Snapshots, "snapshots", false, "delete its snapshots, too")
	cmd.Flags().BoolVar(&in.Now, "now", false, "delete the data immediately; it cannot be restored")
	return cmd
}

func (a *App) shareRestore(n noun) *cobra.Command {
	in := &pb.RestoreShareRequest{}
	cmd := n.command(a, spec{
		use: "restore", args: []arg{{shareArg.name, func(ctx context.Context, r *request, _ []string) ([]string, error) {
			shares, err := r.deletedShares(ctx, n.format)
			return collect(shares, (*pb.Share).GetName), err
		}}}, short: "Restore a deleted share",
		long: `Restore a deleted share with its data, snapshots and access rules. cairn share list --deleted shows which ones you can restore.
If several had the same name, the name means the one deleted last; use the ID for the others. Afterwards, set the service
address again.`,
		example: "cairn share restore docs\ncairn share restore docs --as docs-old",
		takes:   prints | inProject | mutates | waits,
		run: func(ctx context.Context, r *request, args []string) error {
			in.Mutation, in.Share = r.mutation(), bare(cairn.KindShare, args[0])
			answer, err := r.RestoreShare(ctx, in)
			if err != nil {
				return err
			}
			share := answer.GetShare()
			if !r.would("restore %s", shareRef(share)) {
				if share, err = r.waitForShare(ctx, in, answer); err != nil {
					return err
				}
			}
			return r.print(shareView.row(share))
		},
	})
	cmd.Flags().StringVar(&in.Name, "as", "", "new `NAME`, if the old one is taken")
	return cmd
}

// deletedShares are those of the project that can be restored.
func (r *request) deletedShares(ctx context.Context, format cairn.Format) ([]*pb.Share, error) {
	return r.allShares(ctx, &pb.ListSharesRequest{Format: string(format), Deleted: true})
}

func (r *request) listDeleted(ctx context.Context, n noun) error {
	shares, err := r.deletedShares(ctx, n.format)
	if err != nil {
		return err
	}
	return r.print(deletedView.list(shares, r.ofProject(fmt.Sprintf("no deleted %ss", n.kind))))
}
