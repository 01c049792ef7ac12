package cli

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var verdictView = view[*pb.PlacementVerdict]{
	ref: func(v *pb.PlacementVerdict) string { return string(cairn.KindPool) + "/" + v.GetPool() },
	columns: []Column[*pb.PlacementVerdict]{
		{Header: "POOL", Cell: func(_ formatter, v *pb.PlacementVerdict) string { return v.GetPool() }},
		{Header: "FITS", Cell: func(_ formatter, v *pb.PlacementVerdict) string { return formatBool(v.GetAccepted()) }},
		{Header: "SCORE", Cell: func(_ formatter, v *pb.PlacementVerdict) string {
			if !v.GetAccepted() {
				return ""
			}
			return fmt.Sprintf("%.3f", v.GetScore())
		}},
		{Header: "FILTER", Cell: func(_ formatter, v *pb.PlacementVerdict) string { return v.GetFilter() }},
		{Header: "REASON", Cell: func(_ formatter, v *pb.PlacementVerdict) string {
			return sanitizeLine(cmp.Or(v.GetReason(), v.GetNote()))
		}},
		{Header: "TERMS", Wide: true, Cell: func(_ formatter, v *pb.PlacementVerdict) string {
			return strings.Join(mapToStrings(v.GetTerms(), func(t *pb.PlacementTerm) string {
				return fmt.Sprintf("%s=%.3f*%g", t.GetName(), t.GetValue(), t.GetWeight())
			}), "\n")
		}},
	},
}

func (a *App) newPlacementCmd() *cobra.Command {
	in := &pb.ExplainPlacementRequest{}
	var bytes sizeFlag
	explain := a.newCommand(commandSpec{
		use: "explain", short: "Show where a share would be placed, and why",
		long: `Show how the cluster would place a new share: for each pool its score, or the filter that excludes it and why. The first pool
is the one that would be chosen. -o wide shows how each score is calculated.`,
		example:  "cairn placement explain --size 100GiB --zone b",
		features: withOutput,
		run: func(ctx context.Context, r *runner, _ []string) error {
			if in.Size = int64(bytes); in.Size == 0 {
				return usagef("placement: --size is missing; give one, such as --size 10GiB")
			}
			if err := r.resolveNetworkFlag(ctx, &in.Network); err != nil {
				return err
			}
			resp, err := r.ExplainPlacement(ctx, in)
			if err != nil {
				return err
			}
			res := verdictView.newListResult(resp.GetVerdicts(), "no pools")
			res.messages, res.isList = []proto.Message{resp}, false
			if err := r.print(res); err != nil {
				return err
			}
			if resp.GetChosen() == "" {
				return fmt.Errorf("placement: no pool fits: %w; the reasons are above", cairn.ErrCapacity)
			}
			return nil
		},
	})
	explain.Flags().Var(&bytes, "size", "size, such as 10GiB")
	explain.Flags().StringVar(&in.Type, "type", "", "share type (default: default)")
	explain.Flags().StringVar(&in.Protocol, "proto", "", "access protocol, such as webdav (default: the first one that the cluster serves)")
	a.addNetworkFlag(explain, &in.Network, "only pools that can serve this share network; for one of another project, give its ID")
	explain.Flags().StringVar(&in.Zone, "zone", "", "only pools of nodes in this zone")
	a.addAffinityFlags(explain, &in.Near, &in.ApartFrom)
	mustRegisterCompletion(explain, "type", a.completeFlag(completeTypes))
	mustRegisterCompletion(explain, "zone", a.completeFlag(completeZones))
	return a.newParentCommand("placement", "Where shares and volumes are placed", explain, a.newPlacementSimulateCmd())
}

// addAffinityFlags adds --near and --apart-from, which constrain the placement of a new share.
func (a *App) addAffinityFlags(cmd *cobra.Command, near, apartFrom *[]string) {
	cmd.Flags().StringArrayVar(near, "near", nil, "place it on the node that serves this `SHARE`, or volume/NAME; may be repeated")
	cmd.Flags().StringArrayVar(apartFrom, "apart-from", nil, "avoid nodes with a replica of this `SHARE`, or volume/NAME; may be repeated")
	for _, flag := range []string{"near", "apart-from"} {
		mustRegisterCompletion(cmd, flag, a.completeFlag(completeAnyShare))
	}
}

var lossView = view[*pb.LostReplica]{
	ref: func(r *pb.LostReplica) string {
		return string(shareKindForStorageFormat(r.GetFormat()).kind) + "/" + r.GetShare()
	},
	columns: []Column[*pb.LostReplica]{
		{Header: "SHARE", Cell: func(_ formatter, r *pb.LostReplica) string {
			return string(shareKindForStorageFormat(r.GetFormat()).kind) + "/" + r.GetShare()
		}},
		{Header: "LOSES", Cell: func(_ formatter, r *pb.LostReplica) string { return r.GetPool() }},
		{Header: "SERVED BY", Cell: func(_ formatter, r *pb.LostReplica) string { return cmp.Or(r.GetActive(), "none: its data is lost") }},
		{Header: "BY ITSELF", Cell: func(_ formatter, r *pb.LostReplica) string { return formatBool(r.GetAutomatic()) }},
		{Header: "ROOM FOR A NEW COPY", Cell: func(_ formatter, r *pb.LostReplica) string {
			return cmp.Or(r.GetNewPool(), "none: "+sanitizeLine(r.GetReason()))
		}},
		{Header: "PROJECT", Wide: true, Cell: func(_ formatter, r *pb.LostReplica) string { return r.GetProject() }},
	},
}

func shareKindForStorageFormat(format string) shareKind {
	if format == string(cairn.FormatBlock) {
		return volumes
	}
	return fileShares
}

func (a *App) newPlacementSimulateCmd() *cobra.Command {
	in := &pb.SimulateLossRequest{}
	cmd := a.newCommand(commandSpec{
		use: "simulate", short: "Show what the loss of a node would do to shares",
		long: `Show each replica that would be lost with a node, which other replica would then serve its share, whether that happens
automatically, and which pool has space for a new replica. Nothing is changed.`,
		example:  "cairn placement simulate --lose n3",
		features: withOutput,
		run: func(ctx context.Context, r *runner, _ []string) error {
			if len(in.GetNodes()) == 0 {
				return usagef("placement: --lose is missing; name a node, such as --lose n3")
			}
			resp, err := r.SimulateLoss(ctx, in)
			if err != nil {
				return err
			}
			if len(resp.GetReplicas()) == 0 {
				r.notef("no share or volume has a replica there")
			}
			res := lossView.newListResult(resp.GetReplicas(), "")
			res.messages, res.isList = []proto.Message{resp}, false
			return r.print(res)
		},
	})
	cmd.Flags().StringArrayVar(&in.Nodes, "lose", nil, "simulate the loss of this `NODE`; may be repeated")
	mustRegisterCompletion(cmd, "lose", a.completeFlag(completeNodes))
	return cmd
}
