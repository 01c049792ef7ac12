package server

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// poolRecoveryTimeout is how long ReplacePool waits for the new pool to be reported healthy.
const poolRecoveryTimeout = 10 * time.Second

// ReplacePool replaces a pool whose disk is lost with an empty pool. It first fails over the pool's
// active replicas, because the old disk may still be needed if a failover fails.
func (s *poolService) ReplacePool(ctx context.Context, req *pb.ReplacePoolRequest) (*pb.ReplacePoolResponse, error) {
	meta, err := s.commandMeta(ctx, req.GetMutation())
	if err != nil {
		return nil, err
	}
	v, err := s.viewForRead(ctx, nil)
	if err != nil {
		return nil, err
	}
	p, err := findPool(v, req.GetPool())
	if err != nil {
		return nil, err
	}
	name, node := poolName(v, p.ID), v.Node(p.Node)
	switch {
	case p.Fault.Healthy():
		return nil, fmt.Errorf("pool %s: is healthy, so there is nothing to replace: %w", name, cairn.ErrPrecondition)
	case node == nil || node.State != cairn.NodeUp:
		return nil, fmt.Errorf("pool %s: its node is not up; start it with the new disk first: %w", name, cairn.ErrUnavailable)
	}
	if err := s.cfg.ReplacePool(ctx, p.ID, true); err != nil {
		return nil, fmt.Errorf("pool %s: %w", name, err)
	}
	response, takeovers := planPoolReplacement(v, p)
	if req.GetMutation().GetDryRun() {
		response.Pool = poolPB(v, p, -1, s.cfg.Membership.Status())
		return response, nil
	}
	// Drop the idempotency token, because it cannot cover several failover commands. A retry is
	// still safe: it skips the shares that have already failed over.
	meta.Token = ""
	for _, share := range takeovers {
		if _, err := s.cfg.Replication.Force(ctx, meta, share.ID, ""); err != nil {
			return nil, fmt.Errorf("pool %s: was not replaced, because %s %s could not fail over to another replica; try again: %w", name, share.Ref().Kind, share.Name, err)
		}
	}
	if err := s.cfg.ReplacePool(ctx, p.ID, false); err != nil {
		return nil, fmt.Errorf("pool %s: %w", name, err)
	}
	response.Pool, err = s.waitForHealthyPool(ctx, p.ID)
	return response, err
}

// planPoolReplacement reports what happens to the replicas in a pool whose disk is lost, and
// returns the shares that must fail over.
func planPoolReplacement(v *fsm.View, p *cairn.Pool) (costs *pb.ReplacePoolResponse, takeovers []*cairn.Share) {
	costs = &pb.ReplacePoolResponse{}
	for r := range v.ReplicasIn(p.ID) {
		share := v.Share(r.Share)
		name := string(share.Project) + "/" + share.Name
		hasOtherCopy := slices.ContainsFunc(slices.Collect(v.ReplicasOf(share.ID)), func(other *cairn.Replica) bool { return other.Pool != p.ID && mayHaveData(other) })
		if share.Bin.At != 0 { // Nothing serves it, but its owner may count on restoring it.
			if !hasOtherCopy && !share.IsCachedImage { // A live share may have the same name.
				costs.LostShares = append(costs.LostShares, name+" (in the recycle bin)")
			}
			continue
		}
		switch {
		case share.Active != r.ID && (isReadable(v, v.Replica(share.Active)) || findSurvivingStandby(v, share) != nil):
			costs.Refetched++
		case share.Status == cairn.StatusAvailable && findSurvivingStandby(v, share) != nil:
			costs.TakenOver, takeovers = append(costs.TakenOver, name), append(takeovers, share)
		default:
			costs.LostShares = append(costs.LostShares, name)
			if hasOtherCopy {
				costs.RecoverableShares = append(costs.RecoverableShares, name)
			}
			continue
		}
		for instance := range v.InstancesOn(r.ID) {
			if snap := v.Snapshot(instance.Snapshot); snap != nil && snap.Diverged {
				costs.LostSnapshots = append(costs.LostSnapshots, name+"/"+snap.Name)
			}
		}
	}
	return costs, takeovers
}

// findSurvivingStandby returns a standby that can take over from the share's lost active replica,
// or nil if there is none.
func findSurvivingStandby(v *fsm.View, share *cairn.Share) *cairn.Replica {
	for r := range v.ReplicasOf(share.ID) {
		if r.ID != share.Active && isReadable(v, r) {
			return r
		}
	}
	return nil
}

func mayHaveData(r *cairn.Replica) bool {
	return r.Want.Presence == cairn.Present && r.Have.Presence == cairn.Present && r.Have.Fault.Code != cairn.FaultMissing
}

func isReadable(v *fsm.View, r *cairn.Replica) bool {
	return r != nil && mayHaveData(r) && v.Node(r.Node).State == cairn.NodeUp && v.Pool(r.Pool).Fault.Healthy()
}

// waitForHealthyPool waits until the pool's fault clears or poolRecoveryTimeout passes, and returns
// the pool.
func (s *Server) waitForHealthyPool(ctx context.Context, id cairn.PoolID) (*pb.Pool, error) {
	ticker, end := time.NewTicker(200*time.Millisecond), time.After(poolRecoveryTimeout)
	defer ticker.Stop()
	for {
		v, err := s.viewForRead(ctx, nil)
		if err != nil {
			return nil, err
		}
		p := v.Pool(id)
		if p == nil {
			return nil, objectDeletedError(cairn.KindPool, string(id))
		}
		if p.Fault.Healthy() {
			return poolPB(v, p, s.cfg.PoolFree(id), s.cfg.Membership.Status()), nil
		}
		select {
		case <-ticker.C:
		case <-end:
			// A timeout is not an error: the returned pool shows its remaining fault.
			return poolPB(v, p, -1, s.cfg.Membership.Status()), nil
		case <-ctx.Done():
			return nil, wrapDeadlineAsTimeout(ctx.Err())
		}
	}
}
