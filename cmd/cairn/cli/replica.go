package cli

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairn-storage/cairn"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

var syncView = view[*pb.ReplicaSync]{
	ref: func(s *pb.ReplicaSync) string { return string(cairn.KindReplica) + "/" + s.GetReplica().GetId() },
	columns: []Column[*pb.ReplicaSync]{
		{Header: "NODE", Cell: func(_ format, s *pb.ReplicaSync) string { return s.GetReplica().GetNode() }},
		{Header: "POOL", Cell: func(_ format, s *pb.ReplicaSync) string { return s.GetReplica().GetPool() }},
		{Header: "STATE", Cell: func(_ format, s *pb.ReplicaSync) string {
			return health(s.GetReplica().GetState(), s.GetReplica().GetFault())
		}},
		{Header: "LAG", Cell: func(f format, s *pb.ReplicaSync) string { return lag(f, s) }},
		{Header: "BEHIND", Cell: func(f format, s *pb.ReplicaSync) string { return f.size(s.GetLagBytes()) }},
		{Header: "TRANSFER", Cell: transfer},
		{Header: "READ-ONLY AT", Wide: true, Cell: func(_ format, s *pb.ReplicaSync) string { return locations(s.GetReplica().GetLocations()) }},
		{Header: "ID", Wide: true, Cell: func(_ format, s *pb.ReplicaSync) string { return s.GetReplica().GetId() }},
		{Header: "EPOCH", Wide: true, Cell: func(_ format, s *pb.ReplicaSync) string { return number(s.GetReplica().GetEpoch()) }},
		{Header: "FAULT", Wide: true, Cell: func(_ format, s *pb.ReplicaSync) string { return fault(s.GetReplica().GetFault()) }},
		{Header: "ERROR", Wide: true, Cell: func(_ format, s *pb.ReplicaSync) string { return oneLine(s.GetError()) }},
	},
}

// lag is how long ago a replica certainly was as the active one.
func lag(f format, s *pb.ReplicaSync) string {
	return f.milliseconds(s.GetLagMs())
}

// transfer is what is arriving now.
func transfer(f format, s *pb.ReplicaSync) string {
	if s.GetTotal() == 0 {
		return ""
	}
	return fmt.Sprintf("%s of %s", f.size(s.GetReceived()), f.size(s.GetTotal()))
}

func (a *App) replica() *cobra.Command {
	return a.group("replica", "Replicas of shares on other nodes", a.replicaAdd(), a.replicaRemove(), a.replicaList(), a.replicaResync())
}

// replicaArg names a replica of the share before it.
var replicaArg = arg{"REPLICA", completeNodes}

func (a *App) replicaAdd() *cobra.Command {
	in := &pb.AddReplicaRequest{}
	cmd := a.command(spec{
		use: "add", args: []arg{anyShareArg}, short: "Add a replica of a share",
		long: `Add a replica of a share on another node. It receives its data from the active replica, and is out_of_sync until it has
everything, including snapshots. Types that were created without replication_type do not allow it.`,
		example: "cairn replica add docs --zone ber2",
		takes:   prints | inProject | mutates | waits,
		run: func(ctx context.Context, r *request, args []string) error {
			in.Mutation, in.Share = r.mutation(), bare(cairn.KindShare, args[0])
			answer, err := r.AddReplica(ctx, in)
			if err != nil {
				return err
			}
			replica := answer.GetReplica()
			r.would("add a replica of %s on %s/%s", refOf(in.GetShare()), replica.GetNode(), replica.GetPool())
			if err := r.waitFor(ctx, string(cairn.KindReplica)+"/"+replica.GetId(), in, answer); err != nil {
				return err
			}
			if r.waits() {
				now, err := r.GetShare(ctx, &pb.GetShareRequest{Share: in.GetShare()})
				if err != nil {
					return err
				}
				replica = updated(replica, now.GetShare().GetReplicas())
			}
			return r.print(syncView.row(&pb.ReplicaSync{Replica: replica, LagMs: -1, LagBytes: -1}))
		},
	})
	cmd.Flags().StringVar(&in.Zone, "zone", "", "only pools of nodes in this zone")
	cmd.Flags().StringVar(&in.Pool, "pool", "", "only this pool, as `NODE/POOL`")
	mustComplete(cmd, "zone", a.completeFlag(completeZones))
	mustComplete(cmd, "pool", a.completeFlag(completePools))
	return cmd
}

func (a *App) replicaRemove() *cobra.Command {
	var force bool
	cmd := a.command(spec{
		use: "remove", args: []arg{anyShareArg, replicaArg}, short: "Remove a standby of a share",
		long: `Remove a standby of a share, named by its node or ID. The active replica cannot be removed. If the standby's node is down, or if
it has data that no other replica has (see cairn replica list), you need --force.`,
		example: "cairn replica remove docs n3",
		takes:   prints | inProject | mutates | waits | destroys,
		run: func(ctx context.Context, r *request, args []string) error {
			share := bare(cairn.KindShare, args[0])
			if err := r.confirm(ctx, false, "the replica of %s on %s will be deleted", refOf(share), args[1]); err != nil {
				return err
			}
			in := &pb.RemoveReplicaRequest{Mutation: r.mutation(), Share: share, Replica: bare(cairn.KindReplica, args[1]), Force: force}
			answer, err := r.RemoveReplica(ctx, in)
			if err != nil {
				return err
			}
			ref := string(cairn.KindReplica) + "/" + answer.GetId()
			if !r.would("remove %s of %s", ref, refOf(share)) {
				if err := r.waitFor(ctx, ref, in, answer); err != nil {
					return err
				}
			}
			return r.print(sentence(ref, ref+" "+r.done("removed", "is being removed"), answer))
		},
	})
	cmd.Flags().BoolVar(&force, "force", false, "even if its node is down, or it has data that no other replica has")
	return cmd
}

func (a *App) replicaList() *cobra.Command {
	var diverged bool
	cmd := a.command(spec{
		use: "list", args: []arg{anyShareArg}, short: "List the replicas of a share, and how far behind they are",
		long: `List the replicas of a share, the active one first. LAG is the time since a replica last matched the active one, and BEHIND
estimates how much data it lacks. If the share's type is readable, -o wide shows where clients can read each standby; they see
the share as it was LAG ago.

--diverged lists data that only a formerly active replica has, as snapshots. You can mount them (cairn snapshot allow), copy
them (cairn share create --from-snapshot) and delete them (cairn snapshot delete).`,
		takes: prints | inProject | reads,
		run: func(ctx context.Context, r *request, args []string) error {
			share := bare(cairn.KindShare, args[0])
			answer, err := r.ListReplicas(ctx, &pb.ListReplicasRequest{Share: share, Read: r.read()})
			switch {
			case err != nil:
				return err
			case diverged:
				return r.print(snapshotView.list(answer.GetDiverged(), "no diverged snapshots of share "+share))
			}
			if answer.GetWaits() != "" {
				r.notef("%s waits: %s", refOf(share), answer.GetWaits())
			}
			if n := len(answer.GetDiverged()); n > 0 {
				r.notef("%s: diverged snapshots: %d; see: %s", refOf(share), n, r.advise("cairn replica list %s --diverged", share))
			}
			return r.print(syncView.list(answer.GetReplicas(), "no replicas"))
		},
	})
	cmd.Flags().BoolVar(&diverged, "diverged", false, "list snapshots with data that only a formerly active replica has")
	return cmd
}

func (a *App) replicaResync() *cobra.Command {
	return a.command(spec{
		use: "resync", args: []arg{anyShareArg, replicaArg}, short: "Update a standby now instead of at the next interval",
		long: `Update a standby now instead of at the next interval.

A standby that cairn drill found corrupt is deleted and copied again in full. A drill cannot tell which side is damaged, so
check the data of the active replica first.`,
		takes: prints | inProject | mutates,
		run: func(ctx context.Context, r *request, args []string) error {
			share, replica := bare(cairn.KindShare, args[0]), bare(cairn.KindReplica, args[1])
			answer, err := r.ResyncReplica(ctx, &pb.ResyncReplicaRequest{Mutation: r.mutation(), Share: share, Replica: replica})
			if err != nil {
				return err
			}
			ref, what := string(cairn.KindReplica)+"/"+replica, "replica of "+refOf(share)+" on "+replica
			action, result := "resync the %s", "follows now"
			if answer.GetRebuilding() {
				action, result = "delete the corrupt %s and copy it again", "is being copied again; see: "+r.advise("cairn replica list %s", share)
			}
			r.would(action, what)
			return r.print(sentence(ref, what+" "+r.done(result, result), answer))
		},
	})
}

func (a *App) sharePromote() *cobra.Command {
	var to string
	var force bool
	cmd := a.command(spec{
		use: "promote", args: []arg{anyShareArg}, short: "Make another replica of a share active",
		long: `Make another replica of a share active, without loss. Clients cannot write for about a second. --to names the replica by its
node or ID; without it the cluster chooses one that is in sync.

With --force the replica takes over without the active one. Use it when that one's node will not be back soon. The old replica
keeps what was written since the last sync: see cairn replica list --diverged.`,
		example: "cairn share promote docs --to n2",
		takes:   prints | inProject | mutates | waits | destroys,
		run: func(ctx context.Context, r *request, args []string) error {
			name := bare(cairn.KindShare, args[0])
			if force {
				if err := r.confirm(ctx, true, "%s will lack what was written since the last sync", refOf(name)); err != nil {
					return err
				}
			}
			in := &pb.PromoteShareRequest{Mutation: r.mutation(), Share: name, Replica: bare(cairn.KindReplica, to), Force: force}
			answer, err := r.PromoteShare(ctx, in)
			if err != nil {
				return err
			}
			if force {
				r.notef("up to %s of writes will be missing", time.Duration(answer.GetLeftBehindMs())*time.Millisecond)
			}
			r.would("promote %s", shareRef(answer.GetShare()))
			share, err := r.waitForShare(ctx, in, answer)
			if err != nil {
				return err
			}
			return r.print(shareView.row(share))
		},
	})
	cmd.Flags().StringVar(&to, "to", "", "the replica, by its `NODE` or ID")
	cmd.Flags().BoolVar(&force, "force", false, "take over without the active replica")
	mustComplete(cmd, "to", a.completeFlag(completeNodes))
	return cmd
}
