package cli

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

func shareServerRef(s *pb.ShareServer) string { return kindRef(cairn.KindShareServer, s.GetName()) }

var shareServerView = view[*pb.ShareServer]{
	ref: shareServerRef,
	columns: []Column[*pb.ShareServer]{
		{Header: "NAME", Cell: func(_ formatter, s *pb.ShareServer) string { return s.GetName() }},
		{Header: "NETWORK", Cell: func(_ formatter, s *pb.ShareServer) string { return s.GetNetwork() }},
		{Header: "STATUS", Cell: func(_ formatter, s *pb.ShareServer) string { return formatStatus(s.GetStatus(), s.GetFault()) }},
		{Header: "NODE", Cell: func(_ formatter, s *pb.ShareServer) string { return s.GetNode() }},
		{Header: "ADDRESSES", Cell: func(_ formatter, s *pb.ShareServer) string { return strings.Join(s.GetAddresses(), "\n") }},
		{Header: "SHARES", Cell: func(_ formatter, s *pb.ShareServer) string { return formatInt(len(s.GetShares())) }},
		{Header: "AGE", Cell: func(f formatter, s *pb.ShareServer) string { return f.formatAge(s.GetCreatedAt()) }},
		healthColumn[*pb.ShareServer](),
		{Header: "DNS-NAME", Wide: true, Cell: func(_ formatter, s *pb.ShareServer) string { return s.GetDnsName() }},
		{Header: "SERVES", Wide: true, Cell: func(_ formatter, s *pb.ShareServer) string {
			return strings.Join(mapToStrings(s.GetShares(), formatServedShare), "\n")
		}},
		{Header: "FAILOVER", Wide: true, Cell: func(_ formatter, s *pb.ShareServer) string { return s.GetFailover() }},
		{Header: "MANAGED", Wide: true, Cell: func(_ formatter, s *pb.ShareServer) string { return formatBool(s.GetManaged()) }},
		{Header: "MOVE", Wide: true, Cell: func(_ formatter, s *pb.ShareServer) string { return sanitizeLine(formatServerMove(s.GetMove())) }},
		{Header: "FAULT", Wide: true, Cell: func(_ formatter, s *pb.ShareServer) string { return formatFault(s.GetFault()) }},
		conditionsColumn[*pb.ShareServer](),
		{Header: "PROJECT", Wide: true, Cell: func(_ formatter, s *pb.ShareServer) string { return s.GetProject() }},
		{Header: "ID", Wide: true, Cell: func(_ formatter, s *pb.ShareServer) string { return s.GetId() }},
	},
}

func formatServedShare(s *pb.ServedShare) string {
	if s.GetDeleted() {
		return s.GetName() + " (deleted)"
	}
	return s.GetName()
}

func formatServerMove(m *pb.ServerMove) string {
	if m == nil {
		return ""
	}
	text := fmt.Sprintf("move to %s %s", m.GetTarget(), m.GetState())
	if m.GetState() == string(cairn.TaskRunning) {
		text = fmt.Sprintf("moving to %s, %s, %d%%", m.GetTarget(), m.GetStep(), m.GetPercent())
	}
	if m.GetFault() != nil {
		text += ": " + cairn.TrimSentinels(m.GetFault().GetMessage())
	}
	return text
}

var serverArg = arg{"SERVER", completeShareServers}

func (r *runner) getShareServer(ctx context.Context, name string) (*pb.ShareServer, error) {
	resp, err := r.client.ShareServers().GetShareServer(ctx, &pb.GetShareServerRequest{Server: trimKindPrefix(cairn.KindShareServer, name), Read: r.readOptions()})
	return resp.GetServer(), err
}

func (r *runner) listShareServers(ctx context.Context, network, node string) ([]*pb.ShareServer, error) {
	return listAllPages(func(token string) ([]*pb.ShareServer, string, error) {
		resp, err := r.client.ShareServers().ListShareServers(ctx, &pb.ListShareServersRequest{Network: network, Node: node, Read: r.readOptions(), PageToken: token})
		return resp.GetServers(), resp.GetNextPageToken(), err
	})
}

func completeShareServers(ctx context.Context, r *runner, _ []string) ([]string, error) {
	servers, err := r.listShareServers(ctx, "", "")
	return mapToStrings(servers, (*pb.ShareServer).GetName), err
}

func (a *App) newShareServerCmd() *cobra.Command {
	return a.newParentCommand("share-server", "File servers of projects, and the servers of share networks",
		a.newShareServerCreateCmd(), a.newShareServerListCmd(), a.newShareServerShowCmd(), a.newShareServerMoveCmd(), a.newShareServerCutOverCmd(), a.newShareServerCancelCmd(),
		a.newShareServerManageCmd(), a.newShareServerUnmanageCmd(), a.newShareServerDeleteCmd())
}

func (a *App) newShareServerListCmd() *cobra.Command {
	var network, node string
	cmd := a.newCommand(commandSpec{
		use: "list", short: "List share servers", features: withOutput | withProject | withStale,
		long: "List the share servers of a project; --project '*' lists those of all projects.",
		run: func(ctx context.Context, r *runner, _ []string) error {
			servers, err := r.listShareServers(ctx, trimKindPrefix(cairn.KindShareNetwork, network), trimKindPrefix(cairn.KindNode, node))
			if err != nil {
				return err
			}
			return r.print(shareServerView.newListResult(servers, r.appendProjectName("no share servers")))
		},
	})
	a.addNetworkFlag(cmd, &network, "only the servers of this share network")
	cmd.Flags().StringVar(&node, "node", "", "only the servers on this node")
	mustRegisterCompletion(cmd, "node", a.completeFlag(completeNodes))
	return cmd
}

func (a *App) newShareServerShowCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "show", args: []arg{serverArg}, short: "Show a share server with its shares and its move", features: withOutput | withStale,
		run: func(ctx context.Context, r *runner, args []string) error {
			server, err := r.getShareServer(ctx, args[0])
			if err != nil {
				return err
			}
			return r.print(shareServerView.newDetailResult(server))
		},
	})
}

func (a *App) newShareServerMoveCmd() *cobra.Command {
	in, isCheck := &pb.MoveShareServerRequest{}, false
	cmd := a.newCommand(commandSpec{
		use: "move", args: []arg{serverArg}, short: "Move a share server with its shares and addresses to another node",
		long: `Move a share server with its shares, addresses and machine account to another node, while clients use it. Shares without a
replica on that node are copied first. Then all shares switch together, and clients reconnect to the same addresses. Without
--to, the cluster chooses the node that needs the least data copied.

The move continues if you interrupt this command. cairn share-server show shows its progress.`,
		example: `
cairn share-server move files --to n2 --check
cairn share-server move files --to n2 --hold
cairn share-server cut-over files`,
		features: withOutput | withDryRun | withWait,
		run: func(ctx context.Context, r *runner, args []string) error {
			r.flags.change.dryRun = r.flags.change.dryRun || isCheck
			in.Mutation, in.Server = r.newMutationOptions(), trimKindPrefix(cairn.KindShareServer, args[0])
			if in.Node = trimKindPrefix(cairn.KindNode, in.GetNode()); strings.Contains(in.GetNode(), "/") {
				in.Node, in.Pool = "", trimKindPrefix(cairn.KindPool, in.GetNode())
			}
			resp, err := r.client.ShareServers().MoveShareServer(ctx, in)
			if err != nil {
				return err
			}
			if r.printIfDryRun("move %s to node %s", shareServerRef(resp.GetServer()), resp.GetNode()) {
				for _, c := range resp.GetCopies() {
					r.notef("would copy share/%s (%s) to %s", c.GetShare(), cairn.FormatSize(c.GetSize()), c.GetPool())
				}
			}
			return r.waitForMoveAndPrint(ctx, resp.GetServer())
		},
	})
	cmd.Flags().StringVar(&in.Node, "to", "", "destination `NODE`, or NODE/POOL to choose the pool of the copies")
	cmd.Flags().BoolVar(&isCheck, "check", false, "show whether the move is possible and what it copies; the same as --dry-run")
	cmd.Flags().BoolVar(&in.Hold, "hold", false, "keep the destination in sync until you run cairn share-server cut-over")
	mustRegisterCompletion(cmd, "to", a.completeFlag(completeNodes))
	return cmd
}

func (a *App) newShareServerCutOverCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "cut-over", args: []arg{serverArg}, short: "Complete a move that was started with --hold", features: withOutput | withDryRun | withWait,
		run: func(ctx context.Context, r *runner, args []string) error {
			in := &pb.CutOverShareServerRequest{Mutation: r.newMutationOptions(), Server: trimKindPrefix(cairn.KindShareServer, args[0])}
			resp, err := r.client.ShareServers().CutOverShareServer(ctx, in)
			if err != nil {
				return err
			}
			r.printIfDryRun("let node %s take over %s", resp.GetServer().GetMove().GetTarget(), shareServerRef(resp.GetServer()))
			return r.waitForMoveAndPrint(ctx, resp.GetServer())
		},
	})
}

func (a *App) newShareServerCancelCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "cancel", args: []arg{serverArg}, short: "Cancel a move before the destination takes over", features: withOutput | withDryRun,
		long: "Cancel a move before the destination takes over. The copies that the move has made are removed.",
		run: func(ctx context.Context, r *runner, args []string) error {
			in := &pb.CancelShareServerMoveRequest{Mutation: r.newMutationOptions(), Server: trimKindPrefix(cairn.KindShareServer, args[0])}
			resp, err := r.client.ShareServers().CancelShareServerMove(ctx, in)
			if err != nil {
				return err
			}
			r.printIfDryRun("cancel the move of %s", shareServerRef(resp.GetServer()))
			return r.print(shareServerView.newRowResult(resp.GetServer()))
		},
	})
}

func (a *App) newShareServerManageCmd() *cobra.Command {
	in := &pb.ManageShareServerRequest{Failover: string(cairn.FailoverManual)}
	cmd := a.newCommand(commandSpec{
		use: "manage", args: []arg{networkArg, nodeArg}, short: "Create a share server with a chosen name and address",
		long: `Create a share server without shares, which is not deleted for being unused. With the name and the address of a file server
that it replaces, clients need no changes. Stop that file server first: Cairn adopts no running process or namespace.
Then add its data with cairn share manage --server.`,
		example:  "cairn share-server manage office n1 --name files --address 10.0.0.5",
		features: withOutput | withProject | withDryRun | withWait,
		run: func(ctx context.Context, r *runner, args []string) error {
			in.Mutation, in.Network, in.Node = r.newMutationOptions(), trimKindPrefix(cairn.KindShareNetwork, args[0]), trimKindPrefix(cairn.KindNode, args[1])
			resp, err := r.client.ShareServers().ManageShareServer(ctx, in)
			if err != nil {
				return err
			}
			r.printIfDryRun("create %s", shareServerRef(resp.GetServer()))
			server, err := r.waitForServer(ctx, resp.GetServer())
			if err != nil {
				return err
			}
			return r.print(shareServerView.newRowResult(server))
		},
	})
	cmd.Flags().StringVar(&in.Name, "name", "", "host name of up to 15 characters (default: generated)")
	cmd.Flags().StringArrayVar(&in.Addresses, "address", nil, "`ADDRESS` in the subnet, also outside its allocation range; may be repeated for IPv6")
	cmd.Flags().Var(&enumFlag{&in.Failover, []string{string(cairn.FailoverManual), string(cairn.FailoverAuto)}}, "failover", "`POLICY` of the share types that it serves: manual or auto")
	return cmd
}

func (a *App) newShareServerUnmanageCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "unmanage", args: []arg{serverArg}, short: "Remove a share server, but keep its machine account", features: withOutput | withDryRun | withWait,
		long: `Stop and remove a share server that has no shares, but keep its machine account in the directory, for a file server that
replaces it. This needs no domain controller, so it also completes a deletion that cannot reach one. A member can use
it only for that.`,
		run: func(ctx context.Context, r *runner, args []string) error {
			in := &pb.UnmanageShareServerRequest{Mutation: r.newMutationOptions(), Server: trimKindPrefix(cairn.KindShareServer, args[0])}
			resp, err := r.client.ShareServers().UnmanageShareServer(ctx, in)
			if err != nil {
				return err
			}
			return r.waitForRemovalAndPrint(ctx, in.GetServer(), resp)
		},
	})
}

func (a *App) newShareServerDeleteCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "delete", args: []arg{serverArg}, short: "Delete a share server that has no shares", features: withOutput | withDryRun | withWait,
		long: "Delete a share server that has no shares, and its machine account. Unused servers are also deleted automatically.",
		run: func(ctx context.Context, r *runner, args []string) error {
			in := &pb.DeleteShareServerRequest{Mutation: r.newMutationOptions(), Server: trimKindPrefix(cairn.KindShareServer, args[0])}
			resp, err := r.client.ShareServers().DeleteShareServer(ctx, in)
			if err != nil {
				return err
			}
			return r.waitForRemovalAndPrint(ctx, in.GetServer(), resp)
		},
	})
}

// removalResponse is the response to a request that removes a share server.
type removalResponse interface {
	proto.Message
	GetId() string
}

func (r *runner) waitForRemovalAndPrint(ctx context.Context, name string, resp removalResponse) error {
	ref := kindRef(cairn.KindShareServer, name)
	r.printIfDryRun("remove %s", ref)
	if _, err := r.waitForServer(ctx, &pb.ShareServer{Id: resp.GetId(), Name: name}); err != nil && !errors.Is(err, cairn.ErrNotFound) {
		return err
	}
	return r.print(newMessageResult(ref, ref+" "+r.taskOutcomeText("removed", "is being removed"), resp))
}
