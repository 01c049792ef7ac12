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

// importCommandForOrphan returns the command that imports an orphan (pool data that no share owns),
// under its former name if the pool recorded it.
func importCommandForOrphan(o *pb.PoolObject) string {
	id := o.GetName()
	project, name, known := strings.Cut(o.GetOrphan().GetFormerShare(), "/")
	if !known || o.GetOrphan().GetCopyOf() != "" { // In the second case, the name is taken.
		name = "found-" + id[strings.LastIndex(id, "-")+1:] // Use the random part of the ID as the name's suffix.
	}
	command := "cairn " + importableResourceKind(o) + " manage " + name + " --pool " + o.GetPool() + " --object " + id
	if known {
		command += " --project " + project
	}
	if o.GetOrphan().GetEncryptionKeyId() != "" {
		command += " --type ENCRYPTED-TYPE"
	}
	return command
}

// orphanSet is a list of orphans (pool data that no share owns). Several may be replicas of the
// same former share.
type orphanSet []*pb.PoolObject

// findNewerReplicaOfSameShare searches the orphaned replicas for the newest copy of the same share
// as o. It returns nil if o itself is the newest.
func (c orphanSet) findNewerReplicaOfSameShare(o *pb.PoolObject) *pb.PoolObject {
	best := o
	for _, other := range c {
		if other.GetUnfit() == "" && areReplicasOfSameShare(o, other) && isNewerReplica(other, best) {
			best = other
		}
	}
	if best == o {
		return nil
	}
	return best
}

// areReplicasOfSameShare reports whether two unowned pool objects are replicas of one share.
// Mirrors record their volume. Other replicas have a snapshot in common, at least a sync point.
func areReplicasOfSameShare(a, b *pb.PoolObject) bool {
	if id := a.GetOrphan().GetHistory().GetShareId(); id != "" && id == b.GetOrphan().GetHistory().GetShareId() {
		return true
	}
	return slices.ContainsFunc(a.GetOrphan().GetSnapshotIds(), func(id string) bool { return slices.Contains(b.GetOrphan().GetSnapshotIds(), id) })
}

func orphanHistory(o *pb.PoolObject) cairn.ReplicaHistory {
	h := o.GetOrphan().GetHistory()
	return cairn.ReplicaHistory{Term: h.GetTerm(), Settled: h.GetSettled(), Changed: h.GetChanged(), IsSource: h.GetSource(), IsPartial: h.GetPartial()}
}

// describeOtherCopy explains why the list suggests better instead of o.
func describeOtherCopy(o, better *pb.PoolObject) string {
	text := "copy of " + better.GetName() + " in " + better.GetPool()
	if order := orphanHistory(o).Compare(orphanHistory(better)); order == cairn.HistoryOlder || order == cairn.HistoryEqual {
		return text + ", which is as new or newer"
	}
	return text + ", which may lack writes that this one has"
}

// isNewerReplica reports whether a share should continue with replica a rather than b. Nodes of
// earlier releases report no history; a formerly active replica then wins.
func isNewerReplica(a, b *pb.PoolObject) bool {
	if x, y := orphanHistory(a), orphanHistory(b); x.IsKnown() && y.IsKnown() && x.Rank(y) != 0 {
		return x.Rank(y) > 0
	}
	if a.GetOrphan().GetStandby() != b.GetOrphan().GetStandby() {
		return b.GetOrphan().GetStandby()
	}
	newestSnapshotTime := func(o *pb.PoolObject) time.Time {
		// An empty timestamp yields the zero time, which sorts as oldest.
		t, _ := time.Parse(time.RFC3339Nano, o.GetOrphan().GetNewestSnapshotAt())
		return t
	}
	if order := newestSnapshotTime(a).Compare(newestSnapshotTime(b)); order != 0 {
		return order > 0
	}
	// The first replica of a share has the lowest ID, and is active until a promotion.
	return cmp.Or(cmp.Compare(a.GetName(), b.GetName()), cmp.Compare(a.GetPool(), b.GetPool())) < 0
}

// printUnmanagedObjects prints the unmanaged objects of all pools. If a pool fails, it still prints
// the others.
func (r *runner) printUnmanagedObjects(ctx context.Context) error {
	pools, err := r.ListPools(ctx, &pb.ListPoolsRequest{Read: r.readOptions()})
	if err != nil {
		return err
	}
	var all []*pb.PoolObject
	var failedPools []string
	var firstErr error
	for _, pool := range pools.GetPools() {
		found, err := r.listPoolObjects(ctx, pool.GetName())
		if all = append(all, found...); err != nil {
			failedPools, firstErr = append(failedPools, pool.GetName()), cmp.Or(firstErr, err)
		}
	}
	if err := r.print(poolObjectView(r, true, all).newListResult(all, "no unmanaged objects")); err != nil || firstErr == nil {
		return err
	}
	return fmt.Errorf("not listed: %s: %w", summarizeNames(failedPools), firstErr)
}

func (a *App) newPoolDeleteObjectCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "delete-object", args: []arg{poolArg, {name: "OBJECT"}}, short: "Delete an orphan from a pool",
		long: `Delete an orphan, which is a share or volume that is missing from the cluster state, with its snapshots. cairn pool
objects lists them. The command shows what will be lost and asks for confirmation; without a terminal, pass --yes.`,
		example:  "cairn pool delete-object n1/data 01990000-0000-7000-8000-000000000001",
		features: withOutput | withDryRun | withWait | withConfirm,
		run: func(ctx context.Context, r *runner, args []string) error {
			in := &pb.DeletePoolObjectRequest{Mutation: &pb.Mutation{DryRun: true}, Pool: trimKindPrefix(cairn.KindPool, args[0]), Object: args[1]}
			preview, err := r.DeletePoolObject(ctx, in)
			if err != nil {
				return err
			}
			text := describeOrphan(r, preview.GetObject())
			if err := r.confirm(ctx, true, "will be permanently deleted: %s", text); err != nil {
				return err
			}
			ref := "object/" + in.GetObject()
			if r.printIfDryRun("delete %s", text) {
				return r.print(newMessageResult(ref, ref+" is still there", preview))
			}
			in.Mutation = r.newMutationOptions()
			resp, err := r.DeletePoolObject(ctx, in)
			if err != nil {
				return err
			}
			if err := r.waitForOperation(ctx, ref, in, resp); err != nil {
				return err
			}
			return r.print(newMessageResult(ref, ref+" "+r.taskOutcomeText("deleted", "is being deleted"), resp))
		},
	})
}

// describeOrphan describes an orphan (pool data that no share owns), so that the user knows what
// deleting it loses.
func describeOrphan(r *runner, o *pb.PoolObject) string {
	orphan := o.GetOrphan()
	text := fmt.Sprintf("orphan %s in pool/%s (%s", o.GetName(), o.GetPool(), cairn.FormatSize(o.GetSize()))
	if n := orphan.GetSnapshots(); n > 0 {
		text += fmt.Sprintf(", snapshots: %d", n)
	}
	if was := orphan.GetFormerShare(); was != "" {
		text += ", was " + importableResourceKind(o) + " " + was
	}
	if of := orphan.GetCopyOf(); of != "" {
		return text + "), a copy of " + of + " that may have other data"
	}
	return text + "), perhaps the only copy of its data"
}
