package dir

import (
	"context"
	"path/filepath"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/image"
	"github.com/cairn-storage/cairn/drivers/pooldir"
)

// Measure returns the usage that is known without a tree walk: from project quotas, and from the
// allocated blocks of volumes. For all other directories, including snapshots, which belong to no
// project, it returns the path for the caller to walk.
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
			f, err := o.findReplica()
			// Skip a replica that is unreadable or not ready. Stat on that replica reports any
			// error.
			if err != nil || !f.isReady() {
				continue
			}
			holding := drivers.ReplicaUsage{Amount: o.dirUsage(f, filepath.Join(o.replicaDir(id), "data"), f.Project), Snapshots: make(map[cairn.SnapshotID]drivers.Amount)}
			snapshots, err := o.listSnapshots()
			if err != nil {
				continue
			}
			for _, snap := range snapshots {
				if snap.Ready {
					holding.Snapshots[snap.ID] = o.snapshotUsage(f, snap.ID)
				}
			}
			all[id] = holding
		}
		return all, nil
	})
}

// dirUsage returns the usage of a replica's data or snapshot directory. quotaProject is 0 if its
// files belong to no project.
func (o *op) dirUsage(f replicaState, data string, quotaProject project) drivers.Amount {
	amount := drivers.Amount{Bytes: drivers.Unknown, Exclusive: drivers.Unknown}
	switch {
	case f.Volume:
		if _, used, err := image.Size(data); err == nil {
			amount.Bytes = used
		}
	case quotaProject != 0 && o.quota.isEnabled():
		if current, err := o.getQuota(quotaProject); err == nil {
			amount.Bytes = int64(current.Space)
		}
	default:
		amount.Files = data
	}
	return amount
}
