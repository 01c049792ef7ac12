package cli

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// manageOrphan makes a share of an orphan, under its former name if the pool knows that.
func manageOrphan(o *pb.PoolObject) string {
	id := o.GetName()
	project, name, known := strings.Cut(o.GetOrphan().GetFormerShare(), "/")
	if !known {
		name = "found-" + id[strings.LastIndex(id, "-")+1:] // the part of an identifier that is random
	}
	command := "cairn " + objectKind(o) + " manage " + name + " --pool " + o.GetPool() + " --object " + id
	if known {
		command += " --project " + project
	}
	return command
}

// copies are orphans, of which some are replicas of the same share.
type copies []*pb.PoolObject

// better returns the copy of an orphan that should become the share instead of it; nil if there is none.
func (c copies) better(o *pb.PoolObject) *pb.PoolObject {
	best := o
	for _, other := range c {
		if sameShare(o, other) && newer(other, best) {
			best = other
		}
	}
	if best == o {
		return nil
	}
	return best
}

// sameShare: replicas of a share have snapshots in common, those of replication at least.
func sameShare(a, b *pb.PoolObject) bool {
	return slices.ContainsFunc(a.GetOrphan().GetSnapshotIds(), func(id string) bool { return slices.Contains(b.GetOrphan().GetSnapshotIds(), id) })
}

// newer orders the copies of a share. The one that was active has all that the standbys have.
func newer(a, b *pb.PoolObject) bool {
	if a.GetOrphan().GetStandby() != b.GetOrphan().GetStandby() {
		return b.GetOrphan().GetStandby()
	}
	at := func(o *pb.PoolObject) time.Time {
		t, _ := time.Parse(time.RFC3339Nano, o.GetOrphan().GetNewestSnapshotAt()) // "" is the oldest
		return t
	}
	if order := at(a).Compare(at(b)); order != 0 {
		return order > 0
	}
	return a.GetPool() < b.GetPool()
}

// listUnmanaged lists what is in any pool and not managed. A pool that cannot be asked does not hide the others.
func (r *request) listUnmanaged(ctx context.Context) error {
	pools, err := r.ListPools(ctx, &pb.ListPoolsRequest{Read: r.read()})
	if err != nil {
		return err
	}
	var all []*pb.PoolObject
	var silent []string
	var why error
	for _, pool := range pools.GetPools() {
		found, err := r.poolObjects(ctx, pool.GetName())
		if all = append(all, found...); err != nil {
			silent, why = append(silent, pool.GetName()), cmp.Or(why, err)
		}
	}
	if err := r.print(poolObjectView(r, true, all).list(all, "nothing that is not managed")); err != nil || why == nil {
		return err
	}
	return fmt.Errorf("not listed: %s: %w", someShares(silent), why)
}

func (a *App) poolDeleteObject() *cobra.Command {
	return a.command(spec{
		use: "delete-object", args: []arg{poolArg, {name: "OBJECT"}}, short: "Delete an orphan from a pool",
		long: `Delete an orphan, which is a share or volume that the cluster does not know, with its snapshots. cairn pool objects lists them.
The command says what will be lost and asks first; where it cannot ask it needs --yes.`,
		example: "cairn pool delete-object n1/data 01990000-0000-7000-8000-000000000001",
		takes:   prints | mutates | waits | destroys,
		run: func(ctx context.Context, r *request, args []string) error {
			in := &pb.DeletePoolObjectRequest{Mutation: &pb.Mutation{DryRun: true}, Pool: bare(cairn.KindPool, args[0]), Object: args[1]}
			costs, err := r.DeletePoolObject(ctx, in)
			if err != nil {
				return err
			}
			text := orphanText(r, costs.GetObject())
			if err := r.confirm(ctx, true, "lost for good: %s", text); err != nil {
				return err
			}
			ref := "object/" + in.GetObject()
			if r.would("delete %s", text) {
				return r.print(sentence(ref, ref+" is still there", costs))
			}
			in.Mutation = r.mutation()
			answer, err := r.DeletePoolObject(ctx, in)
			if err != nil {
				return err
			}
			if err := r.waitFor(ctx, ref, in, answer); err != nil {
				return err
			}
			return r.print(sentence(ref, ref+" "+r.done("deleted", "is being deleted"), answer))
		},
	})
}

// orphanText says what somebody loses with an orphan.
func orphanText(r *request, o *pb.PoolObject) string {
	orphan := o.GetOrphan()
	text := fmt.Sprintf("orphan %s in pool/%s (%s", o.GetName(), o.GetPool(), cairn.FormatSize(o.GetSize()))
	if n := orphan.GetSnapshots(); n > 0 {
		text += fmt.Sprintf(", snapshots: %d", n)
	}
	if was := orphan.GetFormerShare(); was != "" {
		text += ", was " + objectKind(o) + " " + was
	}
	if of := orphan.GetCopyOf(); of != "" {
		return text + "), an old copy of " + of
	}
	return text + "), perhaps the only copy of its data"
}
