package cli

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/manifest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var segmentRangeView = view[*pb.SegmentRange]{
	ref: func(r *pb.SegmentRange) string { return kindRef(cairn.KindSegmentRange, r.GetName()) },
	columns: []Column[*pb.SegmentRange]{
		{Header: "NAME", Cell: func(_ formatter, r *pb.SegmentRange) string { return r.GetName() }},
		{Header: "PHYSICAL", Cell: func(_ formatter, r *pb.SegmentRange) string { return r.GetPhysicalNetwork() }},
		{Header: "KIND", Cell: func(_ formatter, r *pb.SegmentRange) string { return r.GetKind() }},
		{Header: "TAGS", Cell: func(_ formatter, r *pb.SegmentRange) string {
			if r.GetLastTag() == 0 {
				return ""
			}
			return fmt.Sprintf("%d-%d", r.GetFirstTag(), r.GetLastTag())
		}},
		{Header: "PROJECT", Cell: func(_ formatter, r *pb.SegmentRange) string {
			if r.GetNeutron() {
				return cmp.Or(r.GetProject(), "*") + " (Neutron)"
			}
			return cmp.Or(r.GetProject(), "*")
		}},
		{Header: "USED", Cell: func(_ formatter, r *pb.SegmentRange) string {
			if r.Used == nil {
				return ""
			}
			return formatInt(r.GetUsed())
		}},
		{Header: "CIDR", Cell: func(_ formatter, r *pb.SegmentRange) string { return formatAddressing(r, (*pb.Addressing).GetCidr) }},
		{Header: "ALLOCATION", Wide: true, Cell: func(_ formatter, r *pb.SegmentRange) string { return formatAddressing(r, formatAllocation) }},
		{Header: "GATEWAY", Wide: true, Cell: func(_ formatter, r *pb.SegmentRange) string { return formatAddressing(r, (*pb.Addressing).GetGateway) }},
		{Header: "MTU", Wide: true, Cell: func(_ formatter, r *pb.SegmentRange) string { return formatMTU(r.GetMtu()) }},
	},
}

// addressed is a subnet or a segment range.
type addressed interface {
	GetIpv4() *pb.Addressing
	GetIpv6() *pb.Addressing
}

// formatAddressing returns one line with the field for each IP version that has it.
func formatAddressing(item addressed, field func(*pb.Addressing) string) string {
	var lines []string
	for _, a := range []*pb.Addressing{item.GetIpv4(), item.GetIpv6()} {
		if a != nil && field(a) != "" {
			lines = append(lines, field(a))
		}
	}
	return strings.Join(lines, "\n")
}

func formatAllocation(a *pb.Addressing) string { return a.GetFirst() + "-" + a.GetLast() }

func formatMTU(mtu int64) string {
	if mtu == 0 {
		return ""
	}
	return formatInt(mtu)
}

// addressFlags are the flags that subnets and segment ranges have in common. Each list has at most
// one value for each IP version.
type addressFlags struct {
	cidrs, allocations, gateways []string
	mtu                          int64
}

func (f *addressFlags) register(set *pflag.FlagSet) {
	set.StringArrayVar(&f.cidrs, "cidr", nil, "`NETWORK`, such as 10.0.0.0/24; repeat this flag and the related ones for IPv6")
	set.StringArrayVar(&f.allocations, "allocation", nil, "`FIRST-LAST` addresses that share servers get; no other machine may use them")
	set.StringArrayVar(&f.gateways, "gateway", nil, "`ADDRESS` of the router, if there is one")
	set.Int64Var(&f.mtu, "mtu", 0, "MTU (default: the largest that the network allows)")
}

// parse sorts the values by IP version. The server validates them.
func (f *addressFlags) parse() (v4, v6 *pb.Addressing, _ error) {
	byVersion := map[bool]*pb.Addressing{}
	for _, cidr := range f.cidrs {
		isV6 := strings.Contains(cidr, ":")
		if byVersion[isV6] != nil {
			return nil, nil, usagef("--cidr %s: want at most one network for each IP version", cidr)
		}
		byVersion[isV6] = &pb.Addressing{Cidr: cidr}
	}
	for _, text := range f.allocations {
		a := byVersion[strings.Contains(text, ":")]
		first, last, ok := strings.Cut(text, "-")
		if !ok || a == nil || a.First != "" {
			return nil, nil, usagef("--allocation %s: want FIRST-LAST, once for each --cidr, such as 10.0.0.200-10.0.0.250", text)
		}
		a.First, a.Last = first, last
	}
	for _, text := range f.gateways {
		a := byVersion[strings.Contains(text, ":")]
		if a == nil || a.Gateway != "" {
			return nil, nil, usagef("--gateway %s: want at most one address for each --cidr", text)
		}
		a.Gateway = text
	}
	for _, cidr := range f.cidrs {
		if byVersion[strings.Contains(cidr, ":")].First == "" {
			return nil, nil, usagef("--cidr %s: needs --allocation FIRST-LAST: the addresses in it that share servers may use", cidr)
		}
	}
	return byVersion[false], byVersion[true], nil
}

func (a *App) newSegmentRangeCmd() *cobra.Command {
	return a.newParentCommand("segment-range", "Network segments that projects may use", a.newSegmentRangeCreateCmd(), a.newSegmentRangeListCmd(), a.newSegmentRangeDeleteCmd())
}

func (a *App) newSegmentRangeCreateCmd() *cobra.Command {
	in, addresses := &pb.SegmentRange{}, &addressFlags{}
	cmd := a.newCommand(commandSpec{
		use: "create", args: []arg{{name: "NAME"}, {name: "SEGMENTS"}}, short: "Let projects use a range of segments", features: withOutput | withDryRun,
		long: `Let projects use a range of segments for their share networks. SEGMENTS is PHYSICAL:flat, PHYSICAL:vlan:FIRST-LAST or
PHYSICAL:vxlan:FIRST-LAST, where PHYSICAL is a network that nodes declare under [share_servers].

With --for-project, that project can use any segment of the range: use this if its machines are already attached. Otherwise
the cluster assigns unused segments to any project. --cidr and the related flags are the defaults of subnets.`,
		example: `
cairn segment-range create tenants overlay:vxlan:1000-1999
cairn segment-range create shop trunk:vlan:120 --for-project shop`,
		run: func(ctx context.Context, r *runner, args []string) (err error) {
			in.Name, in.Mtu = args[0], addresses.mtu
			if in.Ipv4, in.Ipv6, err = addresses.parse(); err != nil {
				return err
			}
			if err := manifest.ParseSegments(args[1], in); err != nil {
				return err
			}
			resp, err := r.client.Networks().CreateSegmentRange(ctx, &pb.CreateSegmentRangeRequest{Mutation: r.newMutationOptions(), Range: in})
			if err != nil {
				return err
			}
			r.printIfDryRun("create %s", segmentRangeView.ref(in))
			return r.print(segmentRangeView.newRowResult(resp.GetRange()))
		},
	})
	cmd.Flags().StringVar(&in.Project, "for-project", "", "reserve the range for this `PROJECT`; a flat segment needs one")
	cmd.Flags().BoolVar(&in.Neutron, "neutron", false, "let OpenStack's Neutron assign the segments, to the projects that own its networks")
	addresses.register(cmd.Flags())
	mustRegisterCompletion(cmd, "for-project", a.completeFlag(completeProjects))
	return cmd
}

func (r *runner) listSegmentRanges(ctx context.Context) ([]*pb.SegmentRange, error) {
	return listAllPages(func(token string) ([]*pb.SegmentRange, string, error) {
		resp, err := r.client.Networks().ListSegmentRanges(ctx, &pb.ListSegmentRangesRequest{Read: r.readOptions(), PageToken: token})
		return resp.GetRanges(), resp.GetNextPageToken(), err
	})
}

func completeSegmentRanges(ctx context.Context, r *runner, _ []string) ([]string, error) {
	ranges, err := r.listSegmentRanges(ctx)
	return mapToStrings(ranges, (*pb.SegmentRange).GetName), err
}

func (a *App) newSegmentRangeListCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "list", short: "List the segment ranges that your projects can use", features: withOutput | withStale,
		run: func(ctx context.Context, r *runner, _ []string) error {
			ranges, err := r.listSegmentRanges(ctx)
			if err != nil {
				return err
			}
			return r.print(segmentRangeView.newListResult(ranges, "no segment ranges"))
		},
	})
}

func (a *App) newSegmentRangeDeleteCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "delete", args: []arg{{"NAME", completeSegmentRanges}}, short: "Delete a range in which no segment is used", features: withOutput | withDryRun,
		run: func(ctx context.Context, r *runner, args []string) error {
			in := &pb.DeleteSegmentRangeRequest{Mutation: r.newMutationOptions(), Name: trimKindPrefix(cairn.KindSegmentRange, args[0])}
			resp, err := r.client.Networks().DeleteSegmentRange(ctx, in)
			if err != nil {
				return err
			}
			ref := kindRef(cairn.KindSegmentRange, args[0])
			r.printIfDryRun("delete %s", ref)
			return r.print(newMessageResult(ref, ref+" "+r.verbOrDryRunText("deleted"), resp))
		},
	})
}
