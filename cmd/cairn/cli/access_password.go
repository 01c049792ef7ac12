package cli

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"strings"
	"unicode/utf8"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) newAccessResetPasswordCmd() *cobra.Command {
	var snapshot string
	var password passwordFlags
	cmd := a.newCommand(commandSpec{
		use: "reset-password", args: []arg{shareArg, {name: "USER"}}, short: "Give a user a new password",
		long: `Give a user of a share a new password, which is shown only once. The old password stops working immediately.

Over SMB a user has one password for all shares of a project. It changes for all of them, and the user's sessions are
closed. If the login has the password of a user of the cluster, cairn user password changes it instead.` + chosenPasswordHelp,
		example:  "cairn access reset-password docs alice",
		features: withOutput | withProject | withDryRun | withWait,
		run: func(ctx context.Context, r *runner, args []string) error {
			return resetPassword(ctx, r, r.newAccessRuleTarget(args[0], snapshot), args[1], &password)
		},
	})
	cmd.Flags().StringVar(&snapshot, "snapshot", "", "reset the password for the snapshot with this `NAME` instead of the share")
	return password.addTo(cmd)
}

func resetPassword(ctx context.Context, r *runner, target *pb.AccessTarget, user string, password *passwordFlags) error {
	chosen, err := password.read(ctx, r)
	if err != nil {
		return err
	}
	in := &pb.ResetPasswordRequest{Mutation: r.newMutationOptions(), Target: target, User: user, Password: chosen}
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
	passwords, ignoredErr := r.passwordsToShow(chosen, resp.GetPassword())
	return errors.Join(r.printRulesAndPasswords(res, passwords), cmp.Or(ignoredErr, waitErr))
}

const chosenPasswordHelp = `

With --password or --password-file you choose the password, with 12 to 127 characters. It is never an argument, which other
users of this machine could see.`

// passwordFlags are the flags with which a user chooses the password of an access rule.
type passwordFlags struct {
	shouldAsk bool
	file      string
}

func (p *passwordFlags) addTo(cmd *cobra.Command) *cobra.Command {
	cmd.Flags().BoolVar(&p.shouldAsk, "password", false, "read the user's password from the terminal or stdin, instead of generating one")
	cmd.Flags().StringVar(&p.file, "password-file", "", "read the user's password from this `FILE`")
	// The usual errors would quote a password that was typed after the flag.
	misuseError := func() error {
		return usagef("%s: --password takes no value; type the password at the prompt, or pass it on stdin", commandName(cmd))
	}
	validate := cmd.Args
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if p.shouldAsk && len(args) >= len(strings.Fields(cmd.Use)) {
			return misuseError()
		}
		return validate(cmd, args)
	}
	cmd.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		if invalid, ok := errors.AsType[*pflag.InvalidValueError](err); ok && invalid.GetFlag().Name == "password" {
			return misuseError()
		}
		return handleFlagError(cmd, err)
	})
	return cmd
}

// read returns the chosen password, or "" if the cluster should generate one.
func (p *passwordFlags) read(ctx context.Context, r *runner) (string, error) {
	if !p.shouldAsk && p.file == "" {
		return "", nil
	}
	password, err := r.readNewPassword(ctx, p.file)
	if !utf8.ValidString(password) {
		return "", usagef("password: is not UTF-8; convert it")
	}
	return password, err
}

// passwordsToShow returns the response's password unless the user chose it. A chosen one is erased
// from the response. It also returns an error if a node of an earlier release ignored the choice.
func (r *runner) passwordsToShow(chosen string, got *pb.NewPassword) (show []*pb.NewPassword, err error) {
	if chosen != "" && got.GetPassword() == chosen {
		got.Password = ""
		r.notef("the user logs in as %s, with the password that you chose", got.GetWho())
		return nil, nil
	}
	if chosen != "" && !r.flags.change.dryRun {
		err = preconditionf("password: was not set, because a node runs an earlier release; upgrade it, and run cairn access reset-password")
	}
	if got != nil {
		show = append(show, got)
	}
	return show, err
}
