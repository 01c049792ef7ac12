package cli

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// accountOptions holds the flags of cairn user add.
type accountOptions struct {
	role, project, passwordFile string
	isAdmin, generatesPassword  bool
	isSamePerson                bool
	groups                      []string
}

func (a *App) newUserAddCmd() *cobra.Command {
	in := &accountOptions{}
	var cmd *cobra.Command
	cmd = a.newCommand(commandSpec{
		use: "add", args: []arg{{name: "NAME"}}, short: "Add a person, with a password for the console, SMB and OpenStack's APIs",
		long: `Create a user who has no certificate and does not expire. The user can log in once it has a password and a role. Give them
here, or later with cairn user password and cairn user grant. If NAME is not a valid name or a deleted user had it, the user
logs in as NAME but gets a random name here.

The password also opens the SMB shares of the user's projects that have a rule for NAME. Give a user who only works with files
the role reader, which changes nothing in the console. If an earlier user with that name had an SMB login in the project, the
new user would get its files, so the command needs --same-person.`,
		example: `
cairn user add ann --role member --project shop --generate-password
cairn user add cy --role reader --project shop --generate-password
cairn user add bob --role admin --password-file -`,
		features:     withOutput | withDryRun,
		namedProject: func([]string) string { return in.project },
		run: func(ctx context.Context, r *runner, args []string) error {
			if err := r.checkRoleScopeIsMeant(cmd, args[0], in.role); err != nil && !in.isAdmin {
				return err
			}
			return r.addUser(ctx, args[0], in)
		},
	})
	cmd.Flags().StringVar(&in.role, "role", "", "admin, member or reader (default: member with --project, otherwise none)")
	cmd.Flags().StringVar(&in.project, "project", "", "project of a member or reader")
	cmd.Flags().StringSliceVar(&in.groups, "group", nil, "add the user to this `GROUP` of the project; can be repeated")
	cmd.Flags().BoolVar(&in.isSamePerson, "same-person", false, "give the user the SMB files of the project's earlier user with this name")
	cmd.Flags().BoolVar(&in.isAdmin, "admin", false, "the same as --role admin")
	cmd.Flags().BoolVar(&in.generatesPassword, "generate-password", false, "set a random password and print it")
	cmd.Flags().StringVar(&in.passwordFile, "password-file", "", "`FILE` with the password; - prompts for it, or reads stdin")
	mustRegisterCompletion(cmd, "role", cobra.FixedCompletions([]string{"admin", "member", "reader"}, cobra.ShellCompDirectiveNoFileComp))
	mustRegisterCompletion(cmd, "project", a.completeFlag(completeProjects))
	return cmd
}

// parseGrant returns the role of the new user, or nil. It rejects what the server would reject only
// after the user exists.
func (o *accountOptions) parseGrant(name string) (*pb.Grant, error) {
	role := cairn.UserRole(o.role)
	switch {
	case o.isAdmin && role != "" && role != cairn.UserAdmin:
		return nil, usagef("user %s: give --admin or --role, not both", name)
	case o.isAdmin:
		role = cairn.UserAdmin
	case role == "" && o.project == "":
		return nil, nil
	case role == "":
		role = cairn.UserMember
	}
	switch {
	case role == cairn.UserOperator:
		return nil, usagef("user %s: only a user with a certificate can be an operator; see: cairn user create --help", name)
	case !slices.Contains(roles, string(role)):
		return nil, usagef("user %s: --role %.40q: want admin, member or reader", name, role)
	case role == cairn.UserAdmin && o.project != "":
		return nil, usagef("user %s: role admin applies to all projects; omit --project", name)
	case role == cairn.UserMember && o.project == "":
		return nil, usagef("user %s: a member needs a project; add --project, such as --project default", name)
	}
	return &pb.Grant{Project: o.project, Role: string(role)}, nil
}

func (r *runner) readInitialPassword(ctx context.Context, o *accountOptions) (string, error) {
	switch {
	case o.generatesPassword && o.passwordFile != "":
		return "", usagef("password: give --generate-password or --password-file, not both")
	case o.generatesPassword:
		return rand.Text(), nil
	case o.passwordFile == "":
		return "", nil
	}
	return r.readNewPassword(ctx, o.passwordFile)
}

// addUser creates the user and then gives it its role. If the second step fails, the user can do
// nothing, and the error names the command that finishes the job.
func (r *runner) addUser(ctx context.Context, name string, o *accountOptions) error {
	grant, err := o.parseGrant(name)
	if err := cmp.Or(err, o.checkGroups(name)); err != nil {
		return err
	}
	password, err := r.readInitialPassword(ctx, o)
	if err != nil {
		return err
	}
	resp, err := r.client.Accounts().CreateAccount(ctx, &pb.CreateAccountRequest{
		Mutation: r.newMutationOptions(), User: &pb.Account{DisplayName: name, DefaultProject: o.project}, Password: password,
		SamePerson: o.isSamePerson, NeedsLogin: len(o.groups) > 0,
	})
	if err != nil {
		return err
	}
	ref := accountRef(resp.GetUser())
	line := ref + " " + r.verbOrDryRunText("created")
	if r.printIfDryRun("create %s", ref) {
		return r.print(newMessageResult(ref, line, resp))
	}
	var grantErr error
	if grant != nil {
		grant.User = resp.GetUser().GetName()
		if grantErr = r.giveRole(ctx, grant); grantErr == nil {
			resp.User.Roles = append(resp.User.Roles, grant)
			line += " as " + formatGrant(grant)
			grantErr = r.addToGroups(ctx, grant.GetUser(), o)
		}
	}
	switch style := r.flags.output.style; {
	case !o.generatesPassword:
	case style == "table" || style == "wide":
		line += "\npassword: " + password
	default:
		r.notef("password: %s", password)
	}
	// Print even if the role is missing, or the generated password would be lost.
	return cmp.Or(r.print(newMessageResult(ref, line, resp)), grantErr)
}

// giveRole gives a new user its first role. Only GrantRole accepts a project that does not exist.
func (r *runner) giveRole(ctx context.Context, g *pb.Grant) (err error) {
	retry := fmt.Sprintf("cairn user set %s --role %s", g.GetUser(), g.GetRole())
	if g.GetProject() == "" {
		_, err = r.client.Accounts().AssignRole(ctx, &pb.AssignRoleRequest{Mutation: r.newMutationOptions(), Grant: g})
	} else {
		retry = fmt.Sprintf("cairn user grant %s %s %s", g.GetUser(), g.GetProject(), g.GetRole())
		_, err = r.GrantRole(ctx, &pb.GrantRoleRequest{Mutation: r.newMutationOptions(), Grant: g})
	}
	if err != nil {
		return fmt.Errorf("%s: was created, but has no role: %w; run: %s", grantRef(g), err, r.suggestCommand("%s", retry))
	}
	return nil
}

// readNewPassword reads the file, or stdin for "" and "-". On a terminal it prompts twice.
func (a *App) readNewPassword(ctx context.Context, file string) (password string, err error) {
	in := a.Stdin
	if file != "" && file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return "", fmt.Errorf("password: %w", err)
		}
		defer f.Close()
		in = f
	}
	if terminal, ok := in.(*os.File); ok && in == a.Stdin && a.Terminal(a.Stdin) {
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
