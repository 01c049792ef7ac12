package dir

import (
	"context"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/pooldir"
)

// RevertSize implements drivers.RevertSizer. With reflinks a revert copies nothing.
func (p *Pool) RevertSize(ctx context.Context, id cairn.ReplicaID, snap cairn.SnapshotID) (int64, error) {
	if p.reflink {
		return 0, nil
	}
	return runReadOnlyCall(ctx, p, id, "size of snapshot "+string(snap), func(o *op) (int64, error) {
		f, release, err := o.pinSendSnapshots(drivers.SendSpec{Snapshot: snap})
		if err != nil {
			return 0, err
		}
		defer release()
		if f.Linked && o.mayLink(f.marker) {
			return o.linkTreeSize(snap)
		}
		if hasLayers, err := o.hasLayers(f.marker); err != nil {
			return 0, err
		} else if hasLayers {
			return o.inPlaceRevertSize(snap)
		}
		cost, err := pooldir.CostOf(o.ctx, o.snapshotDir(id, snap))
		return cost.Bytes, err
	})
}

// CheckCopy implements drivers.RevertSizer.
func (p *Pool) CheckCopy(ctx context.Context, bytes int64) error {
	_, err := runReadOnlyCall(ctx, p, "", "check free space", func(o *op) (struct{}, error) {
		return struct{}{}, o.budget.Check(pooldir.Cost{Bytes: bytes})
	})
	return err
}
