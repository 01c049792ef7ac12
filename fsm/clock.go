package fsm

import (
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
)

// clockVersion is the command version from which the leader records its clock, and group snapshots
// are numbered.
const clockVersion = 10

// RecordClock records Meta.At as the cluster's time, and ends the locks of snapshots that are due.
// After a jump, it first moves the locks and the deadlines of the recycle bin by the same amount, so
// that each retains the time that it had left.
type RecordClock struct{}

func (*RecordClock) opCode() Op                { return OpRecordClock }
func (*RecordClock) idempotencyTarget() string { return "cluster" }

func (*RecordClock) apply(tx *Tx) (string, error) {
	return tx.updateCluster(func(row *cairn.Cluster) {
		if now := tx.meta.At; row.Clock.IsJump(now) {
			row.Clock.Jump, row.Clock.JumpedAt = now-row.Clock.At, now
			tx.shiftRecycleBin(row.Clock.Jump)
			tx.shiftLocks(row.Clock.Jump)
			if row.Clock.Jump > 0 {
				tx.emitEvent("cluster.clock/ahead", "", clusterRef(row), row.Clock.Jump)
			} else {
				tx.emitEvent("cluster.clock/back", "", clusterRef(row), -row.Clock.Jump)
			}
		}
		row.Clock.At = tx.meta.At
		tx.endDueLocks()
	})
}

// shiftRecycleBin skips cached images, because one that has expired as damaged must stay expired.
func (tx *Tx) shiftRecycleBin(by int64) {
	for _, s := range slices.Collect(tx.InBin("")) {
		if !s.IsCachedImage {
			row := *s
			row.Bin.Until += by
			putRow(tx, tx.shares, &row)
		}
	}
}

// trustedTime returns the time from which a deadline counts. After a jump that is not recorded yet,
// that is the record, because RecordClock will move the deadline too.
func (tx *Tx) trustedTime() int64 {
	if clock := tx.Clock(); clock.IsJump(tx.meta.At) {
		return clock.At
	}
	return tx.meta.At
}

// recycleDeadline returns the Bin.Until of a share that is deleted now.
func (tx *Tx) recycleDeadline(s *cairn.Share, retainFor time.Duration) int64 {
	if s.IsCachedImage {
		return tx.meta.At + int64(retainFor)
	}
	return max(tx.trustedTime()+int64(retainFor), tx.LockedUntil(s.ID))
}

// Clock returns the last recorded reading of the leader's clock, or the zero value.
func (v *View) Clock() cairn.ClockRecord {
	if c := v.Cluster(); c != nil {
		return c.Clock
	}
	return cairn.ClockRecord{}
}
