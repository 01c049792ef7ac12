package server

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/placement"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

type replicaService struct {
	pb.UnimplementedReplicaServiceServer
	*Server
}

// findShareReplica finds a replica of the share by its ID or by its node's name. A share has at
// most one replica per node.
func findShareReplica(v *fsm.View, share *cairn.Share, text string) (*cairn.Replica, error) {
	var nodes []string
	for r := range v.ReplicasOf(share.ID) {
		name := nodeName(v, r.Node)
		if string(r.ID) == strings.ToLower(text) || name == text {
			return r, nil
		}
		nodes = append(nodes, name)
	}
	if text == "" {
		return nil, fmt.Errorf("%s %s: name the replica; there is one on %s: %w", share.Ref().Kind, share.Name, strings.Join(nodes, ", "), cairn.ErrInvalid)
	}
	return nil, fmt.Errorf("%s %s: no replica %s; it has one on %s: %w", share.Ref().Kind, share.Name, quoteTruncated(text), strings.Join(nodes, ", "), cairn.ErrNotFound)
}

// AddReplica adds a standby replica to a share.
func (s *replicaService) AddReplica(ctx context.Context, req *pb.AddReplicaRequest) (*pb.AddReplicaResponse, error) {
	if err := checkPairs("annotation", req.GetAnnotations()); err != nil {
		return nil, err
	}
	id := cairn.ReplicaID(newID())
	out, _, err := s.commitShareCommand(ctx, req.GetMutation(), req.GetShare(), req.GetProject(),
		func(v *fsm.View, share *cairn.Share) (fsm.Command, error) {
			pool, err := s.placeReplica(v, share, req)
			cmd := &fsm.AddReplica{Share: share.ID, Replica: fsm.Placement{ID: id, Pool: pool}, IsAsync: req.GetAsync() && v.MirrorSet(share.ID) != nil}
			cmd.IsPinned = (req.GetZone() != "" || req.GetPool() != "") && v.CommandVersion() >= fsm.HealingVersion
			// Earlier versions always retain it.
			cmd.RetainOnFailure = req.GetRetainOnFailure() && v.CommandVersion() >= fsm.TaskFailuresVersion
			if len(req.GetAnnotations()) > 0 {
				cmd.Annotations = new(req.GetAnnotations())
			}
			return cmd, err
		},
		func(share cairn.ShareID) fsm.Command {
			return &fsm.AddReplica{Share: share, Replica: fsm.Placement{ID: id}}
		})
	if err != nil {
		return nil, err
	}
	row := out.view.Replica(cairn.ReplicaID(out.id))
	switch {
	case row == nil && out.isDryRun:
		pool := out.cmd.(*fsm.AddReplica).Replica.Pool
		node, _ := pool.Split()
		row = &cairn.Replica{ID: id, Node: node, Pool: pool, State: cairn.ReplicaOutOfSync, Annotations: req.GetAnnotations()}
	case row == nil:
		return nil, objectDeletedError(cairn.KindReplica, out.id)
	}
	return &pb.AddReplicaResponse{Replica: replicaPB(out.view, row), Event: out.view.LastEvent(), Task: out.taskPB()}, nil
}

// placeReplica chooses a pool for an additional replica.
func (s *Server) placeReplica(v *fsm.View, share *cairn.Share, req *pb.AddReplicaRequest) (cairn.PoolID, error) {
	want := placement.ReplicaRequest(v, share)
	want.Zone = req.GetZone()
	if !v.OffersReplicas(v.Type(share.Type)) {
		return "", fmt.Errorf("%s %s: type %s does not offer replicas: %w", share.Ref().Kind, share.Name, share.Type, cairn.ErrNotSupported)
	}
	for r := range v.ReplicasOf(share.ID) {
		want.Apart = append(want.Apart, r.Node)
		if pool := v.Pool(r.Pool); pool != nil && v.MirrorSet(share.ID) == nil {
			want.Driver = pool.Driver
		}
	}
	if req.GetPool() != "" {
		pool, err := findTargetPool(v, req.GetPool())
		if err != nil {
			return "", err
		}
		want.Pool = pool.ID
	}
	pool, err := placement.Place(want, s.placementCandidates(v))
	if err != nil {
		return "", err
	}
	return pool.ID, nil
}

// commitReplicaCommand finds a replica of a share and commits the command for it.
func (s *Server) commitReplicaCommand(ctx context.Context, m *pb.Mutation, share, project, replica string, command func(cairn.ReplicaID) fsm.Command) (outcome, error) {
	return s.commitMutation(ctx, change{
		mutation: m,
		build: func(v *fsm.View) (fsm.Command, error) {
			found, err := callerOf(ctx).findShare(v, share, project)
			if err != nil {
				return nil, err
			}
			row, err := findShareReplica(v, found, replica)
			if err != nil {
				return nil, err
			}
			cmd := command(row.ID)
			if _, isResync := cmd.(*fsm.ResyncReplica); isResync && isMirror(v, row) && row.Corrupt.Healthy() {
				return nil, fmt.Errorf("%s: is replicated synchronously, and its mirrors catch up by themselves; to copy one in full, replace it: %w", found.Ref(), cairn.ErrNotSupported)
			}
			if removal, ok := cmd.(*fsm.RemoveReplica); ok {
				removal.VerifiesFirst = s.verifiesFirst(v)
			}
			return cmd, nil
		},
		replay: func(id string) fsm.Command { return command(cairn.ReplicaID(id)) },
	})
}

// RemoveReplica removes a replica from a share.
func (s *replicaService) RemoveReplica(ctx context.Context, req *pb.RemoveReplicaRequest) (*pb.RemoveReplicaResponse, error) {
	out, err := s.commitReplicaCommand(ctx, req.GetMutation(), req.GetShare(), req.GetProject(), req.GetReplica(),
		func(id cairn.ReplicaID) fsm.Command { return &fsm.RemoveReplica{Replica: id, Force: req.GetForce()} })
	if err != nil {
		return nil, err
	}
	response := &pb.RemoveReplicaResponse{Id: out.id, Event: out.view.LastEvent(), Task: out.taskPB()}
	// The removal has succeeded, even if a concurrent request has renamed or deleted the share.
	if share, err := callerOf(ctx).findShare(out.view, req.GetShare(), req.GetProject()); err == nil {
		response.Notes = replicaRemovalNotes(out.view, share, cairn.ReplicaID(out.id))
	}
	return response, nil
}

// ResyncReplica resynchronises a standby, and rebuilds it if it is corrupt.
func (s *replicaService) ResyncReplica(ctx context.Context, req *pb.ResyncReplicaRequest) (*pb.ResyncReplicaResponse, error) {
	out, err := s.commitReplicaCommand(ctx, req.GetMutation(), req.GetShare(), req.GetProject(), req.GetReplica(),
		func(id cairn.ReplicaID) fsm.Command { return &fsm.ResyncReplica{Replica: id} })
	if err != nil {
		return nil, err
	}
	row := out.view.Replica(cairn.ReplicaID(out.id))
	return &pb.ResyncReplicaResponse{Rebuilding: row != nil && !row.Corrupt.Healthy(), Task: out.taskPB()}, nil
}

// GetReplica returns one replica with its share.
func (s *replicaService) GetReplica(ctx context.Context, req *pb.GetReplicaRequest) (*pb.GetReplicaResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	row := v.Replica(cairn.ReplicaID(strings.ToLower(req.GetReplica())))
	if row == nil || !callerOf(ctx).canFindShare(v.Share(row.Share)) {
		return nil, fmt.Errorf("replica %s: %w", quoteTruncated(req.GetReplica()), cairn.ErrNotFound)
	}
	return &pb.GetReplicaResponse{Replica: replicaPB(v, row), Share: sharePB(v, v.Share(row.Share), v.Task(row.Share))}, nil
}

// ListReplicas returns a share's replicas with their replication lag. It also returns the snapshots
// that preserve any writes discarded by a failover.
func (s *replicaService) ListReplicas(ctx context.Context, req *pb.ListReplicasRequest) (*pb.ListReplicasResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	share, err := callerOf(ctx).findShare(v, req.GetShare(), req.GetProject())
	if err != nil {
		return nil, err
	}
	response := &pb.ListReplicasResponse{Waits: s.cfg.Replication.Waits(share.ID), MinCopies: minCopiesOf(v, share.ID)}
	rows := slices.SortedStableFunc(v.ReplicasOf(share.ID), func(a, b *cairn.Replica) int { return cmp.Compare(a.Role, b.Role) })
	states := s.fetchSyncStates(ctx, v, rows)
	for _, row := range rows {
		response.Replicas = append(response.Replicas, replicaSyncPB(v, row, states[row.ID]))
	}
	for snap := range v.SnapshotsOf(share.ID) {
		if snap.Diverged {
			response.Diverged = append(response.Diverged, snapshotPB(v, snap))
		}
	}
	return response, nil
}

// fetchSyncStates queries the nodes of the given standbys concurrently. It omits standbys on nodes
// that are down. If a query fails, the standby's state contains the error. The state of a mirror
// comes from the node of its primary instead.
func (s *Server) fetchSyncStates(ctx context.Context, v *fsm.View, rows []*cairn.Replica) map[cairn.ReplicaID]*SyncState {
	ctx, cancel := context.WithTimeout(ctx, nodeQueryTimeout)
	defer cancel()
	standbys := make(map[cairn.NodeID][]cairn.ReplicaID)
	for _, row := range rows {
		if row.Role == cairn.RoleStandby && !isMirror(v, row) && isNodeUp(v, row.Node) {
			standbys[row.Node] = append(standbys[row.Node], row.ID)
		}
	}
	known := make(map[cairn.ReplicaID]*SyncState)
	var mu sync.Mutex
	var queries errgroup.Group
	for node, ids := range standbys {
		queries.Go(func() error {
			states, err := s.cfg.Replication.SyncStates(ctx, node, ids)
			if err != nil {
				states = nil
				for _, id := range ids {
					states = append(states, SyncState{Replica: id, Lag: -1, Behind: -1, Error: err.Error()})
				}
			}
			mu.Lock()
			defer mu.Unlock()
			for _, state := range states {
				known[state.Replica] = &state
			}
			return nil
		})
	}
	mirrors := s.fetchMirrorStates(ctx, v, rows)
	_ = queries.Wait() // The goroutines never return an error.
	for id, state := range mirrors {
		if row := v.Replica(id); row == nil || !row.IsAsync {
			known[id] = state
		} else {
			known[id] = addTransferState(known[id], state)
		}
	}
	return known
}

func isNodeUp(v *fsm.View, id cairn.NodeID) bool {
	node := v.Node(id)
	return node != nil && node.State == cairn.NodeUp
}

func replicaSyncPB(v *fsm.View, row *cairn.Replica, state *SyncState) *pb.ReplicaSync {
	out := &pb.ReplicaSync{Replica: replicaPB(v, row)}
	switch {
	case row.Role == cairn.RoleActive:
		if f := v.LoopFailure(row.Node, cairn.LoopID{Loop: cairn.LoopReplication, Instance: string(row.ID)}); f != nil {
			out.Error = f.Message
		}
	case isMirror(v, row):
		m := mirrorPB(row, state)
		out.Replica.Mirror, out.Received, out.Total, out.Error = m, m.GetCompared(), m.GetTotal(), m.GetError()
		if row.State != cairn.ReplicaInSync {
			out.LagMs, out.LagBytes = -1, -1
		}
	case state == nil:
		out.LagMs, out.LagBytes = -1, -1
	default:
		out.LagMs, out.LagBytes, out.Received, out.Total, out.Error = state.Lag.Milliseconds(), state.Behind, state.Received, state.Total, state.Error
		if state.Lag < 0 {
			out.LagMs = -1
		}
	}
	return out
}

// PromoteShare makes a standby the share's active replica.
func (s *replicaService) PromoteShare(ctx context.Context, req *pb.PromoteShareRequest) (*pb.PromoteShareResponse, error) {
	caller := callerOf(ctx)
	isOperator := roleRank[caller.rights.cluster] >= roleRank[cairn.UserOperator]
	switch {
	case req.GetForce() && !isOperator:
		return nil, fmt.Errorf("user %s: a forced promotion needs the role operator or higher: %w", caller.user.Name, cairn.ErrDenied)
	case req.GetForce():
		return s.forcePromotion(ctx, req)
	}
	var notes []string
	task := &cairn.Task{ID: cairn.TaskID(newID()), Kind: cairn.TaskPromote}
	command := func(id cairn.ShareID) fsm.Command {
		return &fsm.PromoteShare{Share: id, Replica: task.Replica, Task: task.ID}
	}
	out, found, err := s.commitShareCommand(ctx, req.GetMutation(), req.GetShare(), req.GetProject(),
		func(v *fsm.View, share *cairn.Share) (fsm.Command, error) {
			if !isOperator && v.Type(share.Type).Specs[cairn.SpecMemberPromotion] != "true" {
				return nil, fmt.Errorf("user %s: promoting %s needs the role operator or higher, or a type with %s=true: %w",
					caller.user.Name, share.Ref(), cairn.SpecMemberPromotion, cairn.ErrDenied)
			}
			row, err := s.choosePromotionTarget(ctx, v, share, req.GetReplica())
			if err != nil {
				return nil, err
			}
			if req.GetIsOptional() {
				if err := checkOptionalPromotion(v, share, row); err != nil {
					return nil, err
				}
			}
			task.Replica, notes = row.ID, promotionNotes(v, share, row.ID)
			return command(share.ID), nil
		}, command)
	if err != nil {
		return nil, err
	}
	share, err := s.shareWithTaskPB(out, out.cmd.(*fsm.PromoteShare).Share, found, task)
	if err != nil {
		return nil, err
	}
	return &pb.PromoteShareResponse{Share: share, Event: out.view.LastEvent(), Task: out.taskPB(), Notes: notes}, nil
}

// forcePromotion fails a share over without the cooperation of its active replica. A retry is safe
// without checking the idempotency token, because the retry finds the failover already done.
func (s *replicaService) forcePromotion(ctx context.Context, req *pb.PromoteShareRequest) (*pb.PromoteShareResponse, error) {
	if req.GetMutation().GetDryRun() {
		return nil, cairn.CauseForcedDryRun.Wrap(fmt.Errorf("promote: a forced promotion has no dry run, because the result depends on the replica's state at that moment: %w", cairn.ErrNotSupported))
	}
	meta, err := s.commandMeta(ctx, req.GetMutation())
	if err != nil {
		return nil, err
	}
	v, err := s.viewForRead(ctx, nil)
	if err != nil {
		return nil, err
	}
	share, err := callerOf(ctx).findShare(v, req.GetShare(), req.GetProject())
	if err != nil {
		return nil, err
	}
	// Force chooses among mirrors itself, because one that is not in sync may still have all writes.
	var target cairn.ReplicaID
	before := v.MirrorSet(share.ID)
	if before == nil || req.GetReplica() != "" {
		row, err := chooseStandby(v, share, req.GetReplica())
		if err != nil {
			return nil, err
		}
		// Force chooses the freshest standby, unless the share recovers and must have a named one.
		if req.GetReplica() != "" || share.Restored != 0 {
			target = row.ID
		}
	}
	meta.Task = cairn.TaskID(newID())
	window, err := s.cfg.Replication.Force(ctx, meta, share.ID, target)
	if err != nil {
		return nil, err
	}
	after, err := s.viewForRead(ctx, nil)
	if err != nil {
		return nil, err
	}
	response, err := lookUpSharePB(after, string(share.ID))
	task := after.TaskByID(meta.Task)
	for _, running := range after.RunningTasksOf(share.ID) {
		if running.Kind == cairn.TaskFailover { // The request may have joined an earlier failover task.
			task = running
		}
	}
	set := after.MirrorSet(share.ID)
	return &pb.PromoteShareResponse{
		Notes: promotionNotes(v, share, target),
		Share: response, Event: after.LastEvent(), Task: taskPB(after.DescribeTask(task)), LeftBehindMs: window.Milliseconds(),
		WritesLost: before != nil && set != nil && set.Losses > before.Losses,
	}, err
}
