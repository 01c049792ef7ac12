package cli

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// secondNetworkTrial is how long the nodes need to find their addresses, and to report a link that fails.
const secondNetworkTrial = 8 * time.Second

var networkLinkView = view[*pb.NetworkLink]{
	columns: []Column[*pb.NetworkLink]{
		{Header: "NODE", Cell: func(_ formatter, l *pb.NetworkLink) string { return l.GetNode() }},
		{Header: "ADDRESS", Cell: func(_ formatter, l *pb.NetworkLink) string { return l.GetAddress() }},
		{Header: "PEER", Cell: func(_ formatter, l *pb.NetworkLink) string { return l.GetPeer() }},
		{Header: "PEER-ADDRESS", Cell: func(_ formatter, l *pb.NetworkLink) string { return l.GetPeerAddress() }},
		{Header: "FIRST", Cell: func(_ formatter, l *pb.NetworkLink) string { return l.GetFirst() }},
		{Header: "SECOND", Cell: func(_ formatter, l *pb.NetworkLink) string { return l.GetSecond() }},
	},
}

func (a *App) newClusterNetworkCmd() *cobra.Command {
	set := a.newCommand(commandSpec{
		use: "set", args: []arg{{name: "SUBNET"}}, short: "Use a second network for replication", features: withOutput | withDryRun | withWait,
		long: `Use a second network for replication. Each node finds its own address in SUBNET, and opens its cluster port there. It
may be a direct cable that only two nodes share. When one network fails between two nodes, they use the other.

The command watches the links for some seconds, and fails if one does not work. Mirrors reconnect once, and catch up.`,
		example: "cairn cluster network set 10.9.0.0/24",
		run: func(ctx context.Context, r *runner, args []string) error {
			if args[0] == "" {
				return usagef("cluster network set: SUBNET is empty; name one such as 10.9.0.0/24")
			}
			resp, err := r.SetSecondNetwork(ctx, &pb.SetSecondNetworkRequest{Mutation: r.newMutationOptions(), Subnet: args[0]})
			if err != nil {
				return err
			}
			if r.printIfDryRun("set the second network") || !r.shouldWait() {
				return r.print(newMessageResult(string(cairn.KindCluster), "second network "+r.verbOrDryRunText("set"), resp))
			}
			return r.trySecondNetwork(ctx)
		},
	})
	show := a.newCommand(commandSpec{
		use: "show", short: "Show the second network, and the state of its links", features: withOutput,
		run: func(ctx context.Context, r *runner, _ []string) error {
			network, err := r.GetSecondNetwork(ctx, &pb.GetSecondNetworkRequest{})
			if err != nil {
				return err
			}
			return r.print(newSecondNetworkResult(network))
		},
	})
	remove := a.newCommand(commandSpec{
		use: "remove", short: "Stop using the second network", features: withOutput | withDryRun,
		long: "Move all traffic to the first network. The command is rejected while two nodes depend on the second one.",
		run: func(ctx context.Context, r *runner, _ []string) error {
			resp, err := r.SetSecondNetwork(ctx, &pb.SetSecondNetworkRequest{Mutation: r.newMutationOptions()})
			if err != nil {
				return err
			}
			r.printIfDryRun("remove the second network")
			return r.print(newMessageResult(string(cairn.KindCluster), "second network "+r.verbOrDryRunText("removed"), resp))
		},
	})
	return a.newParentCommand("network", "A second network for replication", set, show, remove)
}

func (r *runner) trySecondNetwork(ctx context.Context) error {
	select {
	case <-time.After(secondNetworkTrial):
	case <-ctx.Done():
	}
	network, err := r.GetSecondNetwork(ctx, &pb.GetSecondNetworkRequest{})
	if err != nil {
		return fmt.Errorf("the second network is set, but its state is unknown: %w", err)
	}
	links := network.GetLinks()
	if len(links) == 0 {
		return preconditionf("the second network is set, but no two nodes have an address in %s; add the addresses, or run: cairn cluster network remove", network.GetSubnet())
	}
	if i := slices.IndexFunc(links, func(l *pb.NetworkLink) bool { return l.GetSecond() == "broken" }); i >= 0 {
		return preconditionf("the second network is set, but fails between %s (%s) and %s (%s); check the link, the firewall and the MTU",
			links[i].GetNode(), links[i].GetAddress(), links[i].GetPeer(), links[i].GetPeerAddress())
	}
	return r.print(newSecondNetworkResult(network))
}

func newSecondNetworkResult(network *pb.GetSecondNetworkResponse) result {
	res := newMessageResult(string(cairn.KindCluster), "the cluster has no second network", network)
	if network.GetSubnet() != "" {
		res.text = func(out *bytes.Buffer, p printer) {
			fmt.Fprintf(out, "second network: %s\n\n", network.GetSubnet())
			networkLinkView.writeTable(out, p, network.GetLinks())
		}
	}
	return res
}
