package cli

import (
	"context"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func (a *App) newUserAddCmd() *cobra.Command {
	isAdmin := false
	cmd := a.newCommand(commandSpec{
		use: "add", args: []arg{{name: "NAME"}}, short: "Create a user without a certificate, for the console and OpenStack's APIs",
		long: `Create a user who has no certificate and does not expire. Give it a password with cairn user password, and roles with
cairn user grant. If NAME is not a valid name or a deleted user had it, the user logs in as NAME but gets a random name here.`,
		example:  "cairn user add ann",
		features: withOutput | withDryRun,
		run: func(ctx context.Context, r *runner, args []string) error {
			resp, err := r.client.Accounts().CreateAccount(ctx, &pb.CreateAccountRequest{Mutation: r.newMutationOptions(), User: &pb.Account{DisplayName: args[0]}})
			if err != nil {
				return err
			}
			grant := &pb.Grant{User: resp.GetUser().GetName(), Role: string(cairn.UserAdmin)}
			ref := grantRef(grant)
			if mutation := r.newMutationOptions(); isAdmin && !mutation.GetDryRun() {
				if _, err := r.client.Accounts().AssignRole(ctx, &pb.AssignRoleRequest{Mutation: mutation, Grant: grant}); err != nil {
					return fmt.Errorf("%s: was created, but is no administrator: %w", ref, err)
				}
			}
			r.printIfDryRun("create %s", ref)
			return r.print(newMessageResult(ref, ref+" "+r.verbOrDryRunText("created"), resp))
		},
	})
	cmd.Flags().BoolVar(&isAdmin, "admin", false, "give the user the role admin")
	return cmd
}

func (a *App) newUserPasswordCmd() *cobra.Command {
	file := ""
	cmd := a.newCommand(commandSpec{
		use: "password", args: []arg{{"USER", completeUsers}}, short: "Set a user's password for the console and OpenStack's APIs",
		long:     "Set a user's password, and end the sessions of the old one. The password is read from a file, the terminal or stdin.",
		example:  "cairn user password ann < password.txt",
		features: withOutput | withDryRun,
		run: func(ctx context.Context, r *runner, args []string) error {
			password, err := r.readNewPassword(ctx, file)
			if err != nil {
				return err
			}
			user := trimKindPrefix(cairn.KindUser, args[0])
			resp, err := r.client.Accounts().UpdateAccount(ctx, &pb.UpdateAccountRequest{Mutation: r.newMutationOptions(), User: user, Password: &password})
			if err != nil {
				return err
			}
			ref := userRef(&pb.User{Name: user})
			r.printIfDryRun("set the password of %s", ref)
			return r.print(newMessageResult(ref, "password of "+ref+" "+r.verbOrDryRunText("set"), resp))
		},
	})
	cmd.Flags().StringVar(&file, "password-file", "", "`FILE` with the password")
	return cmd
}

// readNewPassword reads the file, or else stdin. On a terminal it prompts twice.
func (a *App) readNewPassword(ctx context.Context, file string) (password string, err error) {
	in := a.Stdin
	if file != "" {
		f, err := os.Open(file)
		if err != nil {
			return "", fmt.Errorf("password: %w", err)
		}
		defer f.Close()
		in = f
	}
	if terminal, ok := in.(*os.File); ok && file == "" && a.Terminal(a.Stdin) {
		if password, err = a.readWithoutEcho(ctx, terminal, "New password: "); err != nil {
			return "", err
		}
		switch repeated, err := a.readWithoutEcho(ctx, terminal, "Repeat the password: "); {
		case err != nil:
			return "", err
		case repeated != password:
			return "", preconditionf("the passwords differ; nothing was changed")
		}
	} else {
		const maxInput = 64 << 10 // far above the server's limit
		data, err := io.ReadAll(io.LimitReader(in, maxInput))
		if err != nil {
			return "", fmt.Errorf("password: %w", err)
		}
		password = strings.TrimRight(string(data), "\r\n")
	}
	if password == "" {
		return "", usagef("password: is empty; type it at the prompt, or pass it on stdin")
	}
	return password, nil
}
