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
		{Header: "NAME", Cell: func(_ formatter, n *pb.Node) string { return n.GetName() }},
		{Header: "STATE", Cell: func(_ formatter, n *pb.Node) string { return formatNodeState(n) }},
		{Header: "ROLE", Cell: func(_ formatter, n *pb.Node) string { return formatNodeRole(n) }},
		{Header: "ZONE", Cell: func(_ formatter, n *pb.Node) string { return n.GetZone() }},
		{Header: "ADDRESS", Cell: func(_ formatter, n *pb.Node) string { return n.GetAddress() }},
		{Header: "REPLICAS", Cell: func(_ formatter, n *pb.Node) string { return formatInt(n.GetReplicas()) }},
		{Header: "AGE", Cell: func(f formatter, n *pb.Node) string { return f.formatAge(n.GetJoinedAt()) }},
		{Header: "HTTP", Wide: true, Cell: func(_ formatter, n *pb.Node) string { return n.GetHttpAddress() }},
		{Header: "COMMANDS", Wide: true, Cell: func(_ formatter, n *pb.Node) string { return formatInt(n.GetCommandVersion()) }},
		{Header: "LABELS", Wide: true, Cell: func(_ formatter, n *pb.Node) string { return formatPairs(n.GetLabels()) }},
		{Header: "ID", Wide: true, Cell: func(_ formatter, n *pb.Node) string { return n.GetId() }},
		{Header: "VERSION", Wide: true, Cell: func(_ formatter, n *pb.Node) string { return n.GetVersion() }},
		healthColumn[*pb.Node](),
		conditionsColumn[*pb.Node](),
		{Header: "NETWORKS", Wide: true, Cell: func(_ formatter, n *pb.Node) string {
			return strings.Join(mapToStrings(n.GetPhysicalNetworks(), func(p *pb.PhysicalNetwork) string { return p.GetName() + ":" + strings.Join(p.GetKinds(), "+") }), "\n")
		}},
		{Header: "MAINTENANCE UNTIL", Wide: true, Cell: func(f formatter, n *pb.Node) string { return f.formatTime(n.GetMaintenanceUntil()) }},
	},
}

func formatNodeState(n *pb.Node) string {
	if n.GetLost() {
		return "lost"
	}
	state := n.GetState()
	if n.GetRetiring() {
		state += ", retiring"
	} else if n.GetDraining() {
		state += ", draining"
	}
	if n.GetMaintenanceUntil() != "" {
		state += ", maintenance"
	}
	return state
}

func formatNodeRole(n *pb.Node) string {
	switch {
	case !n.GetWitness():
		return n.GetRaftRole()
	case n.GetRaftRole() == "voter":
		return "witness"
	}
	return "witness, non-voter"
}

var nodeArg = arg{"NODE", completeNodes}

func (a *App) newNodeCmd() *cobra.Command {
	return a.newParentCommand("node", "Nodes of the cluster",
		a.newNodeTokenCmd(), a.newNodeJoinCmd(), a.newNodeListCmd(), a.newNodeShowCmd(), a.newNodeDrainCmd(), a.newNodeMaintenanceCmd(), a.newNodeRetireCmd(), a.newNodeLeaveCmd(), a.newNodeRemoveCmd(), a.newNodeOkToStopCmd(),
		a.newNodeUnlockCmd(), a.newNodeRebindCmd())
}

func (a *App) newNodeListCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "list", short: "List the nodes", features: withOutput | withStale,
		run: func(ctx context.Context, r *runner, _ []string) error {
			resp, err := r.ListNodes(ctx, &pb.ListNodesRequest{Read: r.readOptions()})
			if err != nil {
				return err
			}
			return r.print(nodeView.newListResult(resp.GetNodes(), "no nodes"))
		},
	})
}

func (a *App) newNodeShowCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "show", args: []arg{nodeArg}, short: "Show a node and its pools", features: withOutput | withStale,
		run: func(ctx context.Context, r *runner, args []string) error {
			resp, err := r.GetNode(ctx, &pb.GetNodeRequest{Node: trimKindPrefix(cairn.KindNode, args[0]), Read: r.readOptions()})
			if err != nil {
				return err
			}
			res := nodeView.newDetailResult(resp.GetNode())
			res.messages = []proto.Message{resp}
			lines := res.text
			res.text = func(out *bytes.Buffer, p printer) {
				lines(out, p)
				out.WriteByte('\n')
				poolView.writeTable(out, p, resp.GetPools())
			}
			return r.print(res)
		},
	})
}

func (a *App) newNodeDrainCmd() *cobra.Command {
	var undo bool
	cmd := a.newCommand(commandSpec{
		use: "drain", args: []arg{nodeArg}, short: "Move everything that a node serves to other nodes",
		long: `Move everything that a node serves to other nodes, and place no new replicas there. Shares with an in-sync standby
switch to that standby, a few at a time and without data loss; clients cannot write for about a second. Shares without
another replica are moved as by cairn share move, two at a time. Standbys stay on the node.

The command returns immediately and lists what is still on the node and what cannot leave it. Such a share stays there
and is served as before: cairn replica list shows what it is waiting for. The exit code is then 5, and the other shares
still move. When cairn node ok-to-stop succeeds, you can power off the machine. --undo allows new replicas on the node
again and ends cairn node retire, but moves nothing back.`,
		features: withOutput | withDryRun,
		run: func(ctx context.Context, r *runner, args []string) error {
			resp, err := r.drainNode(ctx, trimKindPrefix(cairn.KindNode, args[0]), undo)
			if err != nil {
				return err
			}
			if undo {
				r.printIfDryRun("allow new replicas on node/%s again", resp.GetNode().GetName())
			} else {
				r.printIfDryRun("move everything that node/%s serves to other nodes, and place no new replicas there", resp.GetNode().GetName())
				if shares := resp.GetShares(); len(shares) > 0 {
					r.notef("node/%s still holds %s", resp.GetNode().GetName(), formatShareCountAndNames(shares))
				}
				for _, why := range append(resp.GetNotes(), resp.GetStaying()...) {
					r.notef("%s", why)
				}
				if !r.flags.change.dryRun {
					r.notef("to end the drain later, run: %s", r.suggestCommand("cairn node drain %s --undo", resp.GetNode().GetName()))
				}
			}
			if err := r.print(nodeView.newRowResult(resp.GetNode())); err != nil || len(resp.GetStaying()) == 0 {
				return err
			}
			return preconditionf("node/%s: cannot be drained completely; the shares and volumes above stay there until their problems are fixed", resp.GetNode().GetName())
		},
	})
	cmd.Flags().BoolVar(&undo, "undo", false, "allow new replicas on the node again")
	return cmd
}

func (r *runner) drainNode(ctx context.Context, node string, undo bool) (*pb.DrainNodeResponse, error) {
	return r.DrainNode(ctx, &pb.DrainNodeRequest{Mutation: r.newMutationOptions(), Node: node, Undo: undo})
}

// formatShareCountAndNames formats a list of the API that does not tell shares from volumes.
func formatShareCountAndNames(names []string) string {
	return formatCountAndNames(names, "share or volume", "shares or volumes")
}

// formatCountAndNames formats names with their count, as in "2 shares: docs, media".
func formatCountAndNames(names []string, singular, plural string) string {
	if len(names) == 1 {
		return "1 " + singular + ": " + names[0]
	}
	count, more := len(names), 0
	if _, err := fmt.Sscanf(names[count-1], "and %d more", &more); err == nil {
		count += more - 1
	}
	return fmt.Sprintf("%d %s: %s", count, plural, strings.Join(names, ", "))
}

func (a *App) newNodeLeaveCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "leave", args: []arg{nodeArg}, short: "Remove an empty node from the cluster",
		long: `Drain a node and remove it from the cluster. The command refuses if the node still has replicas, and names their shares. You
can run it on any machine. The server on the node stops by itself; to join again, the machine needs a new token.

To remove a node that has replicas, use cairn node retire. It first moves them to other nodes.`,
		features: withOutput | withDryRun,
		run: func(ctx context.Context, r *runner, args []string) error {
			return leaveCluster(ctx, r, trimKindPrefix(cairn.KindNode, args[0]))
		},
	})
}

// leaveCluster removes an empty node from the cluster. It first checks that the node has no
// replicas. It then drains the node, which blocks new replicas, and checks again. If a replica
// arrived between the two checks, it undoes the drain and fails.
func leaveCluster(ctx context.Context, r *runner, name string) error {
	preview, err := r.DrainNode(ctx, &pb.DrainNodeRequest{Mutation: &pb.Mutation{DryRun: true}, Node: name})
	if err != nil {
		return err
	}
	if len(preview.GetShares()) > 0 {
		return nodeNotEmptyError(preview)
	}
	resp, err := r.drainNode(ctx, name, false)
	if err != nil {
		return err
	}
	if len(resp.GetShares()) > 0 {
		if _, err := r.drainNode(ctx, name, true); err != nil {
			return fmt.Errorf("%w; it is still draining, because undoing that failed: %w", nodeNotEmptyError(resp), err)
		}
		return nodeNotEmptyError(resp)
	}
	return removeNode(ctx, r, resp.GetNode(), false, nil)
}

// nodeNotEmptyError returns the error for a node that cannot leave because it still has replicas.
func nodeNotEmptyError(resp *pb.DrainNodeResponse) error {
	name := resp.GetNode().GetName()
	if resp.GetNode().GetState() == string(cairn.NodeDown) {
		return downNodeError(resp.GetNode())
	}
	return fmt.Errorf("node/%s: holds %s: %w; to move them and remove the node: cairn node retire %[1]s", name, formatShareCountAndNames(resp.GetShares()), cairn.ErrInUse)
}

// downNodeError is for a node whose replicas cannot move, because it is down.
func downNodeError(n *pb.Node) error {
	return &messageError{fmt.Sprintf("node/%s: is down, and has replicas; start it, or if it is lost, run: cairn node remove %[1]s --force", n.GetName()), cairn.ErrInUse}
}

func (a *App) newNodeRemoveCmd() *cobra.Command {
	var force bool
	cmd := a.newCommand(commandSpec{
		use: "remove", args: []arg{nodeArg}, short: "Remove a node from the cluster, even if it is down",
		long: `Remove a node from the cluster, even if it does not respond. The command refuses if the node has replicas. --force
removes them, too: shares that have no other replica are lost, and the command names them. Use it only for nodes that
never come back. It asks for confirmation; without a terminal, pass --yes. The data on the node's disks does not change.`,
		features: withOutput | withDryRun | withConfirm,
		run: func(ctx context.Context, r *runner, args []string) error {
			name := trimKindPrefix(cairn.KindNode, args[0])
			var warned []string
			if force && r.willPrompt() {
				preview, err := r.RemoveNode(ctx, &pb.RemoveNodeRequest{Mutation: &pb.Mutation{DryRun: true}, Node: name, Force: true})
				if err != nil {
					return err
				}
				warned = r.printNewNotes(string(cairn.KindNode)+"/"+name, preview.GetNotes(), nil)
			}
			if force {
				if err := r.confirm(ctx, true, "node/%s will be removed, and shares and volumes without a replica elsewhere will be lost", name); err != nil {
					return err
				}
			}
			resp, err := r.GetNode(ctx, &pb.GetNodeRequest{Node: name})
			if err != nil {
				return err
			}
			return removeNode(ctx, r, resp.GetNode(), force, warned)
		},
	})
	cmd.Flags().BoolVar(&force, "force", false, "remove the node even if it has the only replica of shares, which are then lost")
	return cmd
}

// removeNode removes a node. warned has the notes that the command has printed already.
func removeNode(ctx context.Context, r *runner, node *pb.Node, force bool, warned []string) error {
	resp, err := r.RemoveNode(ctx, &pb.RemoveNodeRequest{Mutation: r.newMutationOptions(), Node: node.GetId(), Force: force})
	ref := nodeView.ref(node)
	if cause, _ := cairn.CauseOf(err); cause == cairn.CauseNodeNotEmpty && node.GetState() == string(cairn.NodeDown) {
		return downNodeError(node)
	} else if err != nil {
		return err
	}
	r.printNewNotes(ref, resp.GetNotes(), warned)
	lost := ""
	if shares := resp.GetLostShares(); len(shares) > 0 {
		lost = ", with the only replica of " + formatShareCountAndNames(shares)
	}
	r.printIfDryRun("remove %s%s", ref, lost)
	if lost != "" && !r.flags.change.dryRun {
		r.notef("%s is removed%s", ref, lost)
	}
	if !r.flags.change.dryRun && node.GetState() == string(cairn.NodeUp) {
		r.notef("the server of %s stops by itself; on that machine, run: systemctl disable %s", ref, serviceOf(node))
	}
	return r.print(newMessageResult(ref, ref+" "+r.verbOrDryRunText("removed"), resp))
}

// verbOrDryRunText returns the word that reports a command's outcome: the given verb, or "unchanged
// (dry run)". It is for commands that start no task.
func (r *runner) verbOrDryRunText(verb string) string {
	if r.flags.change.dryRun {
		return "unchanged (dry run)"
	}
	return verb
}

func (a *App) newNodeOkToStopCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "ok-to-stop", args: []arg{nodeArg}, short: "Check whether a node can be stopped safely",
		long:     "Check whether stopping a node now would break the quorum or interrupt shares or volumes. Exit code 0 means that it is safe, 5 that it is not.",
		features: withOutput,
		run: func(ctx context.Context, r *runner, args []string) error {
			name := trimKindPrefix(cairn.KindNode, args[0])
			resp, err := r.CheckNodeStop(ctx, &pb.CheckNodeStopRequest{Node: name})
			if err != nil {
				return err
			}
			ref := string(cairn.KindNode) + "/" + name
			line := ref + " can be stopped"
			if !resp.GetOk() {
				line = strings.Join(resp.GetReasons(), "\n")
			}
			if err := r.print(newMessageResult(ref, line, resp)); err != nil {
				return err
			}
			if !resp.GetOk() {
				advice := "the output has the reasons"
				if strings.Contains(line, "is served by this node") {
					advice = "to move what it serves to other nodes, an operator can run: " + r.suggestCommand("cairn node drain %s", shellQuote(name))
				}
				return preconditionf("%s: is not safe to stop now; %s", ref, advice)
			}
			return nil
		},
	})
}
