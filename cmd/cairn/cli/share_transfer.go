package cli

import (
	"context"
	"errors"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) shareTransfer(n noun) *cobra.Command {
	var ttl time.Duration
	in := &pb.OfferShareRequest{}
	cmd := n.command(a, spec{
		use: "transfer", args: []arg{shareArg}, short: "Offer a share to another project",
		long: `Offer a share to another project, with its data and snapshots. The command prints a key that works once, for a day: anyone who has
it can take over the share with cairn share accept. Until then nothing changes. A new key replaces the previous one, and
--cancel withdraws the offer. The transfer ends the schedules for snapshots and backups.`,
		example: "cairn share transfer docs\ncairn share transfer docs --cancel",
		takes:   prints | inProject | mutates,
		run: func(ctx context.Context, r *request, args []string) error {
			if ttl < time.Second {
				return usagef("--ttl %s: must be at least 1s", ttl)
			}
			in.Mutation, in.Share, in.TtlSeconds = r.mutation(), bare(cairn.KindShare, args[0]), int64(ttl/time.Second)
			ref := refOf(in.GetShare())
			answer, err := r.OfferShare(ctx, in)
			switch {
			case err != nil:
				return err
			case in.GetWithdraw():
				return r.print(sentence(ref, ref+" "+r.done("is no longer offered", "is no longer offered"), answer))
			case r.would("offer %s", ref):
				return r.print(sentence(ref, ref+" unchanged (dry run)", answer))
			}
			r.notef("for %s, once, within %s: cairn %s accept KEY", ref, humane(ttl), n.kind)
			return r.print(sentence(ref, answer.GetKey(), answer))
		},
	})
	cmd.Flags().DurationVar(&ttl, "ttl", 24*time.Hour, "how long the key is valid, at most 720h")
	cmd.Flags().BoolVar(&in.Withdraw, "cancel", false, "withdraw the offer")
	return cmd
}

func (a *App) shareAccept(n noun) *cobra.Command {
	in := &pb.AcceptShareRequest{}
	cmd := n.command(a, spec{
		use: "accept", args: []arg{{name: "KEY"}}, short: "Take over a share from another project",
		long: `Take over a share that was offered with cairn share transfer, with its data, snapshots and access rules. It then counts for the
quota of your project. The command refuses if it is in a group, or is an attached volume.

Its schedules for snapshots and backups end. Its SMB users log in as users of your project from now on; the command prints the
passwords of those who are new to it.`,
		example: "cairn share accept KEY --as docs-of-ann",
		takes:   prints | inProject | mutates | waits,
		run: func(ctx context.Context, r *request, args []string) error {
			in.Mutation, in.Key = r.mutation(), args[0]
			answer, err := r.AcceptShare(ctx, in)
			if err != nil {
				return err
			}
			r.would("take over %s", shareRef(answer.GetShare()))
			waiting := r.waitFor(ctx, shareRef(answer.GetShare()), in, answer)
			res := shareView.row(answer.GetShare())
			if len(answer.GetPasswords()) > 0 {
				res.messages[0] = answer
			}
			return errors.Join(r.printAccess(res, answer.GetPasswords()), waiting)
		},
	})
	cmd.Flags().StringVar(&in.Name, "as", "", "new `NAME`")
	cmd.Flags().BoolVar(&in.CloseAccess, "close-access", false, "remove all access rules, so that no client of the other project has access")
	return cmd
}
