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

var clusterView = view[*pb.GetClusterStatusResponse]{
	ref: func(c *pb.GetClusterStatusResponse) string { return string(cairn.KindCluster) + "/" + c.GetName() },
	columns: []Column[*pb.GetClusterStatusResponse]{
		{Header: "CLUSTER", Cell: func(_ formatter, c *pb.GetClusterStatusResponse) string { return c.GetName() }},
		{Header: "ID", Cell: func(_ formatter, c *pb.GetClusterStatusResponse) string { return c.GetId() }},
		{Header: "LEADER", Cell: func(_ formatter, c *pb.GetClusterStatusResponse) string {
			if c.GetLeader() == "" {
				return "none: the cluster cannot accept changes"
			}
			return c.GetLeader()
		}},
		{Header: "TERM", Cell: func(_ formatter, c *pb.GetClusterStatusResponse) string { return formatInt(c.GetTerm()) }},
		{Header: "ANSWERED-BY", Cell: func(_ formatter, c *pb.GetClusterStatusResponse) string { return c.GetAnsweredBy() }},
		{Header: "APPLIED", Cell: func(_ formatter, c *pb.GetClusterStatusResponse) string { return formatInt(c.GetAppliedIndex()) }},
		{Header: "DIGEST", Cell: func(_ formatter, c *pb.GetClusterStatusResponse) string { return c.GetDigest() }},
		{Header: "DIVERGED", Cell: func(_ formatter, c *pb.GetClusterStatusResponse) string { return formatBool(c.GetDiverged()) }},
	},
}

var memberView = view[*pb.Member]{
	columns: []Column[*pb.Member]{
		{Header: "NODE", Cell: func(_ formatter, m *pb.Member) string { return m.GetNode() }},
		{Header: "ROLE", Cell: func(_ formatter, m *pb.Member) string { return m.GetRole() }},
		{Header: "STATE", Cell: func(_ formatter, m *pb.Member) string { return m.GetState() }},
		{Header: "ADDRESS", Cell: func(_ formatter, m *pb.Member) string { return m.GetAddress() }},
		{Header: "LAST-INDEX", Cell: func(_ formatter, m *pb.Member) string { return formatInt(m.GetLastIndex()) }},
		{Header: "CLOCK", Cell: func(_ formatter, m *pb.Member) string { return fmt.Sprintf("%+dms", m.GetClockOffsetMs()) }},
	},
}

func (a *App) newClusterCmd() *cobra.Command {
	leader := a.newParentCommand("leader", "Raft leadership", a.newLeaderTransferCmd())
	return a.newParentCommand("cluster", "Cluster setup, status, backup and recovery", a.newClusterInitCmd(), a.newClusterUndoInitCmd(), a.newClusterAdminCmd(), a.newClusterStatusCmd(), a.newClusterRestartCmd(), a.newClusterRecoverCmd(), a.newClusterBackupCmd(),
		a.newClusterBackupScheduleCmd(), a.newClusterRestoreCmd(), a.newClusterRebuildCmd(), a.newClusterConfirmRestoreCmd(), a.newClusterCACmd(),
		a.newClusterRotateKeyCmd(), a.newClusterLockCmd(), a.newClusterLockStatusCmd(), a.newRecoveryPassphraseCmd(), a.newClusterNetworkCmd(), leader)
}

func (a *App) newClusterStatusCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "status", short: "Show the leader, the members and the digest of the state", features: withOutput,
		long: "Show the leader, the members and the digest of the state, as one node sees them. This works without a quorum.",
		run: func(ctx context.Context, r *runner, _ []string) error {
			resp, err := r.GetClusterStatus(ctx, &pb.GetClusterStatusRequest{})
			if err != nil {
				return err
			}
			res := clusterView.newDetailResult(resp)
			lines := res.text
			res.text = func(out *bytes.Buffer, p printer) {
				lines(out, p)
				out.WriteByte('\n')
				memberView.writeTable(out, p, resp.GetMembers())
			}
			return r.print(res)
		},
	})
}

func (a *App) newLeaderTransferCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "transfer", args: []arg{{"[NODE]", completeNodes}}, short: "Transfer leadership to another voter", features: withOutput | withDryRun,
		long: "Transfer Raft leadership to the given node, or to any other voter.",
		run: func(ctx context.Context, r *runner, args []string) error {
			in := &pb.TransferLeadershipRequest{Mutation: r.newMutationOptions()}
			if len(args) > 0 {
				in.Node = trimKindPrefix(cairn.KindNode, args[0])
			}
			resp, err := r.TransferLeadership(ctx, in)
			if err != nil {
				return err
			}
			// A dry run cannot tell which node would be elected.
			if resp.GetLeader() == "" {
				r.printIfDryRun("transfer leadership to another voter")
				res := newMessageResult("", "leader "+r.verbOrDryRunText("changed"), resp)
				res.refs = nil
				return r.print(res)
			}
			ref := string(cairn.KindNode) + "/" + resp.GetLeader()
			r.printIfDryRun("make %s the leader", ref)
			return r.print(newMessageResult(ref, ref+" "+r.verbOrDryRunText("leads"), resp))
		},
	})
}

func (a *App) newWhyCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "why", args: []arg{{"RESOURCE", completeResources}}, short: "Explain the state of a resource",
		long: `Explain the state of a resource: its task, the node that hosts it, what it is waiting for, the last error and the next
attempt.

RESOURCE is KIND/NAME, as printed by -o name: share/NAME, snapshot/SHARE/NAME, share-network/NAME, share-server/NAME,
node/NAME, pool/NODE/POOL, or a kind with an ID.`,
		example:  "cairn why share/docs",
		features: withOutput | withProject,
		run: func(ctx context.Context, r *runner, args []string) error {
			if kind, name, ok := strings.Cut(args[0], "/"); !ok || kind == "" || name == "" {
				return usagef("resource %q: want KIND/NAME, such as share/docs or node/n1", args[0])
			}
			resp, err := r.Why(ctx, &pb.WhyRequest{Resource: args[0]})
			if err != nil {
				return err
			}
			return r.print(newWhyCommandOutput(args[0], resp))
		},
	})
}

func newWhyCommandOutput(ref string, resp *pb.WhyResponse) result {
	return result{
		refs: []string{ref}, messages: []proto.Message{resp},
		text: func(out *bytes.Buffer, p printer) {
			if p.headers {
				fmt.Fprintln(out, sanitizeLine(resp.GetSummary()))
			}
			var rows [][]string
			for _, line := range resp.GetLines() {
				rows = append(rows, []string{"  " + sanitizeLine(line.GetTopic()), sanitizeLine(line.GetText())})
			}
			writeAligned(out, rows, make([]int, 2))
		},
	}
}
