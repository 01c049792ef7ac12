package cli

import (
	"bytes"
	"context"
	"errors"

	"github.com/spf13/cobra"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) accessResetPassword() *cobra.Command {
	var snapshot string
	cmd := a.command(spec{
		use: "reset-password", args: []arg{shareArg, {name: "USER"}}, short: "Give a user a new password",
		long: `Give a user of a share a new password, which is shown only once. The old password stops working immediately.

Over SMB a user has one password for all shares of a project. It changes for all of them, and the user's sessions end.`,
		example: "cairn access reset-password docs alice",
		takes:   prints | inProject | mutates | waits,
		run: func(ctx context.Context, r *request, args []string) error {
			return resetPassword(ctx, r, r.target(args[0], snapshot), args[1])
		},
	})
	cmd.Flags().StringVar(&snapshot, "snapshot", "", "the rule is for the share's snapshot with this `NAME`")
	return cmd
}

func resetPassword(ctx context.Context, r *request, target *pb.AccessTarget, user string) error {
	in := &pb.ResetPasswordRequest{Mutation: r.mutation(), Target: target, User: user}
	answer, err := r.ResetPassword(ctx, in)
	if err != nil {
		return err
	}
	ref := targetRef(target)
	if r.would("give user %s of %s a new password", user, ref) {
		return r.print(sentence(ref, ref+" unchanged (dry run)", answer))
	}
	// The password is printed even if waiting fails, because no other response has it.
	waiting := r.waitFor(ctx, ref, in, answer)
	res := sentence(ref, "user "+user+" "+r.done("has a new password", "is getting a new password"), answer)
	if waiting != nil {
		res.text = func(out *bytes.Buffer, _ printer) { out.WriteString("the old password may still work\n") }
	}
	return errors.Join(r.printAccess(res, []*pb.NewPassword{answer.GetPassword()}), waiting)
}
