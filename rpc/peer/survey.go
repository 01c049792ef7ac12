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
	response, err := s.listUnmanagedPoolObjects(ctx, request)
	if err != nil {
		return nil, errs.ToStatus(err)
	}
	return response, nil
}

func (s *Storage) listUnmanagedPoolObjects(ctx context.Context, request *peerv1.SurveyStorageRequest) (*peerv1.SurveyStorageResponse, error) {
	local := s.findPool(cairn.PoolID(request.GetPool()))
	if local == nil {
		return nil, fmt.Errorf("is not in the configuration of its node: %w", cairn.ErrPrecondition)
	}
	if err := local.MissingDiskError(); err != nil {
		return nil, err
	}
	pool := local.Driver()
	if id := request.GetOrphan(); id != "" {
		object, err := replica.FindOrphan(ctx, pool, s.Viewer, cairn.ReplicaID(id))
		if err != nil {
			return nil, err
		}
		return &peerv1.SurveyStorageResponse{Objects: []*peerv1.ForeignObject{orphanToPB(object)}}, nil
	}
	surveyor, ok := pool.(drivers.Surveyor)
	if !ok {
		return nil, fmt.Errorf("driver %s cannot list what it does not manage: %w", local.Config.Driver, cairn.ErrNotSupported)
	}
	found, more, err := surveyor.Survey(ctx, request.GetAfter(), int(request.GetLimit()))
	if err != nil {
		return nil, err
	}
	response := &peerv1.SurveyStorageResponse{More: more}
	for _, f := range found {
		response.Objects = append(response.Objects, &peerv1.ForeignObject{
			Key: f.Key(), Name: f.Name, Replica: string(f.Replica), Format: string(f.Format), Size: f.Size, Unfit: f.Unfit,
		})
	}
	orphans, err := replica.FindOrphans(ctx, pool, s.Viewer)
	if err != nil { // An unreadable replica must not hide the other objects.
		response.OrphansFault = err.Error()
	}
	mergeOrphansIntoPage(response, orphans, request)
	addOrphanHistories(ctx, pool, response, orphans)
	return response, nil
}

// addOrphanHistories adds the histories and the records of keys of the orphans that are on a page.
func addOrphanHistories(ctx context.Context, pool drivers.Pool, page *peerv1.SurveyStorageResponse, orphans []drivers.Object) {
	for _, listed := range page.GetObjects() {
		i := slices.IndexFunc(orphans, func(o drivers.Object) bool { return string(o.ID) == listed.GetKey() })
		if i < 0 || listed.GetOrphan() == nil {
			continue
		}
		if record, err := replica.ReadKeyRecord(ctx, pool, orphans[i]); err != nil {
			page.OrphansFault = fmt.Sprintf("replica %s: %v", orphans[i].ID, err)
		} else {
			listed.Orphan.KeyId, listed.Orphan.EncryptionBase = string(record.Key), string(record.Base)
			listed.Orphan.Encrypting = record.Base != "" && !record.IsComplete
		}
		if h, share, err := replica.OrphanHistory(ctx, pool, orphans[i]); err != nil {
			page.OrphansFault = fmt.Sprintf("replica %s: %v", orphans[i].ID, err)
		} else if h.IsKnown() {
			listed.Orphan.History = &peerv1.ReplicaHistory{Term: h.Term, Settled: h.Settled, Changed: h.Changed, Source: h.IsSource, Partial: h.IsPartial, ShareId: string(share)}
		}
	}
}

// mergeOrphansIntoPage adds orphans (Cairn storage objects with no cluster record) to one page of a
// pool listing. It adds only those in the page's key range. If more pages follow, the range ends at
// the page's last object.
func mergeOrphansIntoPage(page *peerv1.SurveyStorageResponse, orphans []drivers.Object, request *peerv1.SurveyStorageRequest) {
	end := ""
	if n := len(page.GetObjects()); page.GetMore() && n > 0 {
		end = page.GetObjects()[n-1].GetKey()
	}
	for _, o := range orphans {
		if key := string(o.ID); key > request.GetAfter() && (end == "" || key < end) {
			page.Objects = append(page.Objects, orphanToPB(o))
		}
	}
	slices.SortFunc(page.Objects, func(a, b *peerv1.ForeignObject) int { return strings.Compare(a.GetKey(), b.GetKey()) })
	if limit := int(request.GetLimit()); len(page.GetObjects()) > limit {
		page.Objects, page.More = page.GetObjects()[:limit], true
	}
}

func orphanToPB(o drivers.Object) *peerv1.ForeignObject {
	label := replica.ParseLabel(o.Label)
	orphan := &peerv1.Orphan{Epoch: o.Epoch, Label: label.Name, OnVolume: label.IsOnVolume, KeyId: string(label.Key), Sealed: o.Sealed, CreatedAt: replica.CreationTime(string(o.ID))}
	slices.SortFunc(o.Snapshots, func(a, b drivers.SnapshotObject) int { return cmp.Compare(a.Order, b.Order) })
	for _, snap := range o.Snapshots {
		if id := string(snap.ID); snap.Ready {
			orphan.Snapshots = append(orphan.Snapshots, &peerv1.OrphanSnapshot{Id: id, At: replica.CreationTime(id), Internal: replica.IsInternalSnapshot(snap.ID)})
		}
	}
	return &peerv1.ForeignObject{Key: string(o.ID), Name: string(o.ID), Format: string(o.Format), Size: o.Size, Orphan: orphan}
}
