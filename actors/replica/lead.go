package replica

import (
	"cmp"
	"context"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// The object of a replica carries the newest epoch in which it was changed. A replica that becomes active leaves it the epoch of before until its data
// is what it takes over from, and gives it that of its role before it is served. So if an object carries less than that, its data was never
// served in this role: the disk is from an older image, of when the replica was a standby. What a standby has received may not be in its data.

// leads reports whether the object carries the epoch of its active replica.
func (s *subject) leads() bool {
	return s.want.Replica.Role == cairn.RoleActive && s.have.ready() && s.have.Object.Epoch == s.want.Replica.Epoch
}

// epoch is the one in which the pool is called.
func (s *subject) epoch() uint64 {
	row := s.want.Replica
	if row.Role == cairn.RoleActive && row.Want.Revert != "" && s.have.ready() && !s.leads() {
		return row.Epoch - 1
	}
	return row.Epoch
}

// sign gives the object the epoch of its active replica, unless it is sealed: then it gets that when it is unsealed, which is before it is served, too.
func (a activation) sign(ctx context.Context) error {
	if a.have.Object.Sealed {
		return nil
	}
	return a.record(ctx)
}

// record gives the object the epoch of its active replica. After a revert it has to, also while it is sealed: the data may not be quite that of the
// snapshot, for pools leave out what was half uploaded, and would be kept and taken back again and again.
func (s *subject) record(ctx context.Context) error {
	row := s.want.Replica
	receiver, ok := s.pool().(drivers.Receiver)
	if !ok || s.leads() {
		return nil
	}
	if err := receiver.Abandon(ctx, s.id, row.Epoch); err != nil { // there is nothing to throw away: a call keeps its epoch
		return fmt.Errorf("record epoch %d: %w", row.Epoch, err)
	}
	s.have.Object.Epoch = row.Epoch
	return nil
}

// lead makes sure that an active replica is served with everything that its pool has. If its data may be older than the newest sync point there, the state
// machine has the data kept and then taken to that sync point.
func (a activation) lead(ctx context.Context) error {
	row, h := a.want.Replica, a.have
	if row.Role != cairn.RoleActive || row.Want.Presence != cairn.Present || row.Want.Revert != "" || row.Want.Keep != (cairn.Keep{}) || !h.ready() || a.leads() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, a.deadline(OpRevert))
	defer cancel()
	newest := h.newestPoint()
	if newest == "" || !a.mayLag() {
		return a.sign(ctx)
	}
	if differs, err := a.lags(ctx, newest); err != nil || !differs {
		return cmp.Or(err, a.sign(ctx))
	}
	a.cfg.Logger.Warn("the disk is from when this replica was a standby: it keeps its data and continues from its newest sync point",
		"replica", a.id, "share", row.Share, "sync_point", newest)
	return a.points.keep(ctx, cairn.Keep{Snapshot: a.points.strayID(newest), Base: newest})
}

// lags reports whether the data may be another than that of the newest sync point, which the look has asked for if there are standbys.
func (a activation) lags(ctx context.Context, newest cairn.SnapshotID) (bool, error) {
	if a.have.Due && a.have.SyncPoint == newest {
		return a.have.Behind > 0, nil
	}
	return a.points.differs(ctx, newest)
}

// mayLag reports whether the data of an active replica whose object does not carry its epoch may be that of a standby. What is sealed was not served in this role.
// What cannot be sealed was, if it carried the epoch before; else the first release may have made it active, which did not see to that.
func (a activation) mayLag() bool {
	if a.have.Seals {
		return a.have.Object.Sealed
	}
	return a.want.Replica.Have.Epoch == a.want.Replica.Epoch
}
