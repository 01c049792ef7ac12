package cli

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var drillView = view[*pb.DrillShareResponse]{
	ref: func(d *pb.DrillShareResponse) string { return string(cairn.KindReplica) + "/" + d.GetReplica().GetId() },
	columns: []Column[*pb.DrillShareResponse]{
		{Header: "NODE", Cell: func(_ format, d *pb.DrillShareResponse) string { return d.GetReplica().GetNode() }},
		{Header: "RTO", Cell: func(f format, d *pb.DrillShareResponse) string { return f.short(d.GetRtoMs()) }},
		{Header: "RPO", Cell: func(f format, d *pb.DrillShareResponse) string { return f.short(d.GetRpoMs()) }},
		{Header: "BEHIND", Cell: func(f format, d *pb.DrillShareResponse) string { return f.size(d.GetRpoBytes()) }},
		{Header: "CONTENT", Cell: func(_ format, d *pb.DrillShareResponse) string {
			if d.GetIdentical() {
				return "identical"
			}
			return "DIFFERS"
		}},
		{Header: "FILES", Cell: func(_ format, d *pb.DrillShareResponse) string { return number(d.GetFiles()) }},
		{Header: "SIZE", Cell: func(f format, d *pb.DrillShareResponse) string { return f.size(d.GetBytes()) }},
		{Header: "CLONED", Wide: true, Cell: func(f format, d *pb.DrillShareResponse) string { return f.short(d.GetCloneMs()) }},
		{Header: "EXPORTED", Wide: true, Cell: func(f format, d *pb.DrillShareResponse) string { return f.short(d.GetExportMs()) }},
		{Header: "SNAPSHOT", Wide: true, Cell: func(_ format, d *pb.DrillShareResponse) string { return d.GetSnapshot() }},
		{Header: "SHA256", Wide: true, Cell: func(_ format, d *pb.DrillShareResponse) string { return d.GetSha256() }},
		{Header: "OF ACTIVE", Wide: true, Cell: func(_ format, d *pb.DrillShareResponse) string { return d.GetSourceSha256() }},
	},
}

// short is a time in which milliseconds matter; exact ones are milliseconds. A negative one is not known.
func (f format) short(ms int64) string {
	switch {
	case f.exact:
		return number(ms)
	case ms < 0:
		return "-"
	}
	return (time.Duration(ms) * time.Millisecond).String()
}

func (a *App) drill() *cobra.Command {
	var on string
	cmd := a.command(spec{
		use: "drill", args: []arg{anyShareArg}, short: "Test a failover of a share without causing one",
		long: `Test a failover of a share without causing one. The standby's node clones its newest sync point and exports the clone
read-only. A test client reads it, and its whole contents are compared with the same snapshot on the active replica. Then the
clone is removed. No data changes. For a volume over iSCSI only the contents are compared.

RTO is the time from the start until the clone has answered; a real failover takes 2.5s more, to detect that the node is down.
RPO and BEHIND show what a failover at that moment would have lost. The command fails if the contents differ.
The standby is then corrupt: it takes over only by force until cairn replica resync has copied it again.`,
		example: "cairn drill docs -o json",
		takes:   prints | inProject | endless,
		run: func(ctx context.Context, r *request, args []string) error {
			ctx, cancel := lengthy(ctx)
			defer cancel()
			share := bare(cairn.KindShare, args[0])
			answer, err := r.DrillShare(ctx, &pb.DrillShareRequest{Share: share, Replica: bare(cairn.KindReplica, on)})
			if err != nil {
				return err
			}
			if err := r.print(drillView.row(answer)); err != nil {
				return err
			}
			if !answer.GetIdentical() {
				return fmt.Errorf("%s: snapshot %s on %s differs from the one on the active replica: %w; see: %s",
					refOf(share), answer.GetSnapshot(), answer.GetReplica().GetNode(), cairn.ErrCorrupt, r.advise("cairn replica list %s -o wide", share))
			}
			return nil
		},
	})
	cmd.Flags().StringVar(&on, "on", "", "the standby to test, by its `NODE` or ID (default: any that is in sync)")
	mustComplete(cmd, "on", a.completeFlag(completeNodes))
	return cmd
}
