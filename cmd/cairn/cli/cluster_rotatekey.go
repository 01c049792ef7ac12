package cli

import (
	"context"

	"github.com/spf13/cobra"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) newClusterRotateKeyCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "rotate-key", short: "Replace the key that wraps the keys of encrypted volumes", features: withOutput | withDryRun,
		long: `Create a new wrapping key, wrap the keys of all encrypted volumes and shares with it, and destroy the old one on all nodes.
All storage nodes must be up. Clients notice nothing: the volumes keep their own keys, and no data is rewritten.

Afterwards the nodes' logs no longer reveal the keys of deleted volumes. States that were saved earlier still have them.`,
		run: func(ctx context.Context, r *runner, _ []string) error {
			resp, err := r.RotateKey(ctx, &pb.RotateKeyRequest{Mutation: r.newMutationOptions()})
			if err != nil {
				return err
			}
			r.printIfDryRun("replace the wrapping key")
			return r.print(newMessageResult("key", "wrapping key "+r.verbOrDryRunText("replaced"), resp))
		},
	})
}
