package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) newRepositoryVerifyCmd() *cobra.Command {
	in := &pb.VerifyRepositoryRequest{}
	cmd := a.newCommand(commandSpec{
		use: "verify", args: []arg{{"NAME", completeSettings(cairn.KindRepository)}}, short: "Check now that the backups in a repository are complete",
		long: `Check now that a repository has all files that its backups need, and repair its index. The cluster also does that by
itself. The command exits with 1 if backups are damaged or lost. If it is interrupted, the check continues.`,
		example:  "cairn repository verify offsite --read-data",
		features: withOutput | withDryRun | noDeadline,
		run: func(ctx context.Context, r *runner, args []string) error {
			ctx, cancel := withCopyTimeout(ctx)
			defer cancel()
			in.Mutation, in.Repository = r.newMutationOptions(), trimKindPrefix(cairn.KindRepository, args[0])
			ref := cairn.Ref{Kind: cairn.KindRepository, Name: in.GetRepository()}.String()
			resp, err := r.VerifyRepository(ctx, in)
			if err != nil || r.printIfDryRun("verify %s", ref) {
				return err
			}
			if resp.GetDamage() != "" {
				return fmt.Errorf("%s: %s", ref, resp.GetDamage())
			}
			return r.print(newMessageResult(ref, ref+" verified", resp))
		},
	})
	cmd.Flags().BoolVar(&in.ReadData, "read-data", false, "also read all data, and compare it with its checksums")
	cmd.Flags().BoolVar(&in.AcceptLoss, "accept-loss", false, "give up the backups that are reported as lost, so that their condition ends")
	return cmd
}

// formatVerification returns the age of a backup's verification, "damaged" or "incomplete".
func formatVerification(f formatter, b *pb.Backup, at string) string {
	if b.GetDamaged() {
		return "damaged"
	}
	if b.GetOmitted() != "" {
		return "incomplete"
	}
	return f.formatAge(at)
}
