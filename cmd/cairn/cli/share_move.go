package cli

import (
	"context"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) newShareMoveCmd(n shareKind) *cobra.Command {
	in, when := &pb.MoveShareRequest{}, cutOverFlag{}
	help := ""
	if n == fileShares {
		help = "\n\n" + remountHelp
	}
	cmd := n.newCommand(a, commandSpec{
		use: "move", args: []arg{shareArg}, short: "Move a share to another pool while clients use it",
		long: `Move a share with its snapshots to another pool, on the same node or another one, while clients use it. When the new replica is
complete, it takes over: clients wait for about a second. Then the old replica is removed. Without --to the cluster chooses a
pool, and says why. It prefers other nodes, unless the old pool is frozen.

If the share has several replicas, the active one moves, or the one that --from names. cairn task show shows the progress, and
cairn task cancel cancels the move until the new replica takes over. The move continues if you interrupt this command.

With --cut-over manual the new replica is kept up to date until you run the command again with --cut-over.` + help,
		example:  "cairn share move docs --to n3/tank\ncairn share move docs --cut-over manual\ncairn share move docs --cut-over",
		features: withOutput | withProject | withDryRun | withWait,
		run: func(ctx context.Context, r *runner, args []string) error {
			name := trimKindPrefix(cairn.KindShare, args[0])
			if when.isImmediateCutOver() {
				if in.Pool != "" || in.Replica != "" {
					return usagef("--cut-over: continues a move that has started, so it cannot be used with --to or --from")
				}
				return r.cutOverShare(ctx, name)
			}
			in.Mutation, in.Share, in.Hold = r.newMutationOptions(), name, when.value == cutOverManual
			in.Replica = trimKindPrefix(cairn.KindReplica, in.GetReplica())
			resp, err := r.MoveShare(ctx, in)
			if err != nil {
				return err
			}
			share := resp.GetShare()
			if resp.GetWhy() != "" {
				r.notef("%s moves to %s: %s", shareRef(share), resp.GetPool(), resp.GetWhy())
			}
			r.printNotes(shareRef(share), resp.GetNotes())
			if !r.printIfDryRun("move %s to %s", shareRef(share), resp.GetPool()) {
				if share, err = r.waitForShare(ctx, in, resp); err != nil {
					return err
				}
			}
			if share.GetMove().GetStep() == stepAwaitingCutOver {
				r.notef("the new replica is in sync; to let it take over: cairn %s move %s --cut-over (with --dry-run: how long clients will wait)",
					shareKindForStorageFormat(share.GetFormat()).kind, share.GetName())
			}
			return r.print(shareView.newRowResult(share))
		},
	})
	cmd.Flags().StringVar(&in.Pool, "to", "", "destination pool, as `NODE/POOL`, or NODE if it has one pool")
	cmd.Flags().StringVar(&in.Replica, "from", "", "the replica to move, by its `NODE` or ID (default: the active one)")
	when.register(cmd)
	mustRegisterCompletion(cmd, "to", a.completeFlag(completePools))
	mustRegisterCompletion(cmd, "from", a.completeFlag(completeNodes))
	return cmd
}

// cutOverShare resumes a move that is waiting for a manual cut-over.
func (r *runner) cutOverShare(ctx context.Context, name string) error {
	in := &pb.CutOverShareRequest{Mutation: r.newMutationOptions(), Share: name}
	resp, err := r.CutOverShare(ctx, in)
	if err != nil {
		return err
	}
	share := resp.GetShare()
	switch lag, pause := resp.GetLagMs(), resp.GetPauseMs(); {
	case pause > 0:
		r.notef("clients will wait for about %s, until the new replica has the last changes", formatEstimatedDuration(pause))
	case lag >= 0:
		r.notef("the new replica is %s behind and lacks about %s; clients wait until it has that",
			formatDuration(time.Duration(lag)*time.Millisecond), cairn.FormatSize(max(0, resp.GetLagBytes())))
	}
	r.printNotes(shareRef(share), resp.GetNotes())
	if !r.printIfDryRun("make the new replica of %s take over", shareRef(share)) {
		if share, err = r.waitForShare(ctx, in, resp); err != nil {
			return err
		}
	}
	return r.print(shareView.newRowResult(share))
}

// stepAwaitingCutOver is the task step of a move that is waiting for a manual cut-over.
const stepAwaitingCutOver = "in sync"

// cutOverFlag implements --cut-over. Because the flag's value is optional, pflag parses the
// "manual" in `--cut-over manual` as a positional argument.
type cutOverFlag struct{ value string }

const (
	cutOverManual = "manual"
	cutOverNow    = "now"
)

func (c *cutOverFlag) isImmediateCutOver() bool { return c.value == cutOverNow }

func (c *cutOverFlag) register(cmd *cobra.Command) {
	c.value = "auto"
	cmd.Flags().Var(&enumFlag{&c.value, []string{"auto", cutOverManual, cutOverNow}}, "cut-over", "`WHEN` the new replica takes over: auto or manual; without a value, cut over a move that is waiting")
	cmd.Flags().Lookup("cut-over").NoOptDefVal = cutOverNow
	check, run := cmd.Args, cmd.RunE
	cmd.Args = func(cmd *cobra.Command, args []string) error { return check(cmd, c.takeValueFromArgs(args)) }
	cmd.RunE = func(cmd *cobra.Command, args []string) error { return run(cmd, c.takeValueFromArgs(args)) }
}

// takeValueFromArgs removes "manual" from the positional arguments and uses it as the flag's value.
func (c *cutOverFlag) takeValueFromArgs(args []string) []string {
	at := slices.Index(args, cutOverManual)
	if c.value == "auto" || len(args) != 2 || at < 0 {
		return args
	}
	c.value = cutOverManual
	return []string{args[1-at]}
}
