package server

import (
	"context"
	"encoding/base64"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// defaultPoolObjectsPageSize is small, because the node may have to measure the size of each
// object.
const defaultPoolObjectsPageSize = 100

// ListPoolObjects returns a page of the storage objects in a pool that belong to no share. These
// are foreign objects, and objects that Cairn created but has no record of (orphans).
func (s *poolService) ListPoolObjects(ctx context.Context, req *pb.ListPoolObjectsRequest) (*pb.ListPoolObjectsResponse, error) {
	after, err := base64.RawURLEncoding.DecodeString(req.GetPageToken())
	switch {
	case err != nil:
		return nil, fmt.Errorf("page token: was not issued by this API: %w", cairn.ErrInvalid)
	case req.GetPageSize() < 0:
		return nil, fmt.Errorf("page size %d: must not be negative: %w", req.GetPageSize(), cairn.ErrInvalid)
	}
	size := min(req.GetPageSize(), maxPageRows)
	if size == 0 {
		size = defaultPoolObjectsPageSize
	}
	v, err := s.viewForRead(ctx, nil)
	if err != nil {
		return nil, err
	}
	p, err := findReachablePool(v, req.GetPool())
	if err != nil {
		return nil, err
	}
	found, err := s.cfg.SurveyPool(ctx, &peerv1.SurveyStorageRequest{Pool: string(p.ID), After: string(after), Limit: size})
	if err != nil {
		return nil, fmt.Errorf("pool %s: %w", poolName(v, p.ID), err)
	}
	response := &pb.ListPoolObjectsResponse{OrphansFault: found.GetOrphansFault()}
	for _, f := range found.GetObjects() {
		response.Objects = append(response.Objects, poolObjectPB(v, p, f))
		if found.GetMore() {
			response.NextPageToken = base64.RawURLEncoding.EncodeToString([]byte(f.GetKey()))
		}
	}
	return response, nil
}

func poolObjectPB(v *fsm.View, p *cairn.Pool, f *peerv1.ForeignObject) *pb.PoolObject {
	out := &pb.PoolObject{Name: f.GetName(), Format: string(formatOfObject(f)), Size: f.GetSize(), Unfit: f.GetUnfit(), Pool: poolName(v, p.ID)}
	if f.GetOrphan() != nil {
		out.Orphan = orphanPB(v, f.GetOrphan())
		if h := f.GetOrphan().GetHistory(); f.GetOrphan().GetOnVolume() && h != nil && h.GetTerm() == 0 {
			out.Unfit = "it was never served, and may be an unfinished copy"
		}
		if out.GetOrphan().GetKeyMissing() {
			out.Unfit = "it is encrypted with a key that this cluster lacks"
		}
		return out
	}
	if err := checkPoolObjectName(f.GetName()); err != nil && out.GetUnfit() == "" {
		out.Unfit = "its name cannot be used in requests; rename it first"
	}
	if f.GetReplica() == "" {
		return out
	}
	row := v.Replica(cairn.ReplicaID(f.GetReplica()))
	if row == nil {
		out.Unfit = "is a snapshot of a replica that the cluster does not know"
		return out
	}
	if cairn.CheckObjectName("object", f.GetName()) != nil && out.GetUnfit() == "" {
		out.Unfit = "its name cannot be used in requests; rename it first"
	}
	share := v.Share(row.Share)
	out.Share, out.Project, out.Format = qualifiedShareName(share), string(share.Project), string(share.Format)
	return out
}
