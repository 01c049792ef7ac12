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

var tokenView = view[*pb.NodeToken]{
	ref: func(t *pb.NodeToken) string { return string(cairn.KindToken) + "/" + t.GetId() },
	columns: []Column[*pb.NodeToken]{
		{Header: "NODE", Cell: func(_ formatter, t *pb.NodeToken) string { return t.GetName() }},
		{Header: "EXPIRES", Cell: func(f formatter, t *pb.NodeToken) string { return f.formatAge(t.GetExpiresAt()) }},
		{Header: "ID", Cell: func(_ formatter, t *pb.NodeToken) string { return t.GetId() }},
	},
}

func (a *App) newNodeTokenCmd() *cobra.Command {
	return a.newParentCommand("token", "Join tokens for new nodes", a.newNodeTokenCreateCmd(), a.newNodeTokenListCmd(), a.newNodeTokenDeleteCmd())
}

func (a *App) newNodeTokenCreateCmd() *cobra.Command {
	in := &pb.CreateNodeTokenRequest{}
	var ttl time.Duration
	var nodeConfig string
	cmd := a.newCommand(commandSpec{
		use: "create", short: "Create a token that lets one machine join",
		long: `Create a token that lets one machine join the cluster, once. The token also tells the machine which cluster
to trust. It is a secret and is shown only once, as the only output on stdout.

` + nodeRootHelp,
		example:  "cairn node token create\ncairn node token create --name n2 --ttl 30m",
		features: withOutput | withDryRun,
		run: func(ctx context.Context, r *runner, _ []string) error {
			return r.callAsNodeRootIfNeeded(ctx, nodeConfig, func(r *runner) error { return createJoinToken(ctx, r, in, ttl) })
		},
	})
	cmd.Flags().StringVar(&in.Name, "name", "", "`NAME` of the new node (default: the machine chooses it)")
	cmd.Flags().Var(newDurationValue(&ttl, time.Hour), "ttl", "how long the token is valid, at most 24h")
	addNodeConfigFlag(cmd, &nodeConfig)
	cmd.Flags().BoolVar(&in.Rejoin, "rejoin", false, "rejoin as the existing node NAME, which has lost its data directory but not its pools")
	return cmd
}

func createJoinToken(ctx context.Context, r *runner, in *pb.CreateNodeTokenRequest, ttl time.Duration) error {
	name, subject := in.GetName(), "a new node"
	if name != "" {
		if err := cairn.CheckName("node", name); err != nil {
			return err
		}
		subject = "node/" + name
	} else if in.GetRejoin() {
		return usagef("node token: --rejoin needs the name of the node, such as --name n2")
	}
	if ttl < time.Second {
		return usagef("node token: --ttl %s: must be at least 1s", ttl)
	}
	in.Mutation, in.TtlSeconds = r.newMutationOptions(), int64(ttl/time.Second)
	resp, err := r.CreateNodeToken(ctx, in)
	if err != nil {
		return err
	}
	var startFlag string
	if r.isPackaged {
		startFlag = " --start"
	}
	switch {
	case in.GetRejoin() && r.printIfDryRun("declare node/%s lost, and create a token for it to rejoin", name):
	case in.GetRejoin():
		r.notef("node/%s is lost until it joins with this token, once, within %s; never start it with its old data directory; on the machine with its pools: cairn node join TOKEN%s",
			name, formatDuration(ttl), startFlag)
	case !r.printIfDryRun("create a token for %s", subject):
		r.notef("the token for %s works once, within %s; on that machine: cairn node join TOKEN%s", subject, formatDuration(ttl), startFlag)
	}
	return r.print(result{
		refs: []string{string(cairn.KindToken) + "/" + resp.GetId()}, messages: []proto.Message{resp},
		text: func(out *bytes.Buffer, _ printer) {
			if resp.GetToken() != "" {
				fmt.Fprintln(out, resp.GetToken())
			}
		},
	})
}

func (a *App) newNodeTokenListCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "list", short: "List the tokens that have not been used", features: withOutput | withStale,
		run: func(ctx context.Context, r *runner, _ []string) error {
			resp, err := r.ListNodeTokens(ctx, &pb.ListNodeTokensRequest{Read: r.readOptions()})
			if err != nil {
				return err
			}
			return r.print(tokenView.newListResult(resp.GetTokens(), "no unused tokens"))
		},
	})
}

func (a *App) newNodeTokenDeleteCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "delete", args: []arg{{"ID", completeTokens}}, short: "Revoke a token", features: withOutput | withDryRun,
		run: func(ctx context.Context, r *runner, args []string) error {
			id := trimKindPrefix(cairn.KindToken, args[0])
			resp, err := r.DeleteNodeToken(ctx, &pb.DeleteNodeTokenRequest{Mutation: r.newMutationOptions(), Id: id})
			if err != nil {
				return err
			}
			ref := string(cairn.KindToken) + "/" + id
			r.printIfDryRun("delete %s", ref)
			return r.print(newMessageResult(ref, ref+" "+r.verbOrDryRunText("deleted"), resp))
		},
	})
}
