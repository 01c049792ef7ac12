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
			default:
				err = s.checkRetirement(ctx, c)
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
	// The node forwards the clients that use its own address, and its removal would cut them off.
	response.Shares, response.Staying = shares, truncateToMessageLimit(append(waits, s.describeBoundClients(ctx, out.view, n)...))
	response.Notes = truncateToMessageLimit(drainNotes(out.view, n.ID))
	return response, nil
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
	replicas := slices.Collect(draft.ReplicasIn(c.Pool))
	if c.Node != "" {
		if blockers := s.drainBlockers(ctx, draft.View, c.Node); len(blockers) > 0 {
			return errors.New(blockers[0])
		}
		replicas = slices.Collect(draft.ReplicasOn(c.Node))
	}
	planner := placement.Planner{Free: s.cfg.PoolFree}
	for _, r := range replicas {
		share := draft.Share(r.Share)
		if pool := draft.Pool(r.Pool); !pool.Fault.Healthy() || draft.Node(r.Node).State != cairn.NodeUp {
			return fmt.Errorf("pool %s cannot delete its replicas, because it has failed or its node is down; repair or replace it first", poolName(draft.View, r.Pool))
		}
		if move := draft.Move(share.ID); share.Deleted() || r.Want.Presence != cairn.Present || move.Running() && move.From == r.ID {
			continue
		}
		pool, err := planner.PlaceRepair(draft.View, share, r, 0)
		if err != nil {
			return fmt.Errorf("%s in project %s would lose a replica; add a node or pool, or remove that replica: %w", share.Ref(), share.Project, err)
		}
		err = draft.Try(meta, &fsm.MoveShare{Share: share.ID, Task: cairn.TaskID(newID()), From: r.ID, To: fsm.Placement{ID: cairn.ReplicaID(newID()), Pool: pool}}).Err
		// A busy share moves later. A drain, which was checked above, first takes the active role away.
		if err != nil && !errors.Is(err, cairn.ErrBusy) && share.Status == cairn.StatusAvailable && (c.Node == "" || r.ID != share.Active) {
			return err
		}
	}
	return nil
}

// describeRetirement returns the sorted names of the replicas' shares, and what these wait for.
func (s *Server) describeRetirement(v *fsm.View, replicas iter.Seq[*cairn.Replica]) (names, waits []string) {
	for r := range replicas {
		share := v.Share(r.Share)
		name, wait := string(share.Project)+"/"+share.Name, s.cfg.Replication.Waits(share.ID)
		switch {
		case share.Bin.At != 0 && share.Status != cairn.StatusDeleting:
			wait = "it is in the recycle bin until " + formatTimestamp(share.Bin.Until) + "; purge or restore it"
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
