package cli

import (
	"bytes"
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var nodeView = view[*pb.Node]{
	ref: func(n *pb.Node) string { return string(cairn.KindNode) + "/" + n.GetName() },
	columns: []Column[*pb.Node]{
		{Header: "NAME", Cell: func(_ format, n *pb.Node) string { return n.GetName() }},
		{Header: "STATE", Cell: func(_ format, n *pb.Node) string { return nodeState(n) }},
		{Header: "ROLE", Cell: func(_ format, n *pb.Node) string { return n.GetRaftRole() }},
		{Header: "ZONE", Cell: func(_ format, n *pb.Node) string { return n.GetZone() }},
		{Header: "ADDRESS", Cell: func(_ format, n *pb.Node) string { return n.GetAddress() }},
		{Header: "REPLICAS", Cell: func(_ format, n *pb.Node) string { return number(n.GetReplicas()) }},
		{Header: "AGE", Cell: func(f format, n *pb.Node) string { return f.age(n.GetJoinedAt()) }},
		{Header: "HTTP", Wide: true, Cell: func(_ format, n *pb.Node) string { return n.GetHttpAddress() }},
		{Header: "COMMANDS", Wide: true, Cell: func(_ format, n *pb.Node) string { return number(n.GetCommandVersion()) }},
		{Header: "LABELS", Wide: true, Cell: func(_ format, n *pb.Node) string { return pairs(n.GetLabels()) }},
		{Header: "ID", Wide: true, Cell: func(_ format, n *pb.Node) string { return n.GetId() }},
		{Header: "VERSION", Wide: true, Cell: func(_ format, n *pb.Node) string { return n.GetVersion() }},
		healthColumn[*pb.Node](),
		conditionsColumn[*pb.Node](),
	},
}

func nodeState(n *pb.Node) string {
	if n.GetLost() {
		return "lost"
	}
	if n.GetDraining() {
		return n.GetState() + ", draining"
	}
	return n.GetState()
}

var nodeArg = arg{"NODE", completeNodes}

func (a *App) node() *cobra.Command {
	return a.group("node", "Nodes of the cluster",
		a.nodeToken(), a.nodeJoin(), a.nodeList(), a.nodeShow(), a.nodeDrain(), a.nodeLeave(), a.nodeRemove(), a.nodeOkToStop())
}

func (a *App) nodeList() *cobra.Command {
	return a.command(spec{
		use: "list", short: "List the nodes", takes: prints | reads,
		run: func(ctx context.Context, r *request, _ []string) error {
			answer, err := r.ListNodes(ctx, &pb.ListNodesRequest{Read: r.read()})
			if err != nil {
				return err
			}
			return r.print(nodeView.list(answer.GetNodes(), "no nodes"))
		},
	})
}

func (a *App) nodeShow() *cobra.Command {
	return a.command(spec{
		use: "show", args: []arg{nodeArg}, short: "Show a node and its pools", takes: prints | reads,
		run: func(ctx context.Context, r *request, args []string) error {
			answer, err := r.GetNode(ctx, &pb.GetNodeRequest{Node: bare(cairn.KindNode, args[0]), Read: r.read()})
			if err != nil {
				return err
			}
			res := nodeView.detail(answer.GetNode())
			res.messages = []proto.Message{answer}
			lines := res.text
			res.text = func(out *bytes.Buffer, p printer) {
				lines(out, p)
				out.WriteByte('\n')
				poolView.table(out, p, answer.GetPools())
			}
			return r.print(res)
		},
	})
}

func (a *App) nodeDrain() *cobra.Command {
	var undo bool
	cmd := a.command(spec{
		use: "drain", args: []arg{nodeArg}, short: "Move everything that a node serves to other nodes",
		long: `Move everything that a node serves to other nodes, and place no new replicas there. Shares with a standby in sync are promoted
there, a few at a time and without loss; clients cannot write for about a second. Shares without another replica are moved as
by cairn share move, two at a time. Standbys stay on the node.

The command returns at once and lists what is still on the node and what cannot leave it. Such a share stays there and is
served as before: cairn replica list says what it waits for. The exit code is 5 then, and the other shares still leave.
When cairn node ok-to-stop agrees, you can switch the machine off.
--undo allows new replicas on the node again, but moves nothing back.`,
		takes: prints | mutates,
		run: func(ctx context.Context, r *request, args []string) error {
			answer, err := r.drain(ctx, bare(cairn.KindNode, args[0]), undo)
			if err != nil {
				return err
			}
			if undo {
				r.would("allow new replicas on node/%s again", answer.GetNode().GetName())
			} else {
				r.would("move everything that node/%s serves to other nodes, and place no new replicas there", answer.GetNode().GetName())
				if shares := answer.GetShares(); len(shares) > 0 {
					r.notef("node/%s still holds %s", answer.GetNode().GetName(), countShares(shares))
				}
				for _, why := range answer.GetStaying() {
					r.notef("%s", why)
				}
			}
			if err := r.print(nodeView.row(answer.GetNode())); err != nil || len(answer.GetStaying()) == 0 {
				return err
			}
			return refusef("node/%s: cannot be drained completely; the shares above stay there until their problems are fixed", answer.GetNode().GetName())
		},
	})
	cmd.Flags().BoolVar(&undo, "undo", false, "allow new replicas there again")
	return cmd
}

func (r *request) drain(ctx context.Context, node string, undo bool) (*pb.DrainNodeResponse, error) {
	return r.DrainNode(ctx, &pb.DrainNodeRequest{Mutation: r.mutation(), Node: node, Undo: undo})
}

// countShares is "2 shares: docs, media".
func countShares(names []string) string {
	if len(names) == 1 {
		return "1 share: " + names[0]
	}
	count, more := len(names), 0
	if _, err := fmt.Sscanf(names[count-1], "and %d more", &more); err == nil {
		count += more - 1
	}
	return fmt.Sprintf("%d shares: %s", count, strings.Join(names, ", "))
}

func (a *App) nodeLeave() *cobra.Command {
	return a.command(spec{
		use: "leave", args: []arg{nodeArg}, short: "Remove an empty node from the cluster",
		long: `Drain a node and remove it from the cluster. The command refuses if the node still has replicas, and names their shares. You
can run it on any machine. The server on the node stops by itself; to join again, the machine needs a new token.

To empty a node without interrupting clients:

  cairn node drain NODE             moves everything that the node serves
  cairn replica remove SHARE NODE   for each replica that is still there`,
		takes: prints | mutates,
		run: func(ctx context.Context, r *request, args []string) error {
			return leave(ctx, r, bare(cairn.KindNode, args[0]))
		},
	})
}

// leave looks first without changing anything. Then it drains, so that nothing can be placed between the last look and the
// removal; what was placed before that takes the drain back.
func leave(ctx context.Context, r *request, name string) error {
	try, err := r.DrainNode(ctx, &pb.DrainNodeRequest{Mutation: &pb.Mutation{DryRun: true}, Node: name})
	if err != nil {
		return err
	}
	if len(try.GetShares()) > 0 {
		return holds(try)
	}
	answer, err := r.drain(ctx, name, false)
	if err != nil {
		return err
	}
	if len(answer.GetShares()) > 0 {
		if _, err := r.drain(ctx, name, true); err != nil {
			return fmt.Errorf("%w; it is still draining, because undoing that failed: %w", holds(answer), err)
		}
		return holds(answer)
	}
	return removeNode(ctx, r, answer.GetNode(), false)
}

// holds is why a node cannot leave.
func holds(answer *pb.DrainNodeResponse) error {
	name := answer.GetNode().GetName()
	return fmt.Errorf("node/%s: holds %s: %w; how to empty a node: cairn node leave --help", name, countShares(answer.GetShares()), cairn.ErrInUse)
}

func (a *App) nodeRemove() *cobra.Command {
	var force bool
	cmd := a.command(spec{
		use: "remove", args: []arg{nodeArg}, short: "Remove a node from the cluster, even if it is down",
		long: `Remove a node from the cluster, even if it does not answer. The command refuses if the node has replicas. --force removes
them, too: shares that have no other replica are lost, and the command names them. Use it only for nodes that never come back.
It asks for confirmation; without a terminal, pass --yes. The data on the node's disks does not change.`,
		takes: prints | mutates | destroys,
		run: func(ctx context.Context, r *request, args []string) error {
			name := bare(cairn.KindNode, args[0])
			if force {
				if err := r.confirm(ctx, true, "node/%s will be removed, and shares without a replica elsewhere will be lost", name); err != nil {
					return err
				}
			}
			answer, err := r.GetNode(ctx, &pb.GetNodeRequest{Node: name})
			if err != nil {
				return err
			}
			return removeNode(ctx, r, answer.GetNode(), force)
		},
	})
	cmd.Flags().BoolVar(&force, "force", false, "even if the node has the only replica of shares, which are then lost")
	return cmd
}

func removeNode(ctx context.Context, r *request, node *pb.Node, force bool) error {
	answer, err := r.RemoveNode(ctx, &pb.RemoveNodeRequest{Mutation: r.mutation(), Node: node.GetId(), Force: force})
	if err != nil {
		return err
	}
	ref := nodeView.ref(node)
	lost := ""
	if shares := answer.GetLostShares(); len(shares) > 0 {
		lost = ", with the only replica of " + countShares(shares)
	}
	r.would("remove %s%s", ref, lost)
	if lost != "" && !r.flags.change.dryRun {
		r.notef("%s is removed%s", ref, lost)
	}
	return r.print(sentence(ref, ref+" "+r.decided("removed"), answer))
}

// decided is how a command that is done with its answer reports.
func (r *request) decided(verb string) string {
	if r.flags.change.dryRun {
		return "unchanged (dry run)"
	}
	return verb
}

func (a *App) nodeOkToStop() *cobra.Command {
	return a.command(spec{
		use: "ok-to-stop", args: []arg{nodeArg}, short: "Check whether a node can be stopped without harm",
		long:  "Check whether stopping a node now would cost the quorum or interrupt shares. Exit code 0 means that it is safe, 5 that it is not.",
		takes: prints,
		run: func(ctx context.Context, r *request, args []string) error {
			name := bare(cairn.KindNode, args[0])
			answer, err := r.CheckNodeStop(ctx, &pb.CheckNodeStopRequest{Node: name})
			if err != nil {
				return err
			}
			ref := string(cairn.KindNode) + "/" + name
			line := ref + " can be stopped"
			if !answer.GetOk() {
				line = strings.Join(answer.GetReasons(), "\n")
			}
			if err := r.print(sentence(ref, line, answer)); err != nil {
				return err
			}
			if !answer.GetOk() {
				return refusef("%s: is not safe to stop now; %s", ref, strings.Join(answer.GetReasons(), "; "))
			}
			return nil
		},
	})
}
