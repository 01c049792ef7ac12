package server

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// findOrphan queries a pool's node for the orphan with the given ID, or returns a nil object if
// there is none. An orphan is an object on a pool that Cairn created but has no record of; see
// fsm/orphans.go.
func (s *Server) findOrphan(ctx context.Context, v *fsm.View, pool, id string) (*cairn.Pool, *peerv1.ForeignObject, error) {
	p, err := findReachablePool(v, pool)
	if err != nil {
		return nil, nil, err
	}
	response, err := s.cfg.SurveyPool(ctx, &peerv1.SurveyStorageRequest{Pool: string(p.ID), Orphan: id})
	if err != nil && !errors.Is(err, cairn.ErrNotFound) {
		return nil, nil, fmt.Errorf("pool %s: %w", poolName(v, p.ID), err)
	}
	for _, found := range response.GetObjects() {
		// Check the name here too, because an older node ignores the request's filter.
		if found.GetName() == id && found.GetOrphan() != nil {
			return p, found, nil
		}
	}
	return p, nil, nil
}

// findReachablePool finds a pool and checks that its node is up.
func findReachablePool(v *fsm.View, text string) (*cairn.Pool, error) {
	p, err := findPool(v, text)
	if err != nil {
		return nil, err
	}
	if node := v.Node(p.Node); node == nil || node.State != cairn.NodeUp {
		return nil, fmt.Errorf("pool %s: its node is not up: %w", poolName(v, p.ID), cairn.ErrUnavailable)
	}
	return p, nil
}

// prepareOrphanAdoption fills a share creation request from an orphan, which is a Cairn storage
// object with no cluster record. It copies the size, format, epoch and snapshots. If the object is
// not an orphan, the request remains an ordinary adoption.
func (s *Server) prepareOrphanAdoption(ctx context.Context, c *creation) error {
	v, err := s.viewForRead(ctx, nil)
	if err != nil {
		return err
	}
	_, found, err := s.findOrphan(ctx, v, c.Pool, c.Adopt)
	if err != nil {
		return err
	}
	size, format, row := found.GetSize(), formatOfObject(found), v.Replica(cairn.ReplicaID(c.Adopt))
	c.Found = orphanEpochAndSnapshots(found.GetOrphan())
	switch {
	case row != nil && v.Share(row.Share).Name != c.Share.Name:
		return fmt.Errorf("object %s: belongs to %s: %w", c.Adopt, v.Share(row.Share).Ref(), cairn.ErrExists)
	case row != nil: // This is a retry: the orphan has already been adopted.
		size, format, c.Found.Epoch = v.Share(row.Share).Size, v.Share(row.Share).Format, row.Epoch
		c.Found.IsOnVolume, c.Found.Key = v.Share(row.Share).IsOnVolume, v.Share(row.Share).Key
	case found == nil && c.Share.Size == 0:
		return cairn.CauseNoOrphan.Wrap(fmt.Errorf("pool %s: has no orphan %s: %w", c.Pool, c.Adopt, cairn.ErrNotFound), c.Pool)
	case found == nil:
		return nil
	}
	switch {
	case c.Share.Size != 0 && c.Share.Size != size:
		return fmt.Errorf("size %s: orphan %s has size %s; omit the size, and resize it later: %w",
			cairn.FormatSize(c.Share.Size), c.Adopt, cairn.FormatSize(size), cairn.ErrInvalid)
	case c.Share.Format != "" && c.Share.Format != format:
		kind := cairn.KindShare
		if format == cairn.FormatBlock {
			kind = cairn.KindVolume
		}
		return cairn.CauseOrphanKind.Wrap(fmt.Errorf("object %s: is a %s; adopt it as a %[2]s: %[3]w", c.Adopt, kind, cairn.ErrInvalid), kind)
	}
	c.Share.Size, c.Share.Format = size, format
	if c.Found.IsOnVolume && c.Share.Type == "" {
		c.Share.Type = cairn.LocalShareType
	}
	return nil
}

// formatOfObject returns the format that an object has when it is managed.
func formatOfObject(o *peerv1.ForeignObject) cairn.Format {
	if o.GetOrphan().GetOnVolume() {
		return cairn.FormatFiles
	}
	return cairn.Format(o.GetFormat())
}

// orphanEpochAndSnapshots returns the epoch and snapshots that a share inherits when it adopts an
// orphaned object. The snapshots' names are lost, so they are named after their creation times.
func orphanEpochAndSnapshots(o *peerv1.Orphan) fsm.Found {
	found := fsm.Found{Epoch: o.GetEpoch(), IsOnVolume: o.GetOnVolume(), Key: cairn.VolumeKeyID(o.GetKeyId())}
	found.Base, found.IsEncrypting = cairn.SnapshotID(o.GetEncryptionBase()), o.GetEncrypting()
	names := make(map[string]int)
	for _, snap := range o.GetSnapshots() {
		if snap.GetInternal() {
			continue
		}
		name := "found"
		if at := snap.GetAt(); at != 0 {
			name = time.Unix(0, at).UTC().Format("found-2006-01-02-150405")
		}
		if names[name]++; names[name] > 1 {
			name = fmt.Sprintf("%s-%d", name, names[name])
		}
		found.Snapshots = append(found.Snapshots, fsm.FoundSnapshot{ID: cairn.SnapshotID(snap.GetId()), Name: name, CutAt: snap.GetAt()})
	}
	return found
}

func orphanPB(v *fsm.View, o *peerv1.Orphan) *pb.Orphan {
	out := &pb.Orphan{CreatedAt: formatTimestamp(o.GetCreatedAt()), FormerShare: o.GetLabel(), Standby: o.GetSealed()}
	out.EncryptionKeyId, out.KeyMissing = o.GetKeyId(), o.GetKeyId() != "" && v.VolumeKey(cairn.VolumeKeyID(o.GetKeyId())) == nil
	newest := int64(0)
	for _, snap := range o.GetSnapshots() {
		out.SnapshotIds = append(out.SnapshotIds, snap.GetId())
		newest = max(newest, snap.GetAt())
		if !snap.GetInternal() {
			out.Snapshots++
		}
		if known := v.Snapshot(cairn.SnapshotID(snap.GetId())); known != nil {
			out.CopyOf = string(known.Project) + "/" + v.Share(known.Share).Name
		}
	}
	if h := o.GetHistory(); h != nil {
		out.History = &pb.ReplicaHistory{Term: h.GetTerm(), Settled: h.GetSettled(), Changed: h.GetChanged(), Source: h.GetSource(), Partial: h.GetPartial(), ShareId: h.GetShareId()}
		if share := v.Share(cairn.ShareID(h.GetShareId())); share != nil {
			out.CopyOf = string(share.Project) + "/" + share.Name
		}
	}
	out.NewestSnapshotAt = formatTimestamp(newest)
	return out
}

// DeletePoolObject deletes an orphan from a pool. An orphan is a storage object that Cairn created
// but has no record of.
func (s *poolService) DeletePoolObject(ctx context.Context, req *pb.DeletePoolObjectRequest) (*pb.DeletePoolObjectResponse, error) {
	id := req.GetObject()
	if !isID(id) {
		return nil, fmt.Errorf("object %s: is not an orphan; only orphans can be deleted: %w", quoteTruncated(id), cairn.ErrInvalid)
	}
	v, err := s.viewForRead(ctx, nil)
	if err != nil {
		return nil, err
	}
	p, found, err := s.findOrphan(ctx, v, req.GetPool(), id)
	if err != nil {
		return nil, err
	}
	command := &fsm.DeleteOrphan{Replica: fsm.Placement{ID: cairn.ReplicaID(id), Pool: p.ID}, Epoch: found.GetOrphan().GetEpoch()}
	out, err := s.commitMutation(ctx, change{
		mutation: req.GetMutation(),
		build: func(v *fsm.View) (fsm.Command, error) {
			if found == nil {
				return nil, fmt.Errorf("pool %s: has no orphan %s: %w", req.GetPool(), id, cairn.ErrNotFound)
			}
			command.Share, err = newShareForOrphanDeletion(v, found)
			return command, err
		},
		replay: func(string) fsm.Command { return command },
	})
	if err != nil {
		return nil, err
	}
	response := &pb.DeletePoolObjectResponse{Id: out.id, Event: out.view.LastEvent(), Task: out.taskPB()}
	if found != nil {
		response.Object = poolObjectPB(v, p, found)
	}
	return response, nil
}

// newShareForOrphanDeletion returns a temporary share to own an orphan (a storage object with no
// cluster record) while the orphan is deleted.
func newShareForOrphanDeletion(v *fsm.View, found *peerv1.ForeignObject) (cairn.Share, error) {
	share := cairn.Share{
		ID: cairn.ShareID(newID()), Project: cairn.DefaultProject, Name: "orphan-" + found.GetName(), Format: cairn.Format(found.GetFormat()),
		Size: found.GetSize(),
	}
	share.Protocol = cairn.Protocols(share.Format)[0]
	for t := range v.Types() {
		if t.Format == share.Format {
			share.Type = t.Name
			return share, nil
		}
	}
	return share, fmt.Errorf("object %s: there is no share type for format %s; create one first: %w", found.GetName(), share.Format, cairn.ErrPrecondition)
}
