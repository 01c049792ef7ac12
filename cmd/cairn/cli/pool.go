package cli

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/namelist"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var poolView = view[*pb.Pool]{
	ref: poolRef,
	columns: []Column[*pb.Pool]{
		{Header: "POOL", Cell: func(_ formatter, p *pb.Pool) string { return p.GetName() }},
		{Header: "DRIVER", Cell: func(_ formatter, p *pb.Pool) string { return p.GetDriver() }},
		{Header: "STATE", Cell: func(_ formatter, p *pb.Pool) string { return formatPoolState(p) }},
		{Header: "TOTAL", Cell: func(f formatter, p *pb.Pool) string { return f.formatSize(p.GetTotal()) }},
		{Header: "FREE", Cell: func(f formatter, p *pb.Pool) string { return f.formatSize(p.GetFree()) }},
		{Header: "PROMISED", Cell: func(f formatter, p *pb.Pool) string { return f.formatSize(p.GetProvisioned()) }},
		{Header: "PROMISABLE", Cell: func(f formatter, p *pb.Pool) string { return f.formatSize(p.GetProvisionable()) }},
		{Header: "REPLICAS", Cell: func(_ formatter, p *pb.Pool) string { return formatInt(p.GetReplicas()) }},
		{Header: "RESERVED", Wide: true, Cell: func(_ formatter, p *pb.Pool) string { return formatInt(p.GetReservedPercent()) + "%" }},
		{Header: "OVERSUBSCRIPTION", Wide: true, Cell: func(_ formatter, p *pb.Pool) string { return formatInt(p.GetOverSubscriptionPercent()) + "%" }},
		{Header: "CAPABILITIES", Wide: true, Cell: func(_ formatter, p *pb.Pool) string { return strings.Join(p.GetCapabilities(), "\n") }},
		{Header: "PROTOCOLS", Wide: true, Cell: func(_ formatter, p *pb.Pool) string { return strings.Join(p.GetProtocols(), "\n") }},
		{Header: "FAULT", Wide: true, Cell: func(_ formatter, p *pb.Pool) string { return formatFault(p.GetFault()) }},
		{Header: "NOTES", Wide: true, Cell: func(_ formatter, p *pb.Pool) string { return strings.Join(p.GetNotes(), "; ") }},
		{Header: "FULL", Wide: true, Cell: func(_ formatter, p *pb.Pool) string {
			if p.GetFree() < 0 {
				return ""
			}
			return formatPercent(p.GetTotal()-p.GetFree(), p.GetTotal())
		}},
		healthColumn[*pb.Pool](),
		conditionsColumn[*pb.Pool](),
		{Header: "REPAIRED", Wide: true, Cell: func(f formatter, p *pb.Pool) string { return f.formatSize(p.GetRepairedBytes()) }},
		{Header: "LOCATION", Wide: true, Cell: func(_ formatter, p *pb.Pool) string { return p.GetLocation() }},
	},
}

func poolRef(p *pb.Pool) string { return string(cairn.KindPool) + "/" + p.GetName() }

func formatPoolState(p *pb.Pool) string {
	switch {
	case p.GetFault().GetCode() == string(cairn.FaultPool) && p.GetFrozen():
		return "frozen (missing)"
	case p.GetFault().GetCode() == string(cairn.FaultPool):
		return "missing"
	case p.GetFault().GetCode() == string(cairn.FaultDisk) && !p.GetFrozen():
		return "failed"
	case p.GetRetiring():
		return formatStatus("retiring", p.GetFault())
	case p.GetFrozen():
		return formatStatus("frozen", p.GetFault())
	case p.GetFault() != nil:
		return p.GetFault().GetCode()
	}
	return "ok"
}

var poolArg = arg{"NODE/POOL", completePools}

func (a *App) newPoolCmd() *cobra.Command {
	return a.newParentCommand("pool", "Storage for shares and volumes", a.newPoolListCmd(), a.newPoolShowCmd(), a.newPoolAddCmd(), a.newPoolRetireCmd(), a.newPoolRemoveCmd(), a.newPoolFreezeCmd(), a.newPoolThawCmd(), a.newPoolReplaceCmd(), a.newPoolReplayCmd(), a.newPoolDecryptCmd(), a.newPoolObjectsCmd(), a.newPoolDeleteObjectCmd())
}

// splitPoolName splits "NODE/POOL" into its two parts.
func splitPoolName(path string) (node, pool string, err error) {
	node, pool, ok := strings.Cut(trimKindPrefix(cairn.KindPool, path), "/")
	if !ok || node == "" || pool == "" {
		return "", "", usagef("pool %q: want NODE/POOL, such as n1/data", path)
	}
	return node, pool, nil
}

func (a *App) newPoolListCmd() *cobra.Command {
	unmanaged := false
	cmd := a.newCommand(commandSpec{
		use: "list", short: "List the pools", features: withOutput | withStale,
		long: `List the pools. PROMISED is the provisioned capacity: the sum of the sizes of shares and volumes. PROMISABLE is the
limit for it: the pool's size minus the reserve, times the over-subscription ratio.`,
		run: func(ctx context.Context, r *runner, _ []string) error {
			if unmanaged {
				return r.printUnmanagedObjects(ctx)
			}
			resp, err := r.ListPools(ctx, &pb.ListPoolsRequest{Read: r.readOptions()})
			if err != nil {
				return err
			}
			return r.print(poolView.newListResult(resp.GetPools(), "no pools"))
		},
	})
	cmd.Flags().BoolVar(&unmanaged, "unmanaged", false, "list unmanaged objects on all pools instead, as cairn pool objects does for one pool")
	return cmd
}

func (a *App) newPoolShowCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "show", args: []arg{poolArg}, short: "Show a pool", features: withOutput | withStale,
		run: func(ctx context.Context, r *runner, args []string) error {
			resp, err := r.GetPool(ctx, &pb.GetPoolRequest{Pool: trimKindPrefix(cairn.KindPool, args[0]), Read: r.readOptions()})
			if err != nil {
				return err
			}
			return r.print(poolView.newDetailResult(resp.GetPool()))
		},
	})
}

func (a *App) newPoolFreezeCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "freeze", args: []arg{poolArg}, short: "Place no new replicas on a pool", features: withOutput | withDryRun,
		long: "Place no new replicas on a pool. Existing ones are served as before.",
		run: func(ctx context.Context, r *runner, args []string) error {
			return freezePool(ctx, r, args[0], false)
		},
	})
}

func (a *App) newPoolThawCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "thaw", args: []arg{poolArg}, short: "Allow new replicas on a pool again", features: withOutput | withDryRun,
		run: func(ctx context.Context, r *runner, args []string) error {
			return freezePool(ctx, r, args[0], true)
		},
	})
}

func freezePool(ctx context.Context, r *runner, pool string, thaw bool) error {
	resp, err := r.FreezePool(ctx, &pb.FreezePoolRequest{Mutation: r.newMutationOptions(), Pool: trimKindPrefix(cairn.KindPool, pool), Thaw: thaw})
	if err != nil {
		return err
	}
	verb := "freeze"
	if thaw {
		verb = "thaw"
	}
	r.printIfDryRun("%s %s", verb, poolRef(resp.GetPool()))
	return r.print(poolView.newRowResult(resp.GetPool()))
}

func (a *App) newPoolReplaceCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "replace", args: []arg{poolArg}, short: "Replace a lost disk with a new one",
		long: `Replace a lost disk with a new, empty one. First mount the new disk where the old one was, or create a zpool with the
old name. Replicas from the old disk are copied again from other nodes. Shares that had no other replica are reported as
lost. The command lists what will be lost and asks for confirmation; without a terminal, pass --yes. If a disk is only
missing, you do not need this: the pool is used again when the disk is back.`,
		example:  "cairn pool replace n1/second",
		features: withOutput | withDryRun | withConfirm,
		run: func(ctx context.Context, r *runner, args []string) error {
			name := trimKindPrefix(cairn.KindPool, args[0])
			preview, err := r.ReplacePool(ctx, &pb.ReplacePoolRequest{Mutation: &pb.Mutation{DryRun: true}, Pool: name})
			if err != nil {
				return err
			}
			text := describeReplicasOnLostDisk(preview)
			if err := r.confirm(ctx, true, "the replicas on the old disk of pool/%s will be discarded: %s", name, text); err != nil {
				return err
			}
			if r.flags.change.dryRun {
				r.printIfDryRun("replace the disk of pool/%s: %s", name, text)
				return r.print(poolView.newRowResult(preview.GetPool()))
			}
			resp, err := r.ReplacePool(ctx, &pb.ReplacePoolRequest{Mutation: r.newMutationOptions(), Pool: name})
			if err != nil {
				return err
			}
			r.notef("pool/%s has a new disk: %s", name, describeReplicasOnLostDisk(resp))
			return r.print(poolView.newRowResult(resp.GetPool()))
		},
	})
}

// describeReplicasOnLostDisk describes what happens to the replicas that were on a lost disk.
func describeReplicasOnLostDisk(c *pb.ReplacePoolResponse) string {
	var parts []string
	isRecoverable := func(name string) bool { return slices.Contains(c.GetRecoverableShares(), name) }
	if shares := slices.DeleteFunc(slices.Clone(c.GetLostShares()), isRecoverable); len(shares) > 0 {
		parts = append(parts, "lost, because there is no other replica: "+summarizeNames(shares))
	}
	if shares := c.GetRecoverableShares(); len(shares) > 0 {
		parts = append(parts, "unavailable until one of their other replicas is back, so check those nodes and disks: "+summarizeNames(shares))
	}
	if shares := c.GetTakenOver(); len(shares) > 0 {
		parts = append(parts, "continue from another replica, without the newest writes unless it is a mirror: "+summarizeNames(shares))
	}
	if snapshots := c.GetLostSnapshots(); len(snapshots) > 0 {
		parts = append(parts, "diverged snapshots that are lost, so delete them afterwards: "+summarizeNames(snapshots))
	}
	if n := c.GetRefetched(); n > 0 {
		parts = append(parts, fmt.Sprintf("standbys that are copied again: %d", n))
	}
	if len(parts) == 0 {
		return "no share or volume had a replica there"
	}
	return strings.Join(parts, "; ")
}

// summarizeNames joins up to ten names and counts the rest, to keep prompts readable.
func summarizeNames(names []string) string { return namelist.JoinUpTo(names, 10) }
