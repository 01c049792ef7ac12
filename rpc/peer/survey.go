package peer

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/rpc/errs"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

// SurveyStorage implements peerv1.StorageServiceServer.
func (s *Storage) SurveyStorage(ctx context.Context, request *peerv1.SurveyStorageRequest) (*peerv1.SurveyStorageResponse, error) {
	answer, err := s.survey(ctx, request)
	if err != nil {
		return nil, errs.ToStatus(err)
	}
	return answer, nil
}

func (s *Storage) survey(ctx context.Context, request *peerv1.SurveyStorageRequest) (*peerv1.SurveyStorageResponse, error) {
	local := s.Pools.Find(cairn.PoolID(request.GetPool()))
	if local == nil {
		return nil, fmt.Errorf("is not in the configuration of its node: %w", cairn.ErrPrecondition)
	}
	if err := local.Missing(); err != nil {
		return nil, err
	}
	pool := local.Driver()
	if id := request.GetOrphan(); id != "" {
		object, err := replica.FindOrphan(ctx, pool, s.Viewer, cairn.ReplicaID(id))
		if err != nil {
			return nil, err
		}
		return &peerv1.SurveyStorageResponse{Objects: []*peerv1.ForeignObject{orphanPB(object)}}, nil
	}
	surveyor, ok := pool.(drivers.Surveyor)
	if !ok {
		return nil, fmt.Errorf("driver %s cannot list what it does not manage: %w", local.Config.Driver, cairn.ErrNotSupported)
	}
	found, more, err := surveyor.Survey(ctx, request.GetAfter(), int(request.GetLimit()))
	if err != nil {
		return nil, err
	}
	answer := &peerv1.SurveyStorageResponse{More: more}
	for _, f := range found {
		answer.Objects = append(answer.Objects, &peerv1.ForeignObject{
			Key: f.Key(), Name: f.Name, Replica: string(f.Replica), Format: string(f.Format), Size: f.Size, Unfit: f.Unfit,
		})
	}
	orphans, err := replica.FindOrphans(ctx, pool, s.Viewer)
	if err != nil { // one replica that cannot be read does not hide the rest
		answer.OrphansFault = err.Error()
	}
	addOrphans(answer, orphans, request)
	return answer, nil
}

// addOrphans puts the orphans of a page among its other objects. A page that is not the last one ends with the last of those.
func addOrphans(page *peerv1.SurveyStorageResponse, orphans []drivers.Object, request *peerv1.SurveyStorageRequest) {
	end := ""
	if n := len(page.GetObjects()); page.GetMore() && n > 0 {
		end = page.GetObjects()[n-1].GetKey()
	}
	for _, o := range orphans {
		if key := string(o.ID); key > request.GetAfter() && (end == "" || key < end) {
			page.Objects = append(page.Objects, orphanPB(o))
		}
	}
	slices.SortFunc(page.Objects, func(a, b *peerv1.ForeignObject) int { return strings.Compare(a.GetKey(), b.GetKey()) })
	if limit := int(request.GetLimit()); len(page.GetObjects()) > limit {
		page.Objects, page.More = page.GetObjects()[:limit], true
	}
}

func orphanPB(o drivers.Object) *peerv1.ForeignObject {
	orphan := &peerv1.Orphan{Epoch: o.Epoch, Label: o.Label, Sealed: o.Sealed, CreatedAt: replica.MadeAt(string(o.ID))}
	slices.SortFunc(o.Snapshots, func(a, b drivers.SnapshotObject) int { return cmp.Compare(a.Order, b.Order) })
	for _, snap := range o.Snapshots {
		if id := string(snap.ID); snap.Ready {
			orphan.Snapshots = append(orphan.Snapshots, &peerv1.OrphanSnapshot{Id: id, At: replica.MadeAt(id), Internal: replica.Internal(snap.ID)})
		}
	}
	return &peerv1.ForeignObject{Key: string(o.ID), Name: string(o.ID), Format: string(o.Format), Size: o.Size, Orphan: orphan}
}
