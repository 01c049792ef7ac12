package cli

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) newNodeMaintenanceCmd() *cobra.Command {
	const maxLength = 7 * 24 * time.Hour
	var length time.Duration
	var end bool
	var cmd *cobra.Command
	cmd = a.newCommand(commandSpec{
		use: "maintenance", args: []arg{nodeArg}, short: "Suspend the rebuilding of a node's replicas for a while",
		long: `Suspend the rebuilding of a node's replicas for a while, so that a planned outage copies no data. Shares still fail
over, and have fewer working replicas while the node is down. The window ends by itself; repeat the command to extend it.

To move the node's clients to other nodes first, use cairn node drain.`,
		example: `
cairn node maintenance n2 --for 4h
cairn node maintenance n2 --end`,
		features: withOutput | withDryRun,
		run: func(ctx context.Context, r *runner, args []string) error {
			in := &pb.SetNodeMaintenanceRequest{Mutation: r.newMutationOptions(), Node: trimKindPrefix(cairn.KindNode, args[0])}
			switch {
			case end && cmd.Flags().Changed("for"):
				return usagef("--end cannot be combined with --for")
			case length < time.Second || length > maxLength:
				return usagef("--for %s: want a duration from 1s to %dh", length, maxLength/time.Hour)
			case !end:
				in.Seconds = int64(length / time.Second)
			}
			resp, err := r.SetNodeMaintenance(ctx, in)
			if err != nil {
				return err
			}
			r.printNotes(nodeView.ref(resp.GetNode()), resp.GetNotes())
			if name := resp.GetNode().GetName(); end {
				r.printIfDryRun("end the maintenance of node/%s", name)
			} else if !r.printIfDryRun("suspend the rebuilding of the replicas on node/%s for %s", name, length) {
				r.notef("the replicas on node/%s are not rebuilt for %s", name, length)
			}
			return r.print(nodeView.newRowResult(resp.GetNode()))
		},
	})
	cmd.Flags().Var(newDurationValue(&length, time.Hour), "for", "length of the window, at most 168h")
	cmd.Flags().BoolVar(&end, "end", false, "end the window now")
	return cmd
}
