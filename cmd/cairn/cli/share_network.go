package cli

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/manifest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var shareNetworkView = view[*pb.ShareNetwork]{
	ref: func(n *pb.ShareNetwork) string { return kindRef(cairn.KindShareNetwork, n.GetName()) },
	columns: []Column[*pb.ShareNetwork]{
		{Header: "NAME", Cell: func(_ formatter, n *pb.ShareNetwork) string { return n.GetName() }},
		{Header: "STATUS", Cell: func(_ formatter, n *pb.ShareNetwork) string { return n.GetStatus() }},
		{Header: "CIDR", Cell: func(_ formatter, n *pb.ShareNetwork) string {
			return joinSubnets(n, func(s *pb.Subnet) string { return formatAddressing(s, (*pb.Addressing).GetCidr) })
		}},
		{Header: "SEGMENT", Cell: func(_ formatter, n *pb.ShareNetwork) string { return joinSubnets(n, formatSegment) }},
		{Header: "SERVICES", Cell: func(_ formatter, n *pb.ShareNetwork) string {
			return strings.Join(mapToStrings(n.GetSecurityServices(), (*pb.AttachedService).GetName), "\n")
		}},
		{Header: "SERVERS", Cell: func(_ formatter, n *pb.ShareNetwork) string { return formatInt(len(n.GetServerIds())) }},
		{Header: "AGE", Cell: func(f formatter, n *pb.ShareNetwork) string { return f.formatAge(n.GetCreatedAt()) }},
		{Header: "PROJECT", Wide: true, Cell: func(_ formatter, n *pb.ShareNetwork) string { return n.GetProject() }},
		{Header: "ID", Wide: true, Cell: func(_ formatter, n *pb.ShareNetwork) string { return n.GetId() }},
		{Header: "DESCRIPTION", Wide: true, Cell: func(_ formatter, n *pb.ShareNetwork) string { return sanitizeLine(n.GetDescription()) }},
		displayNameColumn[*pb.ShareNetwork](),
	},
}

var subnetView = view[*pb.Subnet]{
	columns: []Column[*pb.Subnet]{
		{Header: "SUBNET", Cell: func(_ formatter, s *pb.Subnet) string { return s.GetId() }},
		{Header: "ZONE", Cell: func(_ formatter, s *pb.Subnet) string { return cmp.Or(s.GetZone(), "*") }},
		{Header: "SEGMENT", Cell: func(_ formatter, s *pb.Subnet) string { return formatSegment(s) }},
		{Header: "CIDR", Cell: func(_ formatter, s *pb.Subnet) string { return formatAddressing(s, (*pb.Addressing).GetCidr) }},
		{Header: "ALLOCATION", Cell: func(_ formatter, s *pb.Subnet) string { return formatAddressing(s, formatAllocation) }},
		{Header: "GATEWAY", Cell: func(_ formatter, s *pb.Subnet) string { return formatAddressing(s, (*pb.Addressing).GetGateway) }},
		{Header: "MTU", Cell: func(_ formatter, s *pb.Subnet) string { return formatMTU(s.GetMtu()) }},
	},
}

// joinSubnets returns the cells of a network's subnets that are not empty, one per line.
func joinSubnets(n *pb.ShareNetwork, cell func(*pb.Subnet) string) string {
	return strings.Join(strings.Fields(strings.Join(mapToStrings(n.GetSubnets(), cell), "\n")), "\n")
}

func formatSegment(s *pb.Subnet) string {
	if s.GetRecordOnly() {
		return ""
	}
	return manifest.FormatSegment(s.GetSegment())
}

// subnetFlags describe one subnet.
type subnetFlags struct {
	addressFlags
	zone, segment string
}

const subnetHelp = `

Without --segment, the cluster assigns an unused segment. You can choose one from the project's own ranges, or one that the
project already uses: see cairn segment-range list. Without --cidr, the subnet has the default addresses of its range.`

func (f *subnetFlags) register(a *App, cmd *cobra.Command) {
	f.addressFlags.register(cmd.Flags())
	cmd.Flags().StringVar(&f.zone, "zone", "", "use the subnet only for share servers in this zone (default: in all)")
	cmd.Flags().StringVar(&f.segment, "segment", "", "`PHYSICAL[:KIND[:TAG]]`, such as trunk:vlan:120; the cluster chooses what is missing")
	mustRegisterCompletion(cmd, "zone", a.completeFlag(completeZones))
}

func (f *subnetFlags) parse() (_ []*pb.Subnet, err error) {
	s := &pb.Subnet{Zone: f.zone, Mtu: f.mtu}
	if s.Ipv4, s.Ipv6, err = f.addressFlags.parse(); err != nil {
		return nil, err
	}
	s.Segment, err = manifest.ParseSegment(f.segment)
	return []*pb.Subnet{s}, err
}

var networkArg = arg{"NETWORK", completeShareNetworks}

func (a *App) newShareNetworkCmd() *cobra.Command {
	return a.newParentCommand("share-network", "Networks of projects, in which their shares are served",
		a.newShareNetworkCreateCmd(), a.newShareNetworkListCmd(), a.newShareNetworkShowCmd(), a.newShareNetworkSetCmd(), a.newAddSubnetCmd(), a.newRemoveSubnetCmd(),
		a.newAttachServiceCmd(), a.newDetachServiceCmd(), a.newShareNetworkDeleteCmd())
}

// addNetworkFlag adds --network to a command that creates or selects shares.
func (a *App) addNetworkFlag(cmd *cobra.Command, network *string, usage string) {
	cmd.Flags().StringVar(network, "network", "", usage)
	mustRegisterCompletion(cmd, "network", a.completeFlag(completeShareNetworks))
}

// resolveNetworkFlag replaces the name of a share network with its ID. A node of an earlier release
// fails this call, whereas it would ignore the network in the request that follows.
func (r *runner) resolveNetworkFlag(ctx context.Context, network *string) error {
	if *network == "" {
		return nil
	}
	found, err := r.getShareNetwork(ctx, *network)
	*network = found.GetId()
	return err
}

func (r *runner) getShareNetwork(ctx context.Context, name string) (*pb.ShareNetwork, error) {
	resp, err := r.client.Networks().GetShareNetwork(ctx, &pb.GetShareNetworkRequest{Network: trimKindPrefix(cairn.KindShareNetwork, name), Read: r.readOptions()})
	return resp.GetNetwork(), err
}

func (r *runner) listShareNetworks(ctx context.Context, project string) ([]*pb.ShareNetwork, error) {
	return listAllPages(func(token string) ([]*pb.ShareNetwork, string, error) {
		resp, err := r.client.Networks().ListShareNetworks(ctx, &pb.ListShareNetworksRequest{Project: project, Read: r.readOptions(), PageToken: token})
		return resp.GetNetworks(), resp.GetNextPageToken(), err
	})
}

func completeShareNetworks(ctx context.Context, r *runner, _ []string) ([]string, error) {
	networks, err := r.listShareNetworks(ctx, "")
	return mapToStrings(networks, (*pb.ShareNetwork).GetName), err
}

func (a *App) newShareNetworkCreateCmd() *cobra.Command {
	in, subnet := &pb.CreateShareNetworkRequest{}, &subnetFlags{}
	cmd := a.newCommand(commandSpec{
		use: "create", args: []arg{{name: "NAME"}}, short: "Create a share network with one subnet", features: withOutput | withProject | withDryRun,
		long: "Create a share network with one subnet. Its first share starts a share server: see cairn share create --network." + subnetHelp,
		example: `
cairn share-network create office --cidr 10.0.0.0/24 --allocation 10.0.0.200-10.0.0.250
cairn share-network create office --segment trunk:vlan:120 --security-service corp`,
		run: func(ctx context.Context, r *runner, args []string) (err error) {
			in.Mutation, in.Name, in.SecurityServices = r.newMutationOptions(), args[0], trimServicePrefixes(in.GetSecurityServices()...)
			if in.Subnets, err = subnet.parse(); err != nil {
				return err
			}
			resp, err := r.client.Networks().CreateShareNetwork(ctx, in)
			if err != nil {
				return err
			}
			r.printIfDryRun("create %s", shareNetworkView.ref(resp.GetNetwork()))
			return r.print(shareNetworkView.newRowResult(resp.GetNetwork()))
		},
	})
	subnet.register(a, cmd)
	cmd.Flags().StringArrayVar(&in.SecurityServices, "security-service", nil, "attach this `SERVICE`; may be repeated")
	cmd.Flags().StringVar(&in.Description, "description", "", "free-form description")
	addDisplayNameFlag(cmd, &in.DisplayName)
	mustRegisterCompletion(cmd, "security-service", a.completeFlag(completeSecurityServices))
	return cmd
}

func (a *App) newShareNetworkListCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "list", short: "List share networks", features: withOutput | withProject | withStale,
		run: func(ctx context.Context, r *runner, _ []string) error {
			networks, err := r.listShareNetworks(ctx, "")
			if err != nil {
				return err
			}
			return r.print(shareNetworkView.newListResult(networks, r.appendProjectName("no share networks")))
		},
	})
}

func (a *App) newShareNetworkShowCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "show", args: []arg{networkArg}, short: "Show a share network with its subnets", features: withOutput | withProject | withStale,
		run: func(ctx context.Context, r *runner, args []string) error {
			network, err := r.getShareNetwork(ctx, args[0])
			if err != nil {
				return err
			}
			res := shareNetworkView.newDetailResult(network)
			details := res.text
			res.text = func(out *bytes.Buffer, p printer) {
				details(out, p)
				out.WriteByte('\n')
				subnetView.writeTable(out, p, network.GetSubnets())
			}
			return r.print(res)
		},
	})
}

// updateShareNetwork sends the change and prints the network. If the command waits, it first waits
// until the network's servers have applied the change.
func (r *runner) updateShareNetwork(ctx context.Context, name string, in *pb.UpdateShareNetworkRequest) error {
	in.Mutation, in.Network = r.newMutationOptions(), trimKindPrefix(cairn.KindShareNetwork, name)
	resp, err := r.client.Networks().UpdateShareNetwork(ctx, in)
	if err != nil {
		return err
	}
	network := resp.GetNetwork()
	if slices.ContainsFunc(network.GetSecurityServices(), func(s *pb.AttachedService) bool {
		return s.GetKind() == string(cairn.SecurityActiveDirectory) && (slices.Contains(in.GetAttach(), s.GetName()) || slices.Contains(in.GetAttach(), s.GetId()))
	}) {
		r.notef(`warning: to log in with a user rule from a computer in the domain, write CAIRN\ before the login`)
	}
	if !r.printIfDryRun("change %s", shareNetworkView.ref(network)) && r.shouldWait() {
		if err := r.waitForServersOf(ctx, network.GetId()); err != nil {
			return err
		}
		if network, err = r.getShareNetwork(ctx, network.GetId()); err != nil {
			return err
		}
	}
	return r.print(shareNetworkView.newRowResult(network))
}

// addDetailsFlags adds the flags that rename and describe a share network or security service.
func addDetailsFlags(cmd *cobra.Command, name, displayName, description **string) {
	cmd.Flags().Var(optionalString{name}, "name", "new name")
	cmd.Flags().Var(optionalString{description}, "description", "free-form description")
	addDisplayNameFlag(cmd, displayName)
}

func (a *App) newShareNetworkSetCmd() *cobra.Command {
	in := &pb.UpdateShareNetworkRequest{}
	cmd := a.newCommand(commandSpec{
		use: "set", args: []arg{networkArg}, short: "Rename or describe a share network", features: withOutput | withProject | withDryRun,
		run: func(ctx context.Context, r *runner, args []string) error {
			if cmp.Or(in.Name, in.DisplayName, in.Description) == nil {
				return usagef("share-network set: nothing to change; give --name, --display-name or --description")
			}
			return r.updateShareNetwork(ctx, args[0], in)
		},
	})
	addDetailsFlags(cmd, &in.Name, &in.DisplayName, &in.Description)
	return cmd
}

func (a *App) newAddSubnetCmd() *cobra.Command {
	subnet := &subnetFlags{}
	cmd := a.newCommand(commandSpec{
		use: "add-subnet", args: []arg{networkArg}, short: "Add the subnet of a zone", features: withOutput | withProject | withDryRun,
		long:    "Add a subnet. A network has at most one for each zone, and one for all other zones." + subnetHelp,
		example: "cairn share-network add-subnet office --zone b --cidr 10.0.1.0/24 --allocation 10.0.1.200-10.0.1.250",
		run: func(ctx context.Context, r *runner, args []string) error {
			subnets, err := subnet.parse()
			if err != nil {
				return err
			}
			return r.updateShareNetwork(ctx, args[0], &pb.UpdateShareNetworkRequest{AddSubnets: subnets})
		},
	})
	subnet.register(a, cmd)
	return cmd
}

func (a *App) newRemoveSubnetCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "remove-subnet", args: []arg{networkArg, {name: "SUBNET"}}, short: "Remove a subnet that has no share servers", features: withOutput | withProject | withDryRun,
		long: "Remove a subnet that has no share servers. SUBNET is its ID or its CIDR.",
		run: func(ctx context.Context, r *runner, args []string) error {
			network, err := r.getShareNetwork(ctx, args[0])
			if err != nil {
				return err
			}
			in := &pb.UpdateShareNetworkRequest{}
			for _, s := range network.GetSubnets() {
				if s.GetId() == args[1] || s.GetIpv4().GetCidr() == args[1] || s.GetIpv6().GetCidr() == args[1] {
					in.RemoveSubnets = append(in.RemoveSubnets, s.GetId())
				}
			}
			switch ref := shareNetworkView.ref(network); len(in.GetRemoveSubnets()) {
			case 0:
				return fmt.Errorf("%s: subnet %q: %w", ref, args[1], cairn.ErrNotFound)
			case 1:
				return r.updateShareNetwork(ctx, network.GetId(), in)
			default:
				return usagef("%s: has several subnets with %s; give the ID of one", ref, args[1])
			}
		},
	})
}

func (a *App) newAttachServiceCmd() *cobra.Command {
	var replaced []string
	cmd := a.newCommand(commandSpec{
		use: "attach", args: []arg{networkArg, serviceArg}, short: "Attach a security service", features: withOutput | withProject | withDryRun | withWait,
		long:    "Attach a security service, and wait until the network's share servers use it. A network has at most one of each kind.",
		example: "cairn share-network attach office corp",
		run: func(ctx context.Context, r *runner, args []string) error {
			return r.updateShareNetwork(ctx, args[0], &pb.UpdateShareNetworkRequest{Attach: trimServicePrefixes(args[1]), Detach: trimServicePrefixes(replaced...)})
		},
	})
	cmd.Flags().StringArrayVar(&replaced, "replace", nil, "detach this `SERVICE` in the same step")
	mustRegisterCompletion(cmd, "replace", a.completeFlag(completeSecurityServices))
	return cmd
}

func (a *App) newDetachServiceCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "detach", args: []arg{networkArg, serviceArg}, short: "Detach a security service", features: withOutput | withProject | withDryRun | withWait,
		long: "Detach a security service. Its users can no longer log in to the network's share servers.",
		run: func(ctx context.Context, r *runner, args []string) error {
			return r.updateShareNetwork(ctx, args[0], &pb.UpdateShareNetworkRequest{Detach: trimServicePrefixes(args[1])})
		},
	})
}

func (a *App) newShareNetworkDeleteCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "delete", args: []arg{networkArg}, short: "Delete a share network that has no shares", features: withOutput | withProject | withDryRun | withWait,
		long: "Delete a share network that has no shares, not even in the recycle bin. Its share servers are deleted too.",
		run: func(ctx context.Context, r *runner, args []string) error {
			in := &pb.DeleteShareNetworkRequest{Mutation: r.newMutationOptions(), Network: trimKindPrefix(cairn.KindShareNetwork, args[0])}
			resp, err := r.client.Networks().DeleteShareNetwork(ctx, in)
			if err != nil {
				return err
			}
			ref := kindRef(cairn.KindShareNetwork, args[0])
			r.printIfDryRun("delete %s", ref)
			// The network is deleted together with its last server.
			if err := r.waitForServersOf(ctx, resp.GetId()); err != nil && !errors.Is(err, cairn.ErrNotFound) {
				return err
			}
			return r.print(newMessageResult(ref, ref+" "+r.taskOutcomeText("deleted", "is being deleted"), resp))
		},
	})
}
