package cli

import (
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// userPasswordOptions holds the flags of cairn user password.
type userPasswordOptions struct {
	file, currentFile string
	joinProjects      []string
}

func (a *App) newUserPasswordCmd() *cobra.Command {
	in := &userPasswordOptions{}
	cmd := a.newCommand(commandSpec{
		use: "password", args: []arg{{"[USER]", completeUsers}}, short: "Change your password; administrators can set that of a user",
		long: `Set the password for the console, SMB and OpenStack's APIs, and end the sessions of the old one. The password is read from a
file, the terminal or stdin. Without USER, you change your own password, and need the current one.

An SMB login that is older than its user, or is that of an administrator, has a password of its own. --join replaces it: the
login of the user's name in that project then has the user's password, and ends with the user.`,
		example: `
cairn user password
cairn user password ann < password.txt
cairn user password ann --join team`,
		features: withOutput | withDryRun,
		run: func(ctx context.Context, r *runner, args []string) error {
			if len(args) == 0 {
				return r.changeOwnPassword(ctx, in)
			}
			return r.setUserPassword(ctx, trimKindPrefix(cairn.KindUser, args[0]), in)
		},
	})
	cmd.Flags().StringVar(&in.file, "password-file", "", "`FILE` with the password")
	cmd.Flags().StringVar(&in.currentFile, "current-password-file", "", "`FILE` with your current password")
	cmd.Flags().StringArrayVar(&in.joinProjects, "join", nil, "also give the password to the user's SMB login in this `PROJECT`; can be repeated")
	mustRegisterCompletion(cmd, "join", a.completeFlag(completeProjects))
	return cmd
}

func (r *runner) setUserPassword(ctx context.Context, user string, o *userPasswordOptions) error {
	if o.currentFile != "" {
		return usagef("user %s: --current-password-file is for your own password; omit it or the user", user)
	}
	password, err := r.readNewPassword(ctx, o.file)
	if err != nil {
		return err
	}
	resp, err := r.client.Accounts().UpdateAccount(ctx, &pb.UpdateAccountRequest{
		Mutation: r.newMutationOptions(), User: user, Password: &password, JoinProjects: o.joinProjects,
	})
	if err != nil {
		return err
	}
	ref := kindRef(cairn.KindUser, user)
	if !r.printIfDryRun("set the password of %s", ref) && len(resp.GetJoinedProjects()) != len(o.joinProjects) {
		return preconditionf("%s: has the new password, but its logins do not, because a node runs an earlier release; upgrade it, and repeat the command", ref)
	}
	return r.print(newMessageResult(ref, "password of "+ref+" "+r.verbOrDryRunText("set"), resp))
}

func (r *runner) changeOwnPassword(ctx context.Context, o *userPasswordOptions) error {
	if len(o.joinProjects) > 0 {
		return usagef("password: --join needs a user, and the role admin")
	}
	self, err := r.client.Accounts().GetAccount(ctx, &pb.GetAccountRequest{})
	if err != nil {
		return err
	}
	in, ref := &pb.SetPasswordRequest{Mutation: r.newMutationOptions()}, accountRef(self.GetUser())
	if !self.GetUser().GetHasPassword() {
		return preconditionf("%s: has no password yet; an administrator sets the first with: cairn user password %s", ref, shellQuote(self.GetUser().GetName()))
	}
	if in.OldPassword, err = r.readCurrentPassword(ctx, o.currentFile); err != nil {
		return err
	}
	if in.Password, err = r.readNewPassword(ctx, o.file); err != nil {
		return err
	}
	resp, err := r.client.Accounts().SetPassword(ctx, in)
	if err != nil {
		return err
	}
	r.printIfDryRun("set the password of %s", ref)
	return r.print(newMessageResult(ref, "password of "+ref+" "+r.verbOrDryRunText("set"), resp))
}

// readCurrentPassword reads the file, or prompts on the terminal.
func (a *App) readCurrentPassword(ctx context.Context, file string) (string, error) {
	if file != "" {
		data, err := os.ReadFile(file)
		if err != nil {
			return "", fmt.Errorf("current password: %w", err)
		}
		return strings.TrimRight(string(data), "\r\n"), nil
	}
	if terminal, ok := a.Stdin.(*os.File); ok && a.Terminal(a.Stdin) {
		return a.readWithoutEcho(ctx, terminal, "Current password: ")
	}
	return "", usagef("current password: is missing; run the command on a terminal, or add --current-password-file")
}
