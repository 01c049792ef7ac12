package cli

import (
	"bytes"
	"context"
	"fmt"
	"strconv"
	"strings"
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
		{Header: "NAME", Cell: func(_ format, t *pb.ApiToken) string { return t.GetName() }},
		{Header: "USER", Cell: func(_ format, t *pb.ApiToken) string { return t.GetUser() }},
		{Header: "ROLE", Cell: func(_ format, t *pb.ApiToken) string { return t.GetRole() }},
		{Header: "PROJECT", Cell: func(_ format, t *pb.ApiToken) string { return t.GetProject() }},
		{Header: "EXPIRES", Cell: func(f format, t *pb.ApiToken) string {
			if at, err := time.Parse(time.RFC3339, t.GetExpiresAt()); err == nil && !f.exact && !at.After(f.now) {
				return "expired"
			}
			return f.age(t.GetExpiresAt())
		}},
		{Header: "ID", Cell: func(_ format, t *pb.ApiToken) string { return t.GetId() }},
	},
}

func (a *App) userToken() *cobra.Command {
	return a.group("token", "API tokens, for JSON over HTTPS", a.userTokenCreate(), a.userTokenList(), a.userTokenDelete())
}

func (a *App) userTokenCreate() *cobra.Command {
	token, ttl := &pb.ApiToken{}, ""
	cmd := a.command(spec{
		use: "create", args: []arg{{name: "NAME"}}, short: "Create an API token",
		long: `Create a bearer token for the JSON API at https://NODE:PORT/v1/. The token is a secret and is shown only once, as the only
output on stdout.

The token acts as its user, within --role and --project. It stops working when it expires, when it or its user is deleted,
and while the user's certificate has expired.`,
		example: "TOKEN=$(cairn user token create ci --role member --project team-a --ttl 30d)",
		takes:   prints | mutates,
		run: func(ctx context.Context, r *request, args []string) error {
			seconds, err := parseTokenTTL(ttl)
			if err != nil {
				return err
			}
			token.Name = args[0]
			answer, err := r.CreateToken(ctx, &pb.CreateTokenRequest{Mutation: r.mutation(), Token: token, TtlSeconds: seconds})
			if err != nil {
				return err
			}
			created := answer.GetToken()
			about := fmt.Sprintf("token %s of user %s with role %s, valid until %s", created.GetName(), created.GetUser(), created.GetRole(), format{}.clock(created.GetExpiresAt()))
			if !r.would("create %s", about) {
				r.notef("%s; it is shown only once", about)
			}
			return r.print(result{
				refs: []string{apiTokenRef(created.GetId())}, messages: []proto.Message{answer},
				text: func(out *bytes.Buffer, _ printer) {
					if answer.GetSecret() != "" {
						out.WriteString(answer.GetSecret() + "\n")
					}
				},
			})
		},
	})
	cmd.Flags().StringVar(&token.Role, "role", "", "highest role of the token (default: the user's)")
	cmd.Flags().StringVar(&token.Project, "project", "", "the only project in which the token is valid (default: all of the user's)")
	cmd.Flags().StringVar(&ttl, "ttl", "90d", "how long the token is valid, such as 12h or 30d; at most 3650d")
	a.userFlag(cmd, &token.User, "the user that the token acts as, for administrators (default: you)")
	mustComplete(cmd, "role", cobra.FixedCompletions(roles, cobra.ShellCompDirectiveNoFileComp))
	mustComplete(cmd, "project", a.completeFlag(completeProjects))
	return cmd
}

func (a *App) userFlag(cmd *cobra.Command, user *string, usage string) {
	cmd.Flags().StringVar(user, "user", "", usage)
	mustComplete(cmd, "user", a.completeFlag(completeUsers))
}

// parseTokenTTL returns the seconds of a duration, which may be a number of days.
func parseTokenTTL(text string) (int64, error) {
	const day, maxDays = 24 * time.Hour, 3650
	ttl, err := time.ParseDuration(text)
	if count, isDays := strings.CutSuffix(text, "d"); isDays {
		var days uint64
		days, err = strconv.ParseUint(count, 10, 16)
		ttl = time.Duration(days) * day
	}
	if err != nil || ttl < time.Second || ttl > maxDays*day {
		return 0, usagef("--ttl %.40q: want a time such as 12h or 30d, from 1s to %dd", text, maxDays)
	}
	return int64(ttl / time.Second), nil
}

func (a *App) userTokenList() *cobra.Command {
	in := &pb.ListTokensRequest{}
	cmd := a.command(spec{
		use: "list", short: "List API tokens", takes: prints | reads,
		run: func(ctx context.Context, r *request, _ []string) error {
			var all []*pb.ApiToken
			for in.Read = r.read(); ; {
				page, err := r.ListTokens(ctx, in)
				if err != nil {
					return err
				}
				all = append(all, page.GetTokens()...)
				if in.PageToken = page.GetNextPageToken(); in.PageToken == "" {
					return r.print(apiTokenView.list(all, "no API tokens"))
				}
			}
		},
	})
	a.userFlag(cmd, &in.User, "another user, or * for all, for administrators (default: you)")
	return cmd
}

func (a *App) userTokenDelete() *cobra.Command {
	in := &pb.DeleteTokenRequest{}
	cmd := a.command(spec{
		use: "delete", args: []arg{{name: "NAME"}}, short: "Revoke an API token, by name or ID, and the tokens that were created with it", takes: prints | mutates,
		run: func(ctx context.Context, r *request, args []string) error {
			in.Mutation, in.Name = r.mutation(), bare(cairn.KindAPIToken, args[0])
			answer, err := r.DeleteToken(ctx, in)
			if err != nil {
				return err
			}
			ref := apiTokenRef(answer.GetId())
			r.would("delete %s", ref)
			return r.print(sentence(ref, ref+" "+r.decided("deleted"), answer))
		},
	})
	a.userFlag(cmd, &in.User, "the user of the token, for administrators (default: you)")
	return cmd
}
