package btrfs

import (
	"context"
	"path/filepath"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/image"
	"github.com/cairn-storage/cairn/drivers/pooldir"
)

// Measure returns the space usage that quotas have recorded. Without quotas, it returns paths, and
// the caller must add up the sizes of the files there.
func (p *Pool) Measure(ctx context.Context) (map[cairn.ReplicaID]drivers.ReplicaUsage, error) {
	return calls.Measure(ctx, &p.calls, func() (map[cairn.ReplicaID]drivers.ReplicaUsage, error) {
		ids, err := pooldir.Candidates(p.path, p.poolID)
		if err != nil {
			return nil, err
		}
		all := make(map[cairn.ReplicaID]drivers.ReplicaUsage)
		for _, id := range ids {
			if err := ctx.Err(); err != nil {
				return nil, err
			}
			o := &op{Pool: p, ctx: ctx, id: id}
			f, err := o.observeReplica()
			// Skip the replica; other calls on it report the error.
			if err != nil || !f.isReady() {
				continue
			}
			usage := drivers.ReplicaUsage{Amount: o.subvolumeUsage(f, f.data.ID, o.replicaPath("data")), Snapshots: make(map[cairn.SnapshotID]drivers.Amount)}
			usage.Exclusive = drivers.Unknown
			for _, s := range f.snapshots {
				usage.Snapshots[s.id] = o.subvolumeUsage(f, s.subvolumeID, o.replicaPath("snapshots", string(s.id)))
			}
			all[id] = usage
		}
		return all, nil
	})
}

// subvolumeUsage returns the space that one of a replica's subvolumes uses.
func (o *op) subvolumeUsage(f observation, id uint64, path string) drivers.Amount {
	files := filepath.Join(path, "files")
	if !o.quota.isEnabled() && !f.Volume {
		return drivers.Amount{Bytes: drivers.Unknown, Exclusive: drivers.Unknown, Files: files}
	}
	amount := drivers.Amount{Exclusive: drivers.Unknown}
	var err error
	if o.quota.isEnabled() {
		amount.Bytes, err = o.quota.readQuotaGroupValue(subvolume{ID: id}, "referenced")
		if exclusive, err := o.quota.readQuotaGroupValue(subvolume{ID: id}, "exclusive"); err == nil {
			amount.Exclusive = exclusive
		}
	} else {
		_, amount.Bytes, err = image.Size(files)
	}
	if err != nil { // The subvolume has just been removed.
		amount.Bytes = drivers.Unknown
	}
	return amount
}
