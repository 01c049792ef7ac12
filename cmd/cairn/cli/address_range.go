package cli

import (
	"cmp"
	"context"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cmd/cairn/internal/manifest"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var addressRangeView = view[*pb.AddressRange]{
	ref: func(r *pb.AddressRange) string { return kindRef(cairn.KindAddressRange, r.GetName()) },
	columns: []Column[*pb.AddressRange]{
		{Header: "NAME", Cell: func(_ formatter, r *pb.AddressRange) string { return r.GetName() }},
		{Header: "ADDRESSES", Cell: func(_ formatter, r *pb.AddressRange) string { return manifest.FormatAddressRange(r) }},
		{Header: "PROTOCOLS", Cell: func(_ formatter, r *pb.AddressRange) string { return cmp.Or(strings.Join(r.GetProtocols(), ","), "*") }},
		{Header: "PROJECT", Cell: func(_ formatter, r *pb.AddressRange) string { return cmp.Or(r.GetProject(), "*") }},
		{Header: "ASSIGNED", Cell: func(_ formatter, r *pb.AddressRange) string { return formatInt(r.GetAssigned()) }},
		{Header: "FREE", Cell: func(_ formatter, r *pb.AddressRange) string { return formatInt(r.GetFree()) }},
	},
}

func (a *App) newAddressRangeCmd() *cobra.Command {
	return a.newParentCommand("address-range", "Service addresses that the cluster assigns", a.newAddressRangeAddCmd(), a.newAddressRangeListCmd(), a.newAddressRangeRemoveCmd())
}

func (a *App) newAddressRangeAddCmd() *cobra.Command {
	in := &pb.AddressRange{}
	cmd := a.newCommand(commandSpec{
		use: "add", args: []arg{{name: "NAME"}, {name: "ADDRESSES"}}, short: "Let the cluster assign a range of service addresses", features: withOutput | withDryRun,
		long: `Let the cluster assign a range of service addresses, with which clients follow a failover. ADDRESSES is FIRST-LAST/PREFIX.
No other machine may use them, and each node needs an interface in their network.

A new NFS or SMB share whose type has failover=auto then gets an address. A volume gets one when it is attached for QEMU or
over iSCSI. Existing exports stay as they are; see cairn share set-address. To limit what a project gets, see
cairn quota set --service-addresses.`,
		example: `
cairn address-range add lan 10.0.0.100-10.0.0.199/24
cairn address-range add san 10.8.0.10-10.8.3.250/22 --proto nbd,iscsi`,
		run: func(ctx context.Context, r *runner, args []string) error {
			in.Name = args[0]
			if err := manifest.ParseAddressRange(args[1], in); err != nil {
				return usagef("%v", err)
			}
			resp, err := r.client.Networks().AddAddressRange(ctx, &pb.AddAddressRangeRequest{Mutation: r.newMutationOptions(), Range: in})
			if err != nil {
				return err
			}
			r.printNotes(addressRangeView.ref(in), resp.GetNotes())
			r.printIfDryRun("add %s", addressRangeView.ref(in))
			return r.print(addressRangeView.newRowResult(resp.GetRange()))
		},
	})
	cmd.Flags().StringVar(&in.Project, "for-project", "", "reserve the range for this `PROJECT`")
	cmd.Flags().StringSliceVar(&in.Protocols, "proto", nil, "use it only for these `PROTOCOLS`: nfs, smb, nbd or iscsi")
	mustRegisterCompletion(cmd, "for-project", a.completeFlag(completeProjects))
	return cmd
}

func (r *runner) listAddressRanges(ctx context.Context) ([]*pb.AddressRange, error) {
	return listAllPages(func(token string) ([]*pb.AddressRange, string, error) {
		resp, err := r.client.Networks().ListAddressRanges(ctx, &pb.ListAddressRangesRequest{Read: r.readOptions(), PageToken: token})
		return resp.GetRanges(), resp.GetNextPageToken(), err
	})
}

func completeAddressRanges(ctx context.Context, r *runner, _ []string) ([]string, error) {
	ranges, err := r.listAddressRanges(ctx)
	return mapToStrings(ranges, (*pb.AddressRange).GetName), err
}

func (a *App) newAddressRangeListCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "list", short: "List the ranges of service addresses", features: withOutput | withStale,
		run: func(ctx context.Context, r *runner, _ []string) error {
			ranges, err := r.listAddressRanges(ctx)
			if err != nil {
				return err
			}
			return r.print(addressRangeView.newListResult(ranges, "no address ranges"))
		},
	})
}

func (a *App) newAddressRangeRemoveCmd() *cobra.Command {
	in := &pb.RemoveAddressRangeRequest{}
	cmd := a.newCommand(commandSpec{
		use: "remove", args: []arg{{"NAME", completeAddressRanges}}, short: "Stop assigning the addresses of a range", features: withOutput | withDryRun,
		run: func(ctx context.Context, r *runner, args []string) error {
			in.Mutation, in.Name = r.newMutationOptions(), trimKindPrefix(cairn.KindAddressRange, args[0])
			resp, err := r.client.Networks().RemoveAddressRange(ctx, in)
			if err != nil {
				return err
			}
			ref := kindRef(cairn.KindAddressRange, in.GetName())
			r.printIfDryRun("remove %s", ref)
			return r.print(newMessageResult(ref, ref+" "+r.verbOrDryRunText("removed"), resp))
		},
	})
	cmd.Flags().BoolVar(&in.KeepAssigned, "keep-assigned", false, "remove it although shares have its addresses; they keep them")
	return cmd
}

// assignServiceAddress gives a share an address of a range.
func assignServiceAddress(ctx context.Context, r *runner, name string) error {
	resp, err := r.client.Networks().AssignServiceAddress(ctx, &pb.AssignServiceAddressRequest{Mutation: r.newMutationOptions(), Share: name})
	if err != nil {
		return err
	}
	share := resp.GetShare()
	if !r.printIfDryRun("serve %s at %s", shareRef(share), share.GetServiceAddress()) {
		r.notef("%s: has the service address %s; mount or attach it again to use it", shareRef(share), share.GetServiceAddress())
	}
	return r.print(shareView.newRowResult(share))
}
