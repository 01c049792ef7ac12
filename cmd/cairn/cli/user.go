package cli

import (
	"cmp"
	"context"
	"errors"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/client"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var userView = view[*pb.User]{
	ref: userRef,
	columns: []Column[*pb.User]{
		{Header: "NAME", Cell: func(_ formatter, u *pb.User) string { return u.GetName() }},
		{Header: "ROLE", Cell: func(_ formatter, u *pb.User) string { return formatUserRoles(u, u.GetRole(), (*pb.Grant).GetRole) }},
		{Header: "PROJECT", Cell: func(_ formatter, u *pb.User) string {
			return formatUserRoles(u, u.GetProject(), (*pb.Grant).GetProject)
		}},
		{Header: "EXPIRES", Cell: func(f formatter, u *pb.User) string { return f.formatAge(u.GetExpiresAt()) }},
	},
}

// formatUserRoles lists one field of each role. Only lists have all roles, and other responses have
// that of the certificate.
func formatUserRoles(u *pb.User, ofCertificate string, field func(*pb.Grant) string) string {
	switch roles := u.GetRoles(); len(roles) {
	case 0:
		return ofCertificate
	case 1:
		return field(roles[0])
	default:
		return strings.Join(mapToStrings(roles, func(g *pb.Grant) string { return cmp.Or(field(g), "*") }), "\n")
	}
}

func userRef(u *pb.User) string { return string(cairn.KindUser) + "/" + u.GetName() }

func (a *App) newUserCmd() *cobra.Command {
	return a.newParentCommand("user", "Users of the cluster", a.newUserCreateCmd(), a.newUserLoginCmd(), a.newUserRefreshCmd(), a.newUserListCmd(), a.newUserDeleteCmd(),
		a.newUserAddCmd(), a.newUserShowCmd(), a.newUserSetCmd(), a.newUserDisableCmd(), a.newUserEnableCmd(),
		a.newUserPasswordCmd(), a.newUserGrantCmd(), a.newUserRevokeCmd(), a.newUserRolesCmd(), a.newUserTokenCmd(), a.newUserGroupCmd())
}

// userOptions holds the argument and flags of cairn user create.
type userOptions struct {
	name, role, project string
	days                int64
	out                 string
	force               bool
}

func (a *App) newUserCreateCmd() *cobra.Command {
	in := userOptions{}
	var cmd *cobra.Command
	cmd = a.newCommand(commandSpec{
		use: "create", args: []arg{{name: "NAME"}}, short: "Create a user with a certificate in a file, or renew the certificate",
		long: `Create a user and write a client configuration for it, readable only by its owner. The private key is created here and never
leaves this machine. If the user exists, it gets a new certificate, and the old one stops working. For a person who
uses the console or SMB, see cairn user add.

admin     everything, including nodes and users
operator  everything with shares of all projects; drain nodes and freeze pools
member    the shares of one project (--project)
reader    read only, in one project with --project`,
		example:      "cairn user create ann --role member --project team-a --out ann.toml",
		features:     withOutput | withDryRun,
		namedProject: func([]string) string { return in.project },
		run: func(ctx context.Context, r *runner, args []string) error {
			in.name = args[0]
			if err := r.checkRoleScopeIsMeant(cmd, in.name, in.role); err != nil {
				return err
			}
			return createUser(ctx, r, in)
		},
	})
	cmd.Flags().StringVar(&in.role, "role", "", "admin, operator, member or reader")
	cmd.Flags().StringVar(&in.project, "project", "", "project of a member or reader")
	in.addFileFlags(cmd)
	mustRegisterCompletion(cmd, "role", cobra.FixedCompletions(roles, cobra.ShellCompDirectiveNoFileComp))
	mustRegisterCompletion(cmd, "project", a.completeFlag(completeProjects))
	return cmd
}

// addFileFlags adds the flags about the certificate and its file.
func (u *userOptions) addFileFlags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&u.out, "out", "", "`FILE` for the user's client configuration")
	cmd.Flags().Int64Var(&u.days, "days", 365, "how many days the certificate is valid, at most 3650")
	cmd.Flags().BoolVar(&u.force, "force", false, "replace the file if it exists")
}

var roles = []string{string(cairn.UserAdmin), string(cairn.UserOperator), string(cairn.UserMember), string(cairn.UserReader)}

func (u *userOptions) validate() error {
	if err := cairn.CheckName("user", u.name); err != nil {
		return err
	}
	switch {
	case u.role == "":
		return usagef("user %s: --role is missing; give admin, operator, member or reader", u.name)
	case u.out == "":
		return usagef("user %s: --out is missing; give the file for the client configuration", u.name)
	case u.days < 1 || u.days > 3650:
		return usagef("user %s: --days %d: must be 1 to 3650", u.name, u.days)
	}
	return nil
}

func createUser(ctx context.Context, r *runner, u userOptions) (err error) {
	if err := u.validate(); err != nil {
		return err
	}
	file, err := openSecretFile(u.out, u.force)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.close()) }()
	key, csr, err := client.NewKeyAndCSR(u.name)
	if err != nil {
		return err
	}
	resp, err := r.CreateUser(ctx, &pb.CreateUserRequest{
		Mutation: r.newMutationOptions(), User: &pb.User{Name: u.name, Role: u.role, Project: u.project}, Csr: csr, TtlDays: u.days,
	})
	if err != nil {
		return err
	}
	if !r.printIfDryRun("create %s with role %s and write %s", userRef(resp.GetUser()), u.role, u.out) {
		cfg := client.Config{
			Addresses: r.client.CompleteAddresses(r.config.Addresses), Project: u.project,
			CA: []byte(resp.GetCa()), Certificate: []byte(resp.GetCertificate()), Key: key,
		}
		if err := file.commit(cfg.TOML()); err != nil {
			return err
		}
		r.notef("give %s only to %s: anyone who has the file can set CAIRN_CONFIG to it and act as that user", u.out, u.name)
	}
	return r.print(userView.newRowResult(resp.GetUser()))
}

func (a *App) newUserListCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "list", short: "List the users", features: withOutput | withStale,
		long: "List the users with their roles. EXPIRES applies to the certificate. cairn user show reports whether a user is disabled.",
		run: func(ctx context.Context, r *runner, _ []string) error {
			resp, err := r.ListUsers(ctx, &pb.ListUsersRequest{Read: r.readOptions()})
			if err != nil {
				return err
			}
			return r.print(userView.newListResult(resp.GetUsers(), "no users"))
		},
	})
}

func (a *App) newUserDeleteCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "delete", args: []arg{{"USER", completeUsers}}, short: "Delete a user; its certificate, password, SMB sessions and API tokens stop working", features: withOutput | withDryRun,
		run: func(ctx context.Context, r *runner, args []string) error {
			name := trimKindPrefix(cairn.KindUser, args[0])
			resp, err := r.DeleteUser(ctx, &pb.DeleteUserRequest{Mutation: r.newMutationOptions(), Name: name})
			if err != nil {
				return err
			}
			ref := string(cairn.KindUser) + "/" + name
			r.printIfDryRun("delete %s", ref)
			r.printNotes(ref, resp.GetNotes())
			return r.print(newMessageResult(ref, ref+" "+r.verbOrDryRunText("deleted"), resp))
		},
	})
}
