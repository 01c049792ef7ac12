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
		{Header: "NODE", Cell: func(_ formatter, d *pb.DrillShareResponse) string { return d.GetReplica().GetNode() }},
		{Header: "RTO", Cell: func(f formatter, d *pb.DrillShareResponse) string { return f.formatPreciseMillis(d.GetRtoMs()) }},
		{Header: "RPO", Cell: func(f formatter, d *pb.DrillShareResponse) string { return f.formatPreciseMillis(d.GetRpoMs()) }},
		{Header: "BEHIND", Cell: func(f formatter, d *pb.DrillShareResponse) string { return f.formatSize(d.GetRpoBytes()) }},
		{Header: "CONTENT", Cell: func(_ formatter, d *pb.DrillShareResponse) string {
			if d.GetIdentical() {
				return "identical"
			}
			return "DIFFERS"
		}},
		{Header: "FILES", Cell: func(_ formatter, d *pb.DrillShareResponse) string { return formatInt(d.GetFiles()) }},
		{Header: "SIZE", Cell: func(f formatter, d *pb.DrillShareResponse) string { return f.formatSize(d.GetBytes()) }},
		{Header: "CLONED", Wide: true, Cell: func(f formatter, d *pb.DrillShareResponse) string { return f.formatPreciseMillis(d.GetCloneMs()) }},
		{Header: "EXPORTED", Wide: true, Cell: func(f formatter, d *pb.DrillShareResponse) string { return f.formatPreciseMillis(d.GetExportMs()) }},
		{Header: "SNAPSHOT", Wide: true, Cell: func(_ formatter, d *pb.DrillShareResponse) string { return d.GetSnapshot() }},
		{Header: "SHA256", Wide: true, Cell: func(_ formatter, d *pb.DrillShareResponse) string { return d.GetSha256() }},
		{Header: "OF ACTIVE", Wide: true, Cell: func(_ formatter, d *pb.DrillShareResponse) string { return d.GetSourceSha256() }},
	},
}

// formatPreciseMillis formats a duration with millisecond precision, or as a plain number with
// --exact. A negative value means unknown.
func (f formatter) formatPreciseMillis(ms int64) string {
	switch {
	case f.exact:
		return formatInt(ms)
	case ms < 0:
		return "-"
	}
	return (time.Duration(ms) * time.Millisecond).String()
}

func (a *App) newFailoverDrillCmd() *cobra.Command {
	var on string
	cmd := a.newCommand(commandSpec{
		use: "drill", args: []arg{anyShareArg}, short: "Test a failover of a share or volume without causing one",
		long: `Test a failover of a share without causing one. The standby's node clones its newest sync point and exports the clone
read-only. A test client reads it, and its whole contents are compared with the same snapshot on the active replica. Then the
clone is removed. No data changes. For a volume over iSCSI only the contents are compared.

RTO is the time from the start until the clone responds; a real failover takes 2.5s more, to detect that the node is
down. RPO and BEHIND show what a failover at that moment would have lost. The command fails if the contents differ. The
standby is then marked corrupt and can be promoted only with --force, until cairn replica resync has copied it again.`,
		example:  "cairn drill docs -o json",
		features: withOutput | withProject | noDeadline | withVolumes,
		run: func(ctx context.Context, r *runner, args []string) error {
			ctx, cancel := withCopyTimeout(ctx)
			defer cancel()
			share := trimKindPrefix(cairn.KindShare, args[0])
			resp, err := r.DrillShare(ctx, &pb.DrillShareRequest{Share: share, Replica: trimKindPrefix(cairn.KindReplica, on)})
			if err != nil {
				return err
			}
			if err := r.print(drillView.newRowResult(resp)); err != nil {
				return err
			}
			if !resp.GetIdentical() {
				return fmt.Errorf("%s: snapshot %s on %s differs from the one on the active replica: %w; see: %s",
					shareNameToRef(share), resp.GetSnapshot(), resp.GetReplica().GetNode(), cairn.ErrCorrupt, r.suggestCommand("cairn replica list %s -o wide", share))
			}
			return nil
		},
	})
	cmd.Flags().StringVar(&on, "on", "", "the standby to test, by its `NODE` or ID (default: any that is in sync)")
	mustRegisterCompletion(cmd, "on", a.completeFlag(completeNodes))
	return cmd
}
