package cli

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var poolView = view[*pb.Pool]{
	ref: poolRef,
	columns: []Column[*pb.Pool]{
		{Header: "POOL", Cell: func(_ format, p *pb.Pool) string { return p.GetName() }},
		{Header: "DRIVER", Cell: func(_ format, p *pb.Pool) string { return p.GetDriver() }},
		{Header: "STATE", Cell: func(_ format, p *pb.Pool) string { return poolState(p) }},
		{Header: "TOTAL", Cell: func(f format, p *pb.Pool) string { return f.size(p.GetTotal()) }},
		{Header: "FREE", Cell: func(f format, p *pb.Pool) string { return f.size(p.GetFree()) }},
		{Header: "PROMISED", Cell: func(f format, p *pb.Pool) string { return f.size(p.GetProvisioned()) }},
		{Header: "PROMISABLE", Cell: func(f format, p *pb.Pool) string { return f.size(p.GetProvisionable()) }},
		{Header: "REPLICAS", Cell: func(_ format, p *pb.Pool) string { return number(p.GetReplicas()) }},
		{Header: "RESERVED", Wide: true, Cell: func(_ format, p *pb.Pool) string { return number(p.GetReservedPercent()) + "%" }},
		{Header: "OVERSUBSCRIPTION", Wide: true, Cell: func(_ format, p *pb.Pool) string { return number(p.GetOverSubscriptionPercent()) + "%" }},
		{Header: "CAPABILITIES", Wide: true, Cell: func(_ format, p *pb.Pool) string { return strings.Join(p.GetCapabilities(), "\n") }},
		{Header: "PROTOCOLS", Wide: true, Cell: func(_ format, p *pb.Pool) string { return strings.Join(p.GetProtocols(), "\n") }},
		{Header: "FAULT", Wide: true, Cell: func(_ format, p *pb.Pool) string { return fault(p.GetFault()) }},
		{Header: "NOTES", Wide: true, Cell: func(_ format, p *pb.Pool) string { return strings.Join(p.GetNotes(), "; ") }},
		{Header: "FULL", Wide: true, Cell: func(_ format, p *pb.Pool) string {
			if p.GetFree() < 0 {
				return ""
			}
			return percent(p.GetTotal()-p.GetFree(), p.GetTotal())
		}},
		healthColumn[*pb.Pool](),
		conditionsColumn[*pb.Pool](),
	},
}

func poolRef(p *pb.Pool) string { return string(cairn.KindPool) + "/" + p.GetName() }

func poolState(p *pb.Pool) string {
	switch {
	case p.GetFrozen():
		return health("frozen", p.GetFault())
	case p.GetFault() != nil:
		return p.GetFault().GetCode()
	}
	return "ok"
}

var poolArg = arg{"NODE/POOL", completePools}

func (a *App) pool() *cobra.Command {
	return a.group("pool", "Storage for shares and volumes", a.poolList(), a.poolShow(), a.poolFreeze(), a.poolThaw(), a.poolReplace(), a.poolObjects(), a.poolDeleteObject())
}

// splitPool splits "node/pool".
func splitPool(path string) (node, pool string, err error) {
	node, pool, ok := strings.Cut(bare(cairn.KindPool, path), "/")
	if !ok || node == "" || pool == "" {
		return "", "", usagef("pool %q: want NODE/POOL, such as n1/data", path)
	}
	return node, pool, nil
}

func (a *App) poolList() *cobra.Command {
	unmanaged := false
	cmd := a.command(spec{
		use: "list", short: "List the pools", takes: prints | reads,
		long: `List the pools. PROMISED is the sum of the sizes of shares and volumes. PROMISABLE is how much the pool may promise: its size
without the reserve, times the over-subscription.`,
		run: func(ctx context.Context, r *request, _ []string) error {
			if unmanaged {
				return r.listUnmanaged(ctx)
			}
			answer, err := r.ListPools(ctx, &pb.ListPoolsRequest{Read: r.read()})
			if err != nil {
				return err
			}
			return r.print(poolView.list(answer.GetPools(), "no pools"))
		},
	})
	cmd.Flags().BoolVar(&unmanaged, "unmanaged", false, "list what is on the pools and not managed instead, as cairn pool objects does for one of them")
	return cmd
}

func (a *App) poolShow() *cobra.Command {
	return a.command(spec{
		use: "show", args: []arg{poolArg}, short: "Show a pool", takes: prints | reads,
		run: func(ctx context.Context, r *request, args []string) error {
			answer, err := r.GetPool(ctx, &pb.GetPoolRequest{Pool: bare(cairn.KindPool, args[0]), Read: r.read()})
			if err != nil {
				return err
			}
			return r.print(poolView.detail(answer.GetPool()))
		},
	})
}

func (a *App) poolFreeze() *cobra.Command {
	return a.command(spec{
		use: "freeze", args: []arg{poolArg}, short: "Place no new replicas on a pool", takes: prints | mutates,
		long: "Place no new replicas on a pool. Existing ones are served as before.",
		run: func(ctx context.Context, r *request, args []string) error {
			return freezePool(ctx, r, args[0], false)
		},
	})
}

func (a *App) poolThaw() *cobra.Command {
	return a.command(spec{
		use: "thaw", args: []arg{poolArg}, short: "Allow new replicas on a pool again", takes: prints | mutates,
		run: func(ctx context.Context, r *request, args []string) error {
			return freezePool(ctx, r, args[0], true)
		},
	})
}

func freezePool(ctx context.Context, r *request, pool string, thaw bool) error {
	answer, err := r.FreezePool(ctx, &pb.FreezePoolRequest{Mutation: r.mutation(), Pool: bare(cairn.KindPool, pool), Thaw: thaw})
	if err != nil {
		return err
	}
	verb := "freeze"
	if thaw {
		verb = "thaw"
	}
	r.would("%s %s", verb, poolRef(answer.GetPool()))
	return r.print(poolView.row(answer.GetPool()))
}

func (a *App) poolReplace() *cobra.Command {
	return a.command(spec{
		use: "replace", args: []arg{poolArg}, short: "Replace a lost disk with a new one",
		long: `Replace a lost disk with a new, empty one. First mount the new disk where the old one was, or create a zpool with the old name.
Replicas from the old disk are copied again from other nodes. Shares that had no other replica stay lost, and say so. The
command lists what will be lost and asks for confirmation; without a terminal, pass --yes. If a disk is only missing, you do
not need this: the pool is used again when the disk is back.`,
		example: "cairn pool replace n1/second",
		takes:   prints | mutates | destroys,
		run: func(ctx context.Context, r *request, args []string) error {
			name := bare(cairn.KindPool, args[0])
			costs, err := r.ReplacePool(ctx, &pb.ReplacePoolRequest{Mutation: &pb.Mutation{DryRun: true}, Pool: name})
			if err != nil {
				return err
			}
			text := replaceCosts(costs)
			if err := r.confirm(ctx, true, "this is on the old disk of pool/%s and will be given up: %s", name, text); err != nil {
				return err
			}
			if r.flags.change.dryRun {
				r.would("replace the disk of pool/%s: %s", name, text)
				return r.print(poolView.row(costs.GetPool()))
			}
			answer, err := r.ReplacePool(ctx, &pb.ReplacePoolRequest{Mutation: r.mutation(), Pool: name})
			if err != nil {
				return err
			}
			r.notef("pool/%s has a new disk: %s", name, replaceCosts(answer))
			return r.print(poolView.row(answer.GetPool()))
		},
	})
}

// replaceCosts says what becomes of the replicas that were on a lost disk.
func replaceCosts(c *pb.ReplacePoolResponse) string {
	var parts []string
	if shares := c.GetLostShares(); len(shares) > 0 {
		parts = append(parts, "lost, because there is no other replica: "+someShares(shares))
	}
	if shares := c.GetTakenOver(); len(shares) > 0 {
		parts = append(parts, "continue from another replica, without the newest writes: "+someShares(shares))
	}
	if n := c.GetRefetched(); n > 0 {
		parts = append(parts, fmt.Sprintf("standbys that are copied again: %d", n))
	}
	if len(parts) == 0 {
		return "no share had a replica there"
	}
	return strings.Join(parts, "; ")
}

// someShares lists names, but not more than a person reads before an answer.
func someShares(names []string) string {
	const most = 10
	if len(names) <= most {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), len(names)-most)
}
