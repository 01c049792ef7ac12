package cli

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var syncView = view[*pb.ReplicaSync]{
	ref: func(s *pb.ReplicaSync) string { return string(cairn.KindReplica) + "/" + s.GetReplica().GetId() },
	columns: []Column[*pb.ReplicaSync]{
		{Header: "NODE", Cell: func(_ formatter, s *pb.ReplicaSync) string { return s.GetReplica().GetNode() }},
		{Header: "POOL", Cell: func(_ formatter, s *pb.ReplicaSync) string { return s.GetReplica().GetPool() }},
		{Header: "STATE", Cell: func(_ formatter, s *pb.ReplicaSync) string {
			return formatStatus(s.GetReplica().GetState(), s.GetReplica().GetFault())
		}},
		{Header: "LAG", Cell: func(f formatter, s *pb.ReplicaSync) string { return formatSyncLag(f, s) }},
		{Header: "BEHIND", Cell: func(f formatter, s *pb.ReplicaSync) string { return f.formatSize(s.GetLagBytes()) }},
		{Header: "TRANSFER", Cell: formatReceiveProgress},
		{Header: "READ-ONLY AT", Wide: true, Cell: func(_ formatter, s *pb.ReplicaSync) string { return formatLocations(s.GetReplica().GetLocations()) }},
		{Header: "ID", Wide: true, Cell: func(_ formatter, s *pb.ReplicaSync) string { return s.GetReplica().GetId() }},
		{Header: "EPOCH", Wide: true, Cell: func(_ formatter, s *pb.ReplicaSync) string { return formatInt(s.GetReplica().GetEpoch()) }},
		{Header: "FAULT", Wide: true, Cell: func(_ formatter, s *pb.ReplicaSync) string { return formatFault(s.GetReplica().GetFault()) }},
		{Header: "ERROR", Wide: true, Cell: func(_ formatter, s *pb.ReplicaSync) string { return sanitizeLine(s.GetError()) }},
	},
}

// formatSyncLag formats the time since the replica was last known to match the active replica.
func formatSyncLag(f formatter, s *pb.ReplicaSync) string {
	return f.formatMillis(s.GetLagMs())
}

// formatReceiveProgress formats the progress of the snapshot that the replica is receiving, if any.
func formatReceiveProgress(f formatter, s *pb.ReplicaSync) string {
	if s.GetTotal() == 0 {
		return ""
	}
	return fmt.Sprintf("%s of %s", f.formatSize(s.GetReceived()), f.formatSize(s.GetTotal()))
}

func (a *App) newReplicaCmd() *cobra.Command {
	return a.newParentCommand("replica", "Replicas of shares and volumes on other nodes", a.newReplicaAddCmd(), a.newReplicaRemoveCmd(), a.newReplicaListCmd(), a.newReplicaResyncCmd())
}

// replicaArg identifies a replica of the share in the preceding argument.
var replicaArg = arg{"REPLICA", completeNodes}

func (a *App) newReplicaAddCmd() *cobra.Command {
	in := &pb.AddReplicaRequest{}
	cmd := a.newCommand(commandSpec{
		use: "add", args: []arg{anyShareArg}, short: "Add a replica of a share or volume",
		long: `Add a replica of a share on another node. It receives its data from the active replica, and is out_of_sync until it has
everything, including snapshots. Types that were created without replication_type do not allow it.

A synchronous volume or share gets a mirror. With --async a volume gets a standby that hosts never wait for, such as in a distant zone.`,
		example:  "cairn replica add docs --zone ber2",
		features: withOutput | withProject | withDryRun | withWait | withVolumes,
		run: func(ctx context.Context, r *runner, args []string) error {
			in.Mutation, in.Share = r.newMutationOptions(), trimKindPrefix(cairn.KindShare, args[0])
			resp, err := r.AddReplica(ctx, in)
			if err != nil {
				return err
			}
			replica := resp.GetReplica()
			r.printIfDryRun("add a replica of %s on %s/%s", shareNameToRef(in.GetShare()), replica.GetNode(), replica.GetPool())
			if err := r.waitForOperation(ctx, string(cairn.KindReplica)+"/"+replica.GetId(), in, resp); err != nil {
				return err
			}
			if r.shouldWait() {
				current, err := r.GetShare(ctx, &pb.GetShareRequest{Share: in.GetShare()})
				if err != nil {
					return err
				}
				replica = findUpdatedItem(replica, current.GetShare().GetReplicas())
			}
			if replica.GetMirror() != nil {
				return r.print(mirrorSyncView().newRowResult(&pb.ReplicaSync{Replica: replica, LagMs: -1, LagBytes: -1}))
			}
			return r.print(syncView.newRowResult(&pb.ReplicaSync{Replica: replica, LagMs: -1, LagBytes: -1}))
		},
	})
	cmd.Flags().BoolVar(&in.Async, "async", false, "for a synchronous volume: add an asynchronous standby instead of a mirror")
	cmd.Flags().StringVar(&in.Zone, "zone", "", "only pools of nodes in this zone")
	cmd.Flags().StringVar(&in.Pool, "pool", "", "only this pool, as `NODE/POOL`, or NODE if it has one pool")
	addFlagAlias(cmd, "to", "pool")
	mustRegisterCompletion(cmd, "zone", a.completeFlag(completeZones))
	mustRegisterCompletion(cmd, "to", a.completeFlag(completePools))
	mustRegisterCompletion(cmd, "pool", a.completeFlag(completePools))
	return cmd
}

func (a *App) newReplicaRemoveCmd() *cobra.Command {
	var force bool
	cmd := a.newCommand(commandSpec{
		use: "remove", args: []arg{anyShareArg, replicaArg}, short: "Remove a standby of a share or volume",
		long: `Remove a standby of a share, named by its node or ID. The active replica cannot be removed. If the standby's node is down, if
it has data that no other replica has (see cairn replica list), or if the active replica cannot confirm its data, you need --force.

The share then has one replica fewer. To keep its redundancy, use cairn share move --from, cairn node retire or cairn pool retire.`,
		example:  "cairn replica remove docs n3",
		features: withOutput | withProject | withDryRun | withWait | withConfirm | withVolumes,
		run: func(ctx context.Context, r *runner, args []string) error {
			share := trimKindPrefix(cairn.KindShare, args[0])
			in := &pb.RemoveReplicaRequest{Mutation: &pb.Mutation{DryRun: true}, Share: share, Replica: trimKindPrefix(cairn.KindReplica, args[1]), Force: force}
			var warned []string
			if r.willPrompt() {
				preview, err := r.RemoveReplica(ctx, in)
				if err != nil {
					return err
				}
				warned = r.printNewNotes(shareNameToRef(share), preview.GetNotes(), nil)
			}
			if err := r.confirm(ctx, false, "the replica of %s on %s will be deleted", shareNameToRef(share), args[1]); err != nil {
				return err
			}
			in.Mutation = r.newMutationOptions()
			resp, err := r.RemoveReplica(ctx, in)
			if err != nil {
				return err
			}
			ref := string(cairn.KindReplica) + "/" + resp.GetId()
			r.printNewNotes(shareNameToRef(share), resp.GetNotes(), warned)
			if !r.printIfDryRun("remove %s of %s", ref, shareNameToRef(share)) {
				if err := r.waitForOperation(ctx, ref, in, resp); err != nil {
					return err
				}
			}
			return r.print(newMessageResult(ref, ref+" "+r.taskOutcomeText("removed", "is being removed"), resp))
		},
	})
	cmd.Flags().BoolVar(&force, "force", false, "remove it even if its node is down or has failed to delete it, or it has data that no other replica has")
	return cmd
}

func (a *App) newReplicaListCmd() *cobra.Command {
	var diverged bool
	cmd := a.newCommand(commandSpec{
		use: "list", args: []arg{anyShareArg}, short: "List the replicas of a share or volume, and how far behind they are",
		long: `List the replicas of a share, the active one first. LAG is the time since a replica last matched the active one, and BEHIND
estimates how much data it lacks. If the share's type is readable, -o wide shows where clients can read each standby; they see
the share as it was LAG ago.

For a synchronous volume or share, LATENCY is how long a mirror takes to acknowledge a write, and COMPARED is the progress of one that
is catching up.

--diverged lists data that only a formerly active replica has, as snapshots. You can mount them (cairn snapshot allow), copy
them (cairn share create --from-snapshot) and delete them (cairn snapshot delete).`,
		features: withOutput | withProject | withStale | withVolumes,
		run: func(ctx context.Context, r *runner, args []string) error {
			share := trimKindPrefix(cairn.KindShare, args[0])
			resp, err := r.ListReplicas(ctx, &pb.ListReplicasRequest{Share: share, Read: r.readOptions()})
			switch {
			case err != nil:
				return err
			case diverged:
				return r.print(snapshotView.newListResult(resp.GetDiverged(), "no diverged snapshots of "+strings.Replace(shareNameToRef(share), "/", " ", 1)))
			}
			if resp.GetWaits() != "" {
				r.notef("%s waits: %s", shareNameToRef(share), resp.GetWaits())
			}
			if n := len(resp.GetDiverged()); n > 0 {
				r.notef("%s: diverged snapshots: %d; see: %s", shareNameToRef(share), n, r.suggestCommand("cairn replica list %s --diverged", share))
			}
			if resp.GetMinCopies() > 0 {
				var replicas []*pb.Replica
				for _, s := range resp.GetReplicas() {
					replicas = append(replicas, s.GetReplica())
				}
				r.notef("%s: %s", shareNameToRef(share), describeCopies(strings.HasPrefix(share, string(cairn.KindVolume)+"/"), replicas, resp.GetMinCopies()))
				return r.print(mirrorSyncView(replicas...).newListResult(resp.GetReplicas(), "no replicas"))
			}
			return r.print(syncView.newListResult(resp.GetReplicas(), "no replicas"))
		},
	})
	cmd.Flags().BoolVar(&diverged, "diverged", false, "list snapshots with data that only a formerly active replica has")
	return cmd
}

func (a *App) newReplicaResyncCmd() *cobra.Command {
	return a.newCommand(commandSpec{
		use: "resync", args: []arg{anyShareArg, replicaArg}, short: "Sync a standby now instead of at the next interval",
		long: `Sync a standby now instead of at the next interval.

A standby that cairn drill found corrupt is deleted and copied again in full. A drill cannot tell which side is damaged, so
check the data of the active replica first.`,
		features: withOutput | withProject | withDryRun | withVolumes,
		run: func(ctx context.Context, r *runner, args []string) error {
			share, replica := trimKindPrefix(cairn.KindShare, args[0]), trimKindPrefix(cairn.KindReplica, args[1])
			resp, err := r.ResyncReplica(ctx, &pb.ResyncReplicaRequest{Mutation: r.newMutationOptions(), Share: share, Replica: replica})
			if err != nil {
				return err
			}
			ref, what := string(cairn.KindReplica)+"/"+replica, "replica of "+shareNameToRef(share)+" on "+replica
			action, result := "resync the %s", "is syncing now"
			if resp.GetRebuilding() {
				action, result = "delete the corrupt %s and copy it again", "is being copied again; see: "+r.suggestCommand("cairn replica list %s", share)
			}
			r.printIfDryRun(action, what)
			return r.print(newMessageResult(ref, what+" "+r.taskOutcomeText(result, result), resp))
		},
	})
}

func (a *App) newSharePromoteCmd(n shareKind) *cobra.Command {
	var to string
	var force bool
	remount := ""
	if n == fileShares {
		remount = "\n\n" + remountHelp
	}
	cmd := n.newCommand(a, commandSpec{
		use: "promote", args: []arg{anyShareArg}, short: "Make another replica of a share active",
		long: `Make another replica of a share active, without data loss. Clients cannot write for about a second. --to names the
replica by its node or ID; without it the cluster chooses one that is in sync.

With --force the replica takes over without a final sync from the active replica. Use it when the active replica's node
will not be back soon. The old replica keeps what was written since the last sync: see cairn replica list --diverged.
A mirror of a synchronous share lacks no flushed write if it is in sync.` + remount,
		example:  "cairn share promote docs --to n2",
		features: withOutput | withProject | withDryRun | withWait | withConfirm,
		run: func(ctx context.Context, r *runner, args []string) error {
			name := trimKindPrefix(cairn.KindShare, args[0])
			if force {
				if err := r.confirm(ctx, true, "%s will lack the writes that the new active replica has not received%s", shareNameToRef(name), r.promotionRemountClause(ctx, name)); err != nil {
					return err
				}
			}
			in := &pb.PromoteShareRequest{Mutation: r.newMutationOptions(), Share: name, Replica: trimKindPrefix(cairn.KindReplica, to), Force: force}
			resp, err := r.PromoteShare(ctx, in)
			if err != nil {
				return err
			}
			if force {
				r.notef("%s", describeForcedLoss(resp))
			}
			r.printNotes(shareRef(resp.GetShare()), resp.GetNotes())
			r.printIfDryRun("promote %s", shareRef(resp.GetShare()))
			share, err := r.waitForShare(ctx, in, resp)
			if err != nil {
				return err
			}
			return r.print(shareView.newRowResult(share))
		},
	})
	cmd.Flags().StringVar(&to, "to", "", "replica to promote, by its `NODE` or ID")
	cmd.Flags().BoolVar(&force, "force", false, "promote without a final sync from the active replica")
	mustRegisterCompletion(cmd, "to", a.completeFlag(completeNodes))
	return cmd
}
