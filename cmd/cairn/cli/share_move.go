package cli

import (
	"context"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) shareMove(n noun) *cobra.Command {
	in, when := &pb.MoveShareRequest{}, cutOver{}
	cmd := n.command(a, spec{
		use: "move", args: []arg{shareArg}, short: "Move a share to another pool while clients use it",
		long: `Move a share with its snapshots to another pool, on the same node or another one, while clients use it. When the new replica is
complete, it takes over: clients wait for about a second. Then the old replica is removed. Without --to the cluster chooses a
pool, and says why.

If the share has several replicas, the active one moves, or the one that --from names. cairn task show shows the progress, and
cairn task cancel cancels the move until the new replica takes over. The move continues if you interrupt this command.

With --cut-over manual the new replica is kept up to date until you run the command again with --cut-over.`,
		example: "cairn share move docs --to n3/tank\ncairn share move docs --cut-over manual\ncairn share move docs --cut-over",
		takes:   prints | inProject | mutates | waits,
		run: func(ctx context.Context, r *request, args []string) error {
			name := bare(cairn.KindShare, args[0])
			if when.now() {
				if in.Pool != "" || in.Replica != "" {
					return usagef("--cut-over: continues a move that has started, so it cannot be used with --to or --from")
				}
				return r.cutOver(ctx, name)
			}
			in.Mutation, in.Share, in.Hold = r.mutation(), name, when.value == cutOverManual
			in.Replica = bare(cairn.KindReplica, in.GetReplica())
			answer, err := r.MoveShare(ctx, in)
			if err != nil {
				return err
			}
			share := answer.GetShare()
			if answer.GetWhy() != "" {
				r.notef("%s moves to %s: %s", shareRef(share), answer.GetPool(), answer.GetWhy())
			}
			if !r.would("move %s to %s", shareRef(share), answer.GetPool()) {
				if share, err = r.waitForShare(ctx, in, answer); err != nil {
					return err
				}
			}
			if share.GetMove().GetStep() == moveHeld {
				r.notef("the new replica is in sync; to let it take over: cairn %s move %s --cut-over (with --dry-run: how long clients will wait)",
					nounOfFormat(share.GetFormat()).kind, share.GetName())
			}
			return r.print(shareView.row(share))
		},
	})
	cmd.Flags().StringVar(&in.Pool, "to", "", "the pool, as `NODE/POOL`")
	cmd.Flags().StringVar(&in.Replica, "from", "", "the replica to move, by its `NODE` or ID (default: the active one)")
	when.register(cmd)
	mustComplete(cmd, "to", a.completeFlag(completePools))
	mustComplete(cmd, "from", a.completeFlag(completeNodes))
	return cmd
}

// cutOver lets a move go on that was held.
func (r *request) cutOver(ctx context.Context, name string) error {
	in := &pb.CutOverShareRequest{Mutation: r.mutation(), Share: name}
	answer, err := r.CutOverShare(ctx, in)
	if err != nil {
		return err
	}
	share := answer.GetShare()
	switch lag, pause := answer.GetLagMs(), answer.GetPauseMs(); {
	case pause > 0:
		r.notef("clients will wait for about %s, until the new replica has the last changes", about(pause))
	case lag >= 0:
		r.notef("the new replica is %s behind and lacks about %s; clients wait until it has that",
			humane(time.Duration(lag)*time.Millisecond), cairn.FormatSize(max(0, answer.GetLagBytes())))
	}
	if !r.would("make the new replica of %s take over", shareRef(share)) {
		if share, err = r.waitForShare(ctx, in, answer); err != nil {
			return err
		}
	}
	return r.print(shareView.row(share))
}

// moveHeld is the step of a move that waits for its operator.
const moveHeld = "in sync"

// cutOver is the flag --cut-over. Its value may be left out, and so pflag takes that of `--cut-over manual` for an argument of the command.
type cutOver struct{ value string }

const (
	cutOverManual = "manual"
	cutOverNow    = "now"
)

func (c *cutOver) now() bool { return c.value == cutOverNow }

func (c *cutOver) register(cmd *cobra.Command) {
	c.value = "auto"
	cmd.Flags().Var(&choice{&c.value, []string{"auto", cutOverManual, cutOverNow}}, "cut-over", "`WHEN` the new replica takes over: auto or manual; without a value: now, if the move waits for that")
	cmd.Flags().Lookup("cut-over").NoOptDefVal = cutOverNow
	check, run := cmd.Args, cmd.RunE
	cmd.Args = func(cmd *cobra.Command, args []string) error { return check(cmd, c.without(args)) }
	cmd.RunE = func(cmd *cobra.Command, args []string) error { return run(cmd, c.without(args)) }
}

// without takes the flag's value from the arguments.
func (c *cutOver) without(args []string) []string {
	at := slices.Index(args, cutOverManual)
	if c.value == "auto" || len(args) != 2 || at < 0 {
		return args
	}
	c.value = cutOverManual
	return []string{args[1-at]}
}
