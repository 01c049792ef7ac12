package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// deletedView displays the shares in the recycle bin.
var deletedView = view[*pb.Share]{
	ref: shareRef,
	columns: []Column[*pb.Share]{
		{Header: "NAME", Cell: func(_ formatter, s *pb.Share) string { return s.GetName() }},
		{Header: "SIZE", Cell: func(f formatter, s *pb.Share) string { return f.formatSize(s.GetSize()) }},
		{Header: "TYPE", Cell: func(_ formatter, s *pb.Share) string { return s.GetType() }},
		{Header: "POOL", Cell: func(_ formatter, s *pb.Share) string { return formatReplicaPools(s) }},
		{Header: "DELETED", Cell: func(f formatter, s *pb.Share) string { return f.formatAge(s.GetDeletedAt()) }},
		{Header: "GONE", Cell: func(f formatter, s *pb.Share) string { return f.formatAge(s.GetRestorableUntil()) }},
		{Header: "ID", Cell: func(_ formatter, s *pb.Share) string { return s.GetId() }},
		{Header: "PROJECT", Wide: true, Cell: func(_ formatter, s *pb.Share) string { return s.GetProject() }},
		lockedUntilColumn[*pb.Share](),
	},
}

func (a *App) newShareDeleteCmd(n shareKind) *cobra.Command {
	in := &pb.DeleteShareRequest{}
	cmd := n.newCommand(a, commandSpec{
		use: "delete", args: []arg{shareArg}, short: "Delete a share",
		long: `Delete a share. Clients lose access immediately, and the name is free again. The command refuses if the share has
snapshots, unless --snapshots deletes them, too. On a terminal it asks for confirmation.

For 7 days, or the period that its type specifies, cairn share restore brings the share back with its data, snapshots
and access rules. If a pool needs the space earlier, deleted shares are purged oldest first. --now deletes the data
immediately, even for a share that is already deleted. A share with locked snapshots stays restorable until the locks
end, and --now is rejected.`,
		example:  "cairn share delete docs\ncairn share delete docs --now",
		features: withOutput | withProject | withDryRun | withWait | withConfirm,
		run: func(ctx context.Context, r *runner, args []string) error {
			in.Mutation, in.Share = r.newMutationOptions(), trimKindPrefix(cairn.KindShare, args[0])
			ref, snapshots := shareNameToRef(in.GetShare()), map[bool]string{true: ", and all of its snapshots"}[in.GetSnapshots()]
			what := ref + " will be deleted" + snapshots
			if in.GetNow() {
				what = ref + " and its data will be permanently deleted" + snapshots
			}
			if err := r.confirm(ctx, in.GetSnapshots(), "%s", what); err != nil {
				return err
			}
			resp, err := r.DeleteShare(ctx, in)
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
	cmd.Flags().BoolVar(&in.Snapshots, "snapshots", false, "delete its snapshots, too")
	cmd.Flags().BoolVar(&in.Now, "now", false, "delete the data immediately; it cannot be restored")
	return cmd
}

func (a *App) newShareRestoreCmd(n shareKind) *cobra.Command {
	in := &pb.RestoreShareRequest{}
	cmd := n.newCommand(a, commandSpec{
		use: "restore", args: []arg{{shareArg.name, func(ctx context.Context, r *runner, _ []string) ([]string, error) {
			shares, err := r.listDeletedShares(ctx, n.format)
			return mapToStrings(shares, (*pb.Share).GetName), err
		}}}, short: "Restore a deleted share",
		long: `Restore a deleted share with its data, snapshots and access rules. cairn share list --deleted shows which ones you can restore.
If several had the same name, the name means the one deleted last; use the ID for the others. The deletion has released
its service address. The command warns if it gets a new one from an address range; set one of your own again.`,
		example:  "cairn share restore docs\ncairn share restore docs --as docs-old",
		features: withOutput | withProject | withDryRun | withWait,
		run: func(ctx context.Context, r *runner, args []string) error {
			in.Mutation, in.Share = r.newMutationOptions(), trimKindPrefix(cairn.KindShare, args[0])
			resp, err := r.RestoreShare(ctx, in)
			if err != nil {
				return err
			}
			share := resp.GetShare()
			r.printNotes(shareRef(share), resp.GetNotes())
			if !r.printIfDryRun("restore %s", shareRef(share)) {
				if share, err = r.waitForShare(ctx, in, resp); err != nil {
					return err
				}
			}
			return r.print(shareView.newRowResult(share))
		},
	})
	cmd.Flags().StringVar(&in.Name, "as", "", "new `NAME`, if the old one is taken")
	return cmd
}

// listDeletedShares returns the current project's deleted shares that can still be restored.
func (r *runner) listDeletedShares(ctx context.Context, format cairn.Format) ([]*pb.Share, error) {
	return r.listAllSharePages(ctx, &pb.ListSharesRequest{Format: string(format), Deleted: true})
}

func (r *runner) printDeletedShares(ctx context.Context, n shareKind) error {
	shares, err := r.listDeletedShares(ctx, n.format)
	if err != nil {
		return err
	}
	return r.print(deletedView.newListResult(shares, r.appendProjectName(fmt.Sprintf("no deleted %ss", n.kind))))
}
