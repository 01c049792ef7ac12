package cli

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var accountView = view[*pb.Account]{
	ref: accountRef,
	columns: []Column[*pb.Account]{
		{Header: "NAME", Cell: func(_ formatter, u *pb.Account) string { return u.GetName() }},
		{Header: "STATE", Cell: func(_ formatter, u *pb.Account) string { return formatEnabled(u.GetDisabled()) }},
		{Header: "ROLES", Cell: func(_ formatter, u *pb.Account) string {
			return strings.Join(mapToStrings(u.GetRoles(), formatGrant), "\n")
		}},
		{Header: "PASSWORD", Wide: true, Cell: func(_ formatter, u *pb.Account) string { return formatBool(u.GetHasPassword()) }},
		{Header: "LOGIN NAME", Wide: true, Cell: func(_ formatter, u *pb.Account) string { return u.GetDisplayName() }},
		{Header: "DEFAULT PROJECT", Wide: true, Cell: func(_ formatter, u *pb.Account) string { return u.GetDefaultProject() }},
		{Header: "EMAIL", Wide: true, Cell: func(_ formatter, u *pb.Account) string { return u.GetEmail() }},
		{Header: "DESCRIPTION", Wide: true, Cell: func(_ formatter, u *pb.Account) string { return u.GetDescription() }},
	},
}

func accountRef(u *pb.Account) string { return kindRef(cairn.KindUser, u.GetName()) }

func formatEnabled(isDisabled bool) string {
	if isDisabled {
		return "disabled"
	}
	return "enabled"
}

func formatGrant(g *pb.Grant) string {
	if g.GetProject() == "" {
		return g.GetRole()
	}
	return g.GetRole() + " of " + g.GetProject()
}

func (a *App) newUserShowCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "show", args: []arg{{"[USER]", completeUsers}}, short: "Show your user; administrators can name another", features: withOutput | withStale,
		run: func(ctx context.Context, r *runner, args []string) error {
			resp, err := r.client.Accounts().GetAccount(ctx, &pb.GetAccountRequest{User: trimKindPrefix(cairn.KindUser, strings.Join(args, "")), Read: r.readOptions()})
			if err != nil {
				return err
			}
			return r.print(accountView.newDetailResult(resp.GetUser()))
		},
	})
}

func (a *App) newUserDisableCmd() *cobra.Command {
	return a.newUserStateCmd("disable", "Disable a user; its certificate, password, SMB sessions and API tokens stop working", true)
}

func (a *App) newUserEnableCmd() *cobra.Command {
	return a.newUserStateCmd("enable", "Enable a user who was disabled", false)
}

func (a *App) newUserStateCmd(verb, short string, isDisabled bool) *cobra.Command {
	return a.newCommand(commandSpec{
		use: verb, args: []arg{{"USER", completeUsers}}, short: short, features: withOutput | withDryRun,
		run: func(ctx context.Context, r *runner, args []string) error {
			ref := kindRef(cairn.KindUser, args[0])
			resp, err := r.client.Accounts().UpdateAccount(ctx, &pb.UpdateAccountRequest{
				Mutation: r.newMutationOptions(), User: trimKindPrefix(cairn.KindUser, args[0]), Disabled: &isDisabled,
			})
			if err != nil {
				return err
			}
			r.printIfDryRun("%s %s", verb, ref)
			r.printNotes(ref, resp.GetNotes())
			return r.print(newMessageResult(ref, ref+" "+r.verbOrDryRunText(formatEnabled(isDisabled)), resp.GetUser()))
		},
	})
}

// noRole is the value of --role that leaves a user only its roles in projects.
const noRole = "none"

func (a *App) newUserSetCmd() *cobra.Command {
	in, role := &pb.UpdateAccountRequest{}, ""
	cmd := a.newCommand(commandSpec{
		use: "set", args: []arg{{"USER", completeUsers}}, short: "Change a user's role in the cluster, or its profile",
		long: `Change a user's role in the whole cluster, or its profile. cairn user grant changes the role in one project.

A user cannot lose the role that cairn user create gave it. To lower that role, delete the user and create it again.`,
		example:  "cairn user set ann --role admin\ncairn user set ann --role none --email ann@example.com",
		features: withOutput | withDryRun,
		run: func(ctx context.Context, r *runner, args []string) error {
			in.Mutation, in.User = r.newMutationOptions(), trimKindPrefix(cairn.KindUser, args[0])
			return r.setUser(ctx, in, role)
		},
		namedProject: func([]string) string { return in.GetDefaultProject() },
	})
	cmd.Flags().StringVar(&role, "role", "", "role in the whole cluster: admin, reader or none")
	cmd.Flags().Var(optionalString{&in.DisplayName}, "login-name", "unique name with which the user logs in")
	cmd.Flags().Var(optionalString{&in.DefaultProject}, "default-project", "project of a login that names none")
	cmd.Flags().Var(optionalString{&in.Email}, "email", "email address")
	cmd.Flags().Var(optionalString{&in.Description}, "description", "free text")
	mustRegisterCompletion(cmd, "role", cobra.FixedCompletions([]string{"admin", "reader", noRole}, cobra.ShellCompDirectiveNoFileComp))
	return cmd
}

func (r *runner) setUser(ctx context.Context, in *pb.UpdateAccountRequest, role string) error {
	switch cairn.UserRole(role) {
	case "":
		if cmp.Or(in.DisplayName, in.DefaultProject, in.Email, in.Description) == nil {
			return usagef("user %s: nothing to change; see: cairn user set --help", in.GetUser())
		}
	case cairn.UserAdmin, cairn.UserReader, noRole:
	case cairn.UserMember:
		return usagef("user %s: the role member applies to one project; run: cairn user grant %s PROJECT member", in.GetUser(), shellQuote(in.GetUser()))
	default:
		return usagef("user %s: --role %.40q: want admin, reader or none", in.GetUser(), role)
	}
	current, err := r.client.Accounts().GetAccount(ctx, &pb.GetAccountRequest{User: in.GetUser()})
	if err != nil {
		return err
	}
	user := current.GetUser()
	kept, dropped := splitByClusterRole(user.GetRoles(), role)
	// Find a role that cannot be removed before anything changes.
	if err := r.unassignRoles(ctx, dropped, true); err != nil {
		return err
	}
	updated, err := r.client.Accounts().UpdateAccount(ctx, in)
	if err != nil {
		return err
	}
	// The new role comes first, so that administrators can also lower their own.
	grant := &pb.Grant{User: user.GetName(), Role: role}
	if role != "" && role != noRole && !slices.ContainsFunc(kept, func(g *pb.Grant) bool { return formatGrant(g) == role }) {
		if _, err := r.client.Accounts().AssignRole(ctx, &pb.AssignRoleRequest{Mutation: r.newMutationOptions(), Grant: grant}); err != nil {
			return err
		}
		kept = append(kept, grant)
	}
	if r.printIfDryRun("change %s", accountRef(user)) {
		return r.print(accountView.newRowResult(user))
	}
	if err := r.unassignRoles(ctx, dropped, false); err != nil {
		return err
	}
	updated.User.Roles = kept
	return r.print(accountView.newRowResult(updated.GetUser()))
}

// splitByClusterRole separates the grants that give more in the whole cluster than role does. The
// role admin applies to the cluster wherever it is assigned. It comes last, because callers who
// remove their own can do nothing afterwards.
func splitByClusterRole(grants []*pb.Grant, role string) (kept, dropped []*pb.Grant) {
	for _, g := range grants {
		switch {
		case role == "" || role == string(cairn.UserAdmin):
			kept = append(kept, g)
		case g.GetRole() == string(cairn.UserAdmin):
			dropped = append(dropped, g)
		case g.GetProject() == "" && g.GetRole() != role:
			dropped = slices.Insert(dropped, 0, g)
		default:
			kept = append(kept, g)
		}
	}
	return kept, dropped
}

func (r *runner) unassignRoles(ctx context.Context, grants []*pb.Grant, isDryRun bool) error {
	for _, g := range grants {
		if _, err := r.client.Accounts().UnassignRole(ctx, &pb.UnassignRoleRequest{Mutation: &pb.Mutation{DryRun: isDryRun}, Grant: g}); err != nil {
			return err
		}
	}
	return nil
}
