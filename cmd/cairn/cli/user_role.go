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
		{Header: "USER", Cell: func(_ format, g *pb.Grant) string { return g.GetUser() }},
		{Header: "PROJECT", Cell: func(_ format, g *pb.Grant) string { return cmp.Or(g.GetProject(), "*") }},
		{Header: "ROLE", Cell: func(_ format, g *pb.Grant) string { return g.GetRole() }},
	},
}

func (a *App) userGrant() *cobra.Command {
	return a.command(spec{
		use: "grant", args: []arg{{"USER", completeUsers}, {"PROJECT", completeProjects}, {name: "ROLE"}}, short: "Give a user a role in a project",
		long: `Give a user the role member or reader in a project, or change its role there. The user keeps its certificate, and selects
the project with --project.`,
		example: "cairn user grant ann team-b reader",
		takes:   prints | mutates,
		run: func(ctx context.Context, r *request, args []string) error {
			grant := &pb.Grant{User: bare(cairn.KindUser, args[0]), Project: args[1], Role: args[2]}
			answer, err := r.GrantRole(ctx, &pb.GrantRoleRequest{Mutation: r.mutation(), Grant: grant})
			if err != nil {
				return err
			}
			what := fmt.Sprintf("role %s of %s in project %s", grant.GetRole(), grantRef(grant), grant.GetProject())
			r.would("grant %s", what)
			return r.print(sentence(grantRef(grant), what+" "+r.decided("granted"), answer))
		},
	})
}

func (a *App) userRevoke() *cobra.Command {
	return a.command(spec{
		use: "revoke", args: []arg{{"USER", completeUsers}, {"PROJECT", completeProjects}}, short: "Revoke the role that a user was granted in a project",
		takes: prints | mutates,
		run: func(ctx context.Context, r *request, args []string) error {
			grant := &pb.Grant{User: bare(cairn.KindUser, args[0]), Project: args[1]}
			answer, err := r.RevokeRole(ctx, &pb.RevokeRoleRequest{Mutation: r.mutation(), Grant: grant})
			if err != nil {
				return err
			}
			what := fmt.Sprintf("role of %s in project %s", grantRef(grant), grant.GetProject())
			r.would("revoke the %s", what)
			return r.print(sentence(grantRef(grant), what+" "+r.decided("revoked"), answer))
		},
	})
}

func (a *App) userRoles() *cobra.Command {
	return a.command(spec{
		use: "roles", args: []arg{{"[USER]", completeUsers}}, short: "List your roles; administrators can name a user, or * for all", takes: prints | reads,
		run: func(ctx context.Context, r *request, args []string) error {
			in := &pb.ListRolesRequest{Read: r.read()}
			if len(args) > 0 {
				in.User = bare(cairn.KindUser, args[0])
			}
			for all := []*pb.Grant(nil); ; {
				page, err := r.ListRoles(ctx, in)
				if err != nil {
					return err
				}
				all = append(all, page.GetGrants()...)
				if in.PageToken = page.GetNextPageToken(); in.PageToken == "" {
					return r.print(grantView.list(all, "no roles"))
				}
			}
		},
	})
}
