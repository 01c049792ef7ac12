package failover

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// emptyBin deletes the data of shares whose time in the recycle bin is over, and of the one that was deleted first where a pool runs full. What a new share
// needs the state machine frees by itself.
func (t *term) emptyBin(ctx context.Context) {
	view, now := t.Viewer.View(), time.Now().UnixNano()
	full := make(map[cairn.PoolID]*cairn.Share)
	for share := range view.InBin("") {
		if share.Bin.Until <= now {
			t.purge(ctx, share)
			continue
		}
		for r := range view.ReplicasOf(share.ID) {
			if first := full[r.Pool]; t.runsFull(view.Pool(r.Pool)) && (first == nil || share.Bin.At < first.Bin.At) {
				full[r.Pool] = share
			}
		}
	}
	oldest := make([]*cairn.Share, 0, len(full))
	for id, share := range full {
		if !emptying(view, id) {
			oldest = append(oldest, share)
		}
	}
	slices.SortFunc(oldest, func(a, b *cairn.Share) int { return cmp.Compare(a.ID, b.ID) })
	for _, share := range slices.CompactFunc(oldest, func(a, b *cairn.Share) bool { return a.ID == b.ID }) {
		t.purge(ctx, share)
	}
}

// purge asks for the data of a deleted share to go. Refused is what somebody has restored meanwhile, or makes something from: the next pass sees it.
func (t *term) purge(ctx context.Context, share *cairn.Share) {
	if _, err := t.propose(ctx, &fsm.DeleteShare{ID: share.ID, Binned: share.Bin.At}); err != nil && ctx.Err() == nil {
		t.Logger.Warn("recycle bin: cannot delete a share, and tries again", "share", share.Ref(), "error", err)
	}
}

// runsFull reports whether a pool has less than a tenth free, or says that it is out of space.
func (t *term) runsFull(pool *cairn.Pool) bool {
	if pool.Fault.Code == cairn.FaultNoSpace {
		return true
	}
	free := t.free(pool.ID)
	return free >= 0 && free < pool.Total/10
}

func (t *term) free(pool cairn.PoolID) int64 {
	if t.Free == nil {
		return -1
	}
	return t.Free(pool)
}

// emptying reports whether a deleted share is on its way out of the pool: how much that frees is not known before it is gone.
func emptying(view *fsm.View, id cairn.PoolID) bool {
	for r := range view.ReplicasIn(id) {
		if view.Share(r.Share).Status == cairn.StatusDeleting && view.Node(r.Node).State == cairn.NodeUp {
			return true
		}
	}
	return false
}
