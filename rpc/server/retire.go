package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/namelist"
	"github.com/cairn-storage/cairn/internal/policy"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// retireNode is DrainNode with retire.
func (s *nodeService) retireNode(ctx context.Context, req *pb.DrainNodeRequest) (*pb.DrainNodeResponse, error) {
	if req.GetUndo() {
		return nil, fmt.Errorf("node %s: retire and undo exclude each other: %w", quoteTruncated(req.GetNode()), cairn.ErrInvalid)
	}
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			n, err := findNode(v, req.GetNode())
			if err != nil {
				return nil, err
			}
			c := &fsm.Retire{Node: n.ID}
			switch {
			case n.IsRetiring:
			case n.State != cairn.NodeUp:
				err = errors.New("it is down; start it, or remove it by force if it is lost")
			case len(slices.Collect(v.Nodes())) == 1:
				err = errors.New("it is the last node of the cluster")
			case !n.IsWitness && len(slices.Collect(v.StorageNodes())) == 1:
				err = errors.New("it is the last storage node of the cluster")
			default:
				err = cmp.Or(checkRemovalKeepsQuorum(v, n, s.cfg.Membership.Status()), s.checkRetirement(ctx, c))
			}
			return c, retirementError("node "+n.Name, err)
		},
		replay: func(id string) fsm.Command { return &fsm.Retire{Node: cairn.NodeID(id)} },
	})
	if err != nil {
		return nil, err
	}
	n := out.view.Node(cairn.NodeID(out.id))
	if n == nil {
		return nil, objectDeletedError(cairn.KindNode, out.id)
	}
	response := &pb.DrainNodeResponse{Node: nodePB(out.view, n, s.cfg.Membership.Status())}
	if out.isDryRun {
		response.Node.Draining, response.Node.Retiring = true, true
	}
	// The removal of a node loses a deleted share only with its active replica.
	replicas := slices.DeleteFunc(slices.Collect(out.view.ReplicasOn(n.ID)), func(r *cairn.Replica) bool {
		return out.view.Share(r.Share).Bin.At != 0 && r.Role != cairn.RoleActive
	})
	shares, waits := s.describeRetirement(out.view, slices.Values(replicas))
	if err := checkRemovalKeepsQuorum(out.view, n, s.cfg.Membership.Status()); err != nil {
		waits = append(waits, err.Error())
	}
	// The node forwards the clients that use its own address, and its removal would cut them off.
	response.Shares, response.Staying = shares, truncateToMessageLimit(append(waits, s.describeBoundClients(ctx, out.view, n)...))
	response.Notes = truncateToMessageLimit(slices.Concat(drainNotes(out.view, n.ID), removalNotes(out.view, n, s.cfg.Membership.Status()), s.thirdReplicaNotes(n.ID)))
	return response, nil
}

// removalNotes returns what the cluster loses with a node, although that has no replicas.
func removalNotes(v *fsm.View, n *cairn.Node, raft Status) (notes []string) {
	notes = quorumRemovalNotes(v, n, raft)
	for server := range v.ShareServers("") {
		if server.Node == n.ID && len(v.ReplicaNodesOfServer(server)) == 0 && v.FileServerIn(server.Network) == nil {
			notes = append(notes, fmt.Sprintf("%s in project %s has no shares, and is deleted with the node", server.Ref(), server.Project))
		}
	}
	for p := range v.PoolsOf(n.ID) {
		notes = append(notes, failedPoolNotes(v, p)...)
	}
	return notes
}

func failedPoolNotes(v *fsm.View, p *cairn.Pool) []string {
	if p.Fault.Healthy() {
		return nil
	}
	return []string{"pool " + poolName(v, p.ID) + " has failed or is missing, so the data on its disk is not deleted; erase the disk before you dispose of it"}
}

// retirePool is FreezePool with retire.
func (s *poolService) retirePool(ctx context.Context, req *pb.FreezePoolRequest) (*pb.FreezePoolResponse, error) {
	if req.GetThaw() {
		return nil, fmt.Errorf("pool %s: retire and thaw exclude each other: %w", quoteTruncated(req.GetPool()), cairn.ErrInvalid)
	}
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			p, err := findPool(v, req.GetPool())
			if err != nil {
				return nil, err
			}
			c := &fsm.Retire{Pool: p.ID}
			if !p.IsRetiring {
				err = s.checkRetirement(ctx, c)
			}
			return c, retirementError("pool "+poolName(v, p.ID), err)
		},
		replay: func(id string) fsm.Command { return &fsm.Retire{Pool: cairn.PoolID(id)} },
	})
	if err != nil {
		return nil, err
	}
	v := out.view
	p := v.Pool(cairn.PoolID(out.id))
	if p == nil {
		return nil, objectDeletedError(cairn.KindPool, out.id)
	}
	response := &pb.FreezePoolResponse{Pool: poolPB(v, p, s.cfg.PoolFree(p.ID), s.cfg.Membership.Status())}
	if out.isDryRun {
		response.Pool.Frozen, response.Pool.Retiring = true, true
	}
	response.Shares, response.Staying = s.describeRetirement(v, v.ReplicasIn(p.ID))
	response.Notes = failedPoolNotes(v, p)
	for r := range v.ReplicasIn(p.ID) {
		if share := v.Share(r.Share); share.Active == r.ID && !share.Deleted() {
			response.Notes = append(response.Notes, withShareName(share, remountNotes(v, share, nil))...)
		}
	}
	response.Notes = truncateToMessageLimit(response.Notes)
	return response, nil
}

// retirementError gives an obstacle the class ErrPrecondition instead of its own.
func retirementError(subject string, obstacle error) error {
	if obstacle == nil {
		return nil
	}
	return fmt.Errorf("%s: cannot be retired: %s: %w", subject, cairn.FaultOf(obstacle).Message, cairn.ErrPrecondition)
}

// checkRetirement returns the first reason why a replica could not move. It tries all moves on one
// draft, so that they compete for capacity as they will later.
func (s *Server) checkRetirement(ctx context.Context, c *fsm.Retire) error {
	draft, meta := s.cfg.State.Machine().Draft(), fsm.Meta{At: s.nowNanos()}
	if draft.CommandVersion() < fsm.RetirementVersion || draft.Try(meta, c).Err != nil {
		return nil // The command itself is rejected.
	}
	if c.Node != "" {
		if blockers := s.drainBlockers(ctx, draft.View, c.Node); len(blockers) > 0 {
			return errors.New(blockers[0])
		}
	}
	var own []*cairn.Replica
	for _, pool := range slices.Collect(draft.Pools()) {
		switch replicas := slices.Collect(draft.ReplicasIn(pool.ID)); {
		case pool.ID == c.Pool || pool.Node == c.Node:
			own = append(own, replicas...)
		case pool.IsRetiring || draft.Node(pool.Node).IsRetiring:
			for _, r := range replicas {
				_ = s.tryRetiringReplica(draft, r) // An earlier retirement reports its own obstacles.
			}
		}
	}
	for _, r := range own {
		if err := s.tryRetiringReplica(draft, r); err != nil {
			return err
		}
	}
	return nil
}

// tryRetiringReplica starts the move of a replica in the draft.
func (s *Server) tryRetiringReplica(draft *fsm.Draft, r *cairn.Replica) error {
	share, node, move := draft.Share(r.Share), draft.Node(r.Node), draft.Move(r.Share)
	switch {
	case node.State != cairn.NodeUp:
		return fmt.Errorf("node %s is down; start it, or remove it by force if it is lost", node.Name)
	case r.ID == share.Active && !draft.Pool(r.Pool).Fault.Healthy():
		return fmt.Errorf("pool %s has failed, and has the active replica of %s in project %s; promote another replica, or repair or replace the pool",
			poolName(draft.View, r.Pool), share.Ref(), share.Project)
	case share.Deleted() || r.Want.Presence != cairn.Present || move.Running() && move.From == r.ID, isThirdReplica(draft.View, r):
		return nil
	}
	planner := placement.Planner{Free: s.cfg.PoolFree}
	pool, err := planner.PlaceRepair(draft.View, share, r, 0)
	if err != nil {
		return fmt.Errorf("%s in project %s would lose a replica; add a node or pool, or %s: %w", share.Ref(), share.Project, adviseFewerReplicas(draft.View, share), err)
	}
	if target, _ := pool.Split(); target != r.Node && !planner.CanSiblingsFollow(draft.View, r, target) {
		return fmt.Errorf("the shares of %s fail over together, and no node has room for all; add a node or pool", draft.ShareServer(share.Server).Ref())
	}
	err = draft.Try(fsm.Meta{At: s.nowNanos()}, &fsm.MoveShare{
		Share: share.ID, Task: cairn.TaskID(newID()), From: r.ID, To: fsm.Placement{ID: cairn.ReplicaID(newID()), Pool: pool}, Lost: draft.IsLost(r),
	}).Err
	// A busy share moves later. A drain, which has its own check, first takes the active role away.
	if errors.Is(err, cairn.ErrBusy) || share.Status != cairn.StatusAvailable || node.IsRetiring && r.ID == share.Active {
		return nil
	}
	return err
}

func isThirdReplica(v *fsm.View, r *cairn.Replica) bool {
	third := v.RetiringThirdReplica(v.Share(r.Share))
	return third != nil && third.ID == r.ID
}

// adviseFewerReplicas returns how a share can do with one replica fewer. Two that are both needed
// would stop it with either node.
func adviseFewerReplicas(v *fsm.View, share *cairn.Share) string {
	if set := v.MirrorSet(share.ID); set != nil && set.MinCopies == 2 && v.CountReplicas(share) == 3 {
		return "first give it " + placement.NamePairType(v, share)
	}
	return "remove that replica"
}

// thirdReplicaNotes announces the replicas that the retirement of a node removes instead of moving.
func (s *Server) thirdReplicaNotes(node cairn.NodeID) []string {
	draft := s.cfg.State.Machine().Draft()
	if draft.Try(fsm.Meta{At: s.nowNanos()}, &fsm.Retire{Node: node}).Err != nil {
		return nil // The node has been removed in the meantime.
	}
	var names []string
	for r := range draft.ReplicasOn(node) {
		if share := draft.Share(r.Share); isThirdReplica(draft.View, r) {
			names = append(names, string(share.Project)+"/"+share.Name)
		}
	}
	if len(names) == 0 {
		return nil
	}
	slices.Sort(names)
	return []string{"no other node can take the third replica of " + namelist.Join(names) + ", so it is removed, and two replicas remain"}
}

// describeRetirement returns the sorted names of the replicas' shares, and what these wait for.
func (s *Server) describeRetirement(v *fsm.View, replicas iter.Seq[*cairn.Replica]) (names, waits []string) {
	for r := range replicas {
		share := v.Share(r.Share)
		name, wait := string(share.Project)+"/"+share.Name, s.cfg.Replication.Waits(share.ID)
		switch {
		case v.Node(r.Node).State == cairn.NodeDown && r.Want.Presence != cairn.Present:
			wait = "its replica is replaced, but cannot be deleted while the node is down; start it, or remove the node by force if it is lost"
		case share.Bin.At != 0 && share.Status != cairn.StatusDeleting:
			wait = "it is in the recycle bin until " + formatTimestamp(share.Bin.Until) + "; " + recycleBinAdvice(share)
			if share.Bin.HasLocks {
				wait = "it is in the recycle bin, and has locked snapshots; restore it"
			}
		case r.Role == cairn.RoleStandby && fsm.HasFailedDeletion(r) && policy.MustBeOverwritten(v, r):
			wait = "its type overwrites deleted data, but pool " + poolName(v, r.Pool) + " cannot; repair the pool, or erase its disk and remove that replica with force"
		case r.Role == cairn.RoleStandby && v.HasOnlyCopyOfDivergedSnapshot(r):
			wait = "only this replica has a diverged snapshot, with writes that a failover left behind; copy what you need from it, and delete it"
		case !r.Have.Fault.Healthy():
			wait = cmp.Or(wait, r.Have.Fault.Message)
		case r.IsReplaced && r.Want.Presence == cairn.Present:
			wait = cmp.Or(wait, "its replica was replaced, but may have data that the others lack")
		}
		if names = append(names, name); wait != "" {
			waits = append(waits, name+": "+wait)
		}
	}
	slices.Sort(names)
	slices.Sort(waits)
	return truncateToMessageLimit(slices.Compact(names)), truncateToMessageLimit(slices.Compact(waits))
}
