package peer

import (
	"context"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/pools"
	"github.com/cairn-storage/cairn/rpc/errs"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// PoolManager changes the pools of a running node.
type PoolManager interface {
	// Find returns the open pool with that ID, or nil.
	Find(cairn.PoolID) *pools.Pool
	// Add adds a pool, or reports that the node has the same one already.
	Add(context.Context, *peerv1.AddStorageRequest) (isUnchanged bool, err error)
	// Remove removes an empty pool that Add has added.
	Remove(ctx context.Context, id cairn.PoolID, isDryRun bool) error
}

var errFixedPools = fmt.Errorf("the pools of its node cannot change: %w", cairn.ErrNotSupported)

func (s *Storage) findPool(id cairn.PoolID) *pools.Pool {
	if s.Manager != nil {
		return s.Manager.Find(id)
	}
	return s.Pools.Find(id)
}

// AddStorage implements peerv1.StorageServiceServer.
func (s *Storage) AddStorage(ctx context.Context, request *peerv1.AddStorageRequest) (*peerv1.AddStorageResponse, error) {
	response, err := s.addPool(ctx, request)
	if err != nil {
		return nil, errs.ToStatus(err)
	}
	return response, nil
}

func (s *Storage) addPool(ctx context.Context, request *peerv1.AddStorageRequest) (*peerv1.AddStorageResponse, error) {
	if s.Manager == nil {
		return nil, errFixedPools
	}
	isUnchanged, err := s.Manager.Add(ctx, request)
	return &peerv1.AddStorageResponse{Unchanged: isUnchanged}, err
}

// RemoveStorage implements peerv1.StorageServiceServer.
func (s *Storage) RemoveStorage(ctx context.Context, request *peerv1.RemoveStorageRequest) (*peerv1.RemoveStorageResponse, error) {
	response, err := s.removePool(ctx, request)
	if err != nil {
		return nil, errs.ToStatus(err)
	}
	return response, nil
}

func (s *Storage) removePool(ctx context.Context, request *peerv1.RemoveStorageRequest) (*peerv1.RemoveStorageResponse, error) {
	if s.Manager == nil {
		return nil, errFixedPools
	}
	return &peerv1.RemoveStorageResponse{}, s.Manager.Remove(ctx, cairn.PoolID(request.GetPool()), request.GetDryRun())
}
