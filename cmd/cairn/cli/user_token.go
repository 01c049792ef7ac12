package cli

import (
	"bytes"
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func apiTokenRef(id string) string { return string(cairn.KindAPIToken) + "/" + id }

var apiTokenView = view[*pb.ApiToken]{
	ref: func(t *pb.ApiToken) string { return apiTokenRef(t.GetId()) },
	columns: []Column[*pb.ApiToken]{
		{Header: "NAME", Cell: func(_ formatter, t *pb.ApiToken) string { return t.GetName() }},
		{Header: "USER", Cell: func(_ formatter, t *pb.ApiToken) string { return t.GetUser() }},
		{Header: "ROLE", Cell: func(_ formatter, t *pb.ApiToken) string { return t.GetRole() }},
		{Header: "PROJECT", Cell: func(_ formatter, t *pb.ApiToken) string { return t.GetProject() }},
		{Header: "EXPIRES", Cell: func(f formatter, t *pb.ApiToken) string {
			if at, err := time.Parse(time.RFC3339, t.GetExpiresAt()); err == nil && !f.exact && !at.After(f.now) {
				return "expired"
			}
			return f.formatAge(t.GetExpiresAt())
		}},
		{Header: "ID", Cell: func(_ formatter, t *pb.ApiToken) string { return t.GetId() }},
	},
}

func (a *App) newUserTokenCmd() *cobra.Command {
	return a.newParentCommand("token", "API tokens, for JSON over HTTPS", a.newUserTokenCreateCmd(), a.newUserTokenListCmd(), a.newUserTokenDeleteCmd())
}

func (a *App) newUserTokenCreateCmd() *cobra.Command {
	token, ttl := &pb.ApiToken{}, ""
	cmd := a.newCommand(commandSpec{
		use: "create", args: []arg{{name: "NAME"}}, short: "Create an API token",
		long: `Create a bearer token for the JSON API at https://NODE:PORT/v1/. The token is a secret and is shown only once, as the only
output on stdout.

The token acts as its user, within --role and --project. It stops working when it expires, when it or its user is deleted,
and while the user's certificate has expired.`,
		example:      "TOKEN=$(cairn user token create ci --role member --project team-a --ttl 30d)",
		features:     withOutput | withDryRun,
		namedProject: func([]string) string { return token.GetProject() },
		run: func(ctx context.Context, r *runner, args []string) error {
			seconds, err := parseTokenTTL(ttl)
			if err != nil {
				return err
			}
			token.Name = args[0]
			resp, err := r.CreateToken(ctx, &pb.CreateTokenRequest{Mutation: r.newMutationOptions(), Token: token, TtlSeconds: seconds})
			if err != nil {
				return err
			}
			created := resp.GetToken()
			summary := fmt.Sprintf("token %s of user %s with role %s, valid until %s", created.GetName(), created.GetUser(), created.GetRole(), formatter{}.formatTime(created.GetExpiresAt()))
			if !r.printIfDryRun("create %s", summary) {
				r.notef("%s; it is shown only once", summary)
			}
			return r.print(result{
				refs: []string{apiTokenRef(created.GetId())}, messages: []proto.Message{resp},
				text: func(out *bytes.Buffer, _ printer) {
					if resp.GetSecret() != "" {
						out.WriteString(resp.GetSecret() + "\n")
					}
				},
			})
		},
	})
	cmd.Flags().StringVar(&token.Role, "role", "", "highest role of the token (default: the user's)")
	cmd.Flags().StringVar(&token.Project, "project", "", "the only project in which the token is valid (default: all of the user's)")
	cmd.Flags().StringVar(&ttl, "ttl", "90d", "how long the token is valid, such as 12h or 30d; at most 3650d")
	a.addUserFlag(cmd, &token.User, "the user that the token acts as, for administrators (default: you)")
	mustRegisterCompletion(cmd, "role", cobra.FixedCompletions(roles, cobra.ShellCompDirectiveNoFileComp))
	mustRegisterCompletion(cmd, "project", a.completeFlag(completeProjects))
	return cmd
}

func (a *App) addUserFlag(cmd *cobra.Command, user *string, usage string) {
	cmd.Flags().StringVar(user, "user", "", usage)
	mustRegisterCompletion(cmd, "user", a.completeFlag(completeUsers))
}

// parseTokenTTL parses a duration, which may be in days ("30d"), and returns it in seconds.
func parseTokenTTL(text string) (int64, error) {
	const day, maxDays = 24 * time.Hour, 3650
	ttl, err := cairn.ParseDuration(text)
	if err != nil || ttl < time.Second || ttl > maxDays*day {
		return 0, usagef("--ttl %.40q: want a time such as 12h or 30d, from 1s to %dd", text, maxDays)
	}
	return int64(ttl / time.Second), nil
}

func (a *App) newUserTokenListCmd() *cobra.Command {
	in := &pb.ListTokensRequest{}
	cmd := a.newCommand(commandSpec{
		use: "list", short: "List API tokens", features: withOutput | withStale,
		run: func(ctx context.Context, r *runner, _ []string) error {
			var all []*pb.ApiToken
			for in.Read = r.readOptions(); ; {
				page, err := r.ListTokens(ctx, in)
				if err != nil {
					return err
				}
				all = append(all, page.GetTokens()...)
				if in.PageToken = page.GetNextPageToken(); in.PageToken == "" {
					return r.print(apiTokenView.newListResult(all, "no API tokens"))
				}
			}
		},
	})
	a.addUserFlag(cmd, &in.User, "another user, or * for all, for administrators (default: you)")
	return cmd
}

func (a *App) newUserTokenDeleteCmd() *cobra.Command {
	in := &pb.DeleteTokenRequest{}
	cmd := a.newCommand(commandSpec{
		use: "delete", args: []arg{{name: "NAME"}}, short: "Revoke an API token, by name or ID, and the tokens that were created with it", features: withOutput | withDryRun,
		run: func(ctx context.Context, r *runner, args []string) error {
			in.Mutation, in.Name = r.newMutationOptions(), trimKindPrefix(cairn.KindAPIToken, args[0])
			resp, err := r.DeleteToken(ctx, in)
			if err != nil {
				return err
			}
			ref := apiTokenRef(resp.GetId())
			r.printIfDryRun("delete %s", ref)
			return r.print(newMessageResult(ref, ref+" "+r.verbOrDryRunText("deleted"), resp))
		},
	})
	a.addUserFlag(cmd, &in.User, "the user of the token, for administrators (default: you)")
	return cmd
}
