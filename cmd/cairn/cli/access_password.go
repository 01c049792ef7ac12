package cli

import (
	"bytes"
	"context"
	"errors"

	"github.com/spf13/cobra"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) newAccessResetPasswordCmd() *cobra.Command {
	var snapshot string
	cmd := a.newCommand(commandSpec{
		use: "reset-password", args: []arg{shareArg, {name: "USER"}}, short: "Give a user a new password",
		long: `Give a user of a share a new password, which is shown only once. The old password stops working immediately.

Over SMB a user has one password for all shares of a project. It changes for all of them, and the user's sessions are
closed.`,
		example:  "cairn access reset-password docs alice",
		features: withOutput | withProject | withDryRun | withWait,
		run: func(ctx context.Context, r *runner, args []string) error {
			return resetPassword(ctx, r, r.newAccessRuleTarget(args[0], snapshot), args[1])
		},
	})
	cmd.Flags().StringVar(&snapshot, "snapshot", "", "reset the password for the snapshot with this `NAME` instead of the share")
	return cmd
}

func resetPassword(ctx context.Context, r *runner, target *pb.AccessTarget, user string) error {
	in := &pb.ResetPasswordRequest{Mutation: r.newMutationOptions(), Target: target, User: user}
	resp, err := r.ResetPassword(ctx, in)
	if err != nil {
		return err
	}
	ref := formatAccessRuleTarget(target)
	if r.printIfDryRun("give user %s of %s a new password", user, ref) {
		return r.print(newMessageResult(ref, ref+" unchanged (dry run)", resp))
	}
	// The password is printed even if waiting fails, because no other response has it.
	waitErr := r.waitForOperation(ctx, ref, in, resp)
	res := newMessageResult(ref, "user "+user+" "+r.taskOutcomeText("has a new password", "is getting a new password"), resp)
	if waitErr != nil {
		res.text = func(out *bytes.Buffer, _ printer) { out.WriteString("the old password may still work\n") }
	}
	return errors.Join(r.printRulesAndPasswords(res, []*pb.NewPassword{resp.GetPassword()}), waitErr)
}
