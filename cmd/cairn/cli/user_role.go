package cli

import (
	"cmp"
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func grantRef(g *pb.Grant) string { return string(cairn.KindUser) + "/" + g.GetUser() }

var grantView = view[*pb.Grant]{
	ref: grantRef,
	columns: []Column[*pb.Grant]{
		{Header: "USER", Cell: func(_ formatter, g *pb.Grant) string { return g.GetUser() }},
		{Header: "PROJECT", Cell: func(_ formatter, g *pb.Grant) string { return cmp.Or(g.GetProject(), "*") }},
		{Header: "ROLE", Cell: func(_ formatter, g *pb.Grant) string { return g.GetRole() }},
	},
}

func (a *App) newUserGrantCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "grant", args: []arg{{"USER", completeUsers}, {"PROJECT", completeProjects}, {name: "ROLE"}}, short: "Give a user a role in a project",
		long: `Give a user the role member or reader in a project, or change its role there. The user keeps its certificate, and selects
the project with --project.`,
		example:      "cairn user grant ann team-b reader",
		namedProject: func(args []string) string { return args[1] },
		features:     withOutput | withDryRun,
		run: func(ctx context.Context, r *runner, args []string) error {
			grant := &pb.Grant{User: trimKindPrefix(cairn.KindUser, args[0]), Project: args[1], Role: args[2]}
			resp, err := r.GrantRole(ctx, &pb.GrantRoleRequest{Mutation: r.newMutationOptions(), Grant: grant})
			if err != nil {
				return err
			}
			what := fmt.Sprintf("role %s of %s in project %s", grant.GetRole(), grantRef(grant), grant.GetProject())
			r.printIfDryRun("grant %s", what)
			return r.print(newMessageResult(grantRef(grant), what+" "+r.verbOrDryRunText("granted"), resp))
		},
	})
}

func (a *App) newUserRevokeCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "revoke", args: []arg{{"USER", completeUsers}, {"PROJECT", completeProjects}}, short: "Revoke the role that a user was granted in a project",
		features: withOutput | withDryRun,
		run: func(ctx context.Context, r *runner, args []string) error {
			grant := &pb.Grant{User: trimKindPrefix(cairn.KindUser, args[0]), Project: args[1]}
			resp, err := r.RevokeRole(ctx, &pb.RevokeRoleRequest{Mutation: r.newMutationOptions(), Grant: grant})
			if err != nil {
				return err
			}
			what := fmt.Sprintf("role of %s in project %s", grantRef(grant), grant.GetProject())
			r.printIfDryRun("revoke the %s", what)
			r.printNotes(grantRef(grant), resp.GetNotes())
			return r.print(newMessageResult(grantRef(grant), what+" "+r.verbOrDryRunText("revoked"), resp))
		},
	})
}

func (a *App) newUserRolesCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "roles", args: []arg{{"[USER]", completeUsers}}, short: "List your roles; administrators can name a user, or * for all", features: withOutput | withStale,
		run: func(ctx context.Context, r *runner, args []string) error {
			in := &pb.ListRolesRequest{Read: r.readOptions()}
			if len(args) > 0 {
				in.User = trimKindPrefix(cairn.KindUser, args[0])
			}
			for all := []*pb.Grant(nil); ; {
				page, err := r.ListRoles(ctx, in)
				if err != nil {
					return err
				}
				all = append(all, page.GetGrants()...)
				if in.PageToken = page.GetNextPageToken(); in.PageToken == "" {
					return r.print(grantView.newListResult(all, "no roles"))
				}
			}
		},
	})
}
