package cli

import (
	"context"
	"errors"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) newShareTransferCmd(n shareKind) *cobra.Command {
	var ttl time.Duration
	in := &pb.OfferShareRequest{}
	cmd := n.newCommand(a, commandSpec{
		use: "transfer", args: []arg{shareArg}, short: "Offer a share to another project",
		long: `Offer a share to another project, with its data and snapshots. The command prints a key that works once, for a day:
anyone who has it can take over the share with cairn share accept. Until then nothing changes. A new key replaces the
previous one, and --cancel withdraws the offer. The transfer removes its own snapshot and backup schedules.`,
		example:  "cairn share transfer docs\ncairn share transfer docs --cancel",
		features: withOutput | withProject | withDryRun,
		run: func(ctx context.Context, r *runner, args []string) error {
			if ttl < time.Second {
				return usagef("--ttl %s: must be at least 1s", ttl)
			}
			in.Mutation, in.Share, in.TtlSeconds = r.newMutationOptions(), trimKindPrefix(cairn.KindShare, args[0]), int64(ttl/time.Second)
			ref := shareNameToRef(in.GetShare())
			resp, err := r.OfferShare(ctx, in)
			switch {
			case err != nil:
				return err
			case in.GetWithdraw():
				return r.print(newMessageResult(ref, ref+" "+r.taskOutcomeText("is no longer offered", "is no longer offered"), resp))
			case r.printIfDryRun("offer %s", ref):
				return r.print(newMessageResult(ref, ref+" unchanged (dry run)", resp))
			}
			r.notef("the key for %s works once, within %s; to use it: cairn %s accept KEY", ref, formatDuration(ttl), n.kind)
			return r.print(newMessageResult(ref, resp.GetKey(), resp))
		},
	})
	cmd.Flags().Var(newDurationValue(&ttl, 24*time.Hour), "ttl", "how long the key is valid, at most 720h")
	cmd.Flags().BoolVar(&in.Withdraw, "cancel", false, "withdraw the offer")
	return cmd
}

func (a *App) newShareAcceptCmd(n shareKind) *cobra.Command {
	in := &pb.AcceptShareRequest{}
	cmd := n.newCommand(a, commandSpec{
		use: "accept", args: []arg{{name: "KEY"}}, short: "Take over a share from another project",
		long: `Take over a share that was offered with cairn share transfer, with its data, snapshots and access rules. It then counts
against the quota of your project. The command refuses if it is in a group, or is an attached volume.

Its own snapshot and backup schedules are removed. Its SMB users log in as users of your project from now on; the command
prints the passwords of users who are new to the project.`,
		example:  "cairn share accept KEY --as docs-of-ann",
		features: withOutput | withProject | withDryRun | withWait,
		run: func(ctx context.Context, r *runner, args []string) error {
			in.Mutation, in.Key = r.newMutationOptions(), args[0]
			resp, err := r.AcceptShare(ctx, in)
			if err != nil {
				return err
			}
			r.printNotes(shareRef(resp.GetShare()), resp.GetNotes())
			r.printIfDryRun("take over %s", shareRef(resp.GetShare()))
			waitErr := r.waitForOperation(ctx, shareRef(resp.GetShare()), in, resp)
			res := shareView.newRowResult(resp.GetShare())
			if len(resp.GetPasswords()) > 0 {
				res.messages[0] = resp
			}
			return errors.Join(r.printRulesAndPasswords(res, resp.GetPasswords()), waitErr)
		},
	})
	cmd.Flags().StringVar(&in.Name, "as", "", "new `NAME`")
	cmd.Flags().BoolVar(&in.CloseAccess, "close-access", false, "remove all access rules, so that no client of the other project has access")
	return cmd
}
