package server

import (
	"cmp"
	"context"
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

type poolService struct {
	pb.UnimplementedPoolServiceServer
	*Server
}

// ListPools returns all pools, sorted by node and name.
func (s *poolService) ListPools(ctx context.Context, req *pb.ListPoolsRequest) (*pb.ListPoolsResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	raft, response := s.cfg.Membership.Status(), &pb.ListPoolsResponse{}
	for p := range v.Pools() {
		response.Pools = append(response.Pools, poolPB(v, p, s.cfg.PoolFree(p.ID), raft))
	}
	slices.SortFunc(response.Pools, func(a, b *pb.Pool) int { return cmp.Or(cmp.Compare(a.Node, b.Node), cmp.Compare(a.Name, b.Name)) })
	return response, nil
}

// GetPool returns one pool.
func (s *poolService) GetPool(ctx context.Context, req *pb.GetPoolRequest) (*pb.GetPoolResponse, error) {
	v, err := s.viewForRead(ctx, req.GetRead())
	if err != nil {
		return nil, err
	}
	p, err := findPool(v, req.GetPool())
	if err != nil {
		return nil, err
	}
	return &pb.GetPoolResponse{Pool: poolPB(v, p, s.cfg.PoolFree(p.ID), s.cfg.Membership.Status())}, nil
}

// FreezePool excludes a pool from placement, or includes it again.
func (s *poolService) FreezePool(ctx context.Context, req *pb.FreezePoolRequest) (*pb.FreezePoolResponse, error) {
	if req.GetRetire() {
		return s.retirePool(ctx, req)
	}
	command := func(id cairn.PoolID) fsm.Command { return &fsm.FreezePool{Pool: id, Frozen: !req.GetThaw()} }
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			p, err := findPool(v, req.GetPool())
			if err != nil {
				return nil, err
			}
			return command(p.ID), nil
		},
		replay: func(id string) fsm.Command { return command(cairn.PoolID(id)) },
	})
	if err != nil {
		return nil, err
	}
	p := out.view.Pool(cairn.PoolID(out.id))
	switch {
	case p == nil:
		return nil, objectDeletedError(cairn.KindPool, out.id)
	case out.isDryRun:
		row := *p
		row.Frozen, row.IsRetiring = !req.GetThaw(), row.IsRetiring && !req.GetThaw()
		p = &row
	}
	return &pb.FreezePoolResponse{Pool: poolPB(out.view, p, s.cfg.PoolFree(p.ID), s.cfg.Membership.Status())}, nil
}
