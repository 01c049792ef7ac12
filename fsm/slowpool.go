package fsm

import "github.com/cairn-storage/cairn"

// ReportSlowPool records that the leader has found a pool's disk slow, or no longer slow. That is not
// a fault: the pool keeps serving, and remains a source of copies.
type ReportSlowPool struct {
	Pool   cairn.PoolID
	IsSlow bool
}

func (*ReportSlowPool) opCode() Op                  { return OpReportSlowPool }
func (c *ReportSlowPool) idempotencyTarget() string { return "pool/" + string(c.Pool) }

func (c *ReportSlowPool) apply(tx *Tx) (string, error) {
	old := tx.Pool(c.Pool)
	if old == nil {
		return "", notFoundError(cairn.KindPool, c.Pool)
	}
	if old.IsSlow() == c.IsSlow {
		return string(c.Pool), nil
	}
	row, event := *old, "pool.slow/recovered"
	if row.SlowAt = 0; c.IsSlow {
		row.SlowAt, event = tx.meta.At, "pool.slow"
	}
	putRow(tx, tx.pools, &row)
	tx.emitEvent(event, "", row.Ref(), tx.Node(row.Node).Name, row.Name)
	return string(c.Pool), nil
}

// slowPoolConditions returns a condition if a pool works, but slowly.
func (v *View) slowPoolConditions(p *cairn.Pool) []cairn.Condition {
	if !p.IsSlow() || !p.Fault.Healthy() || v.Node(p.Node).State == cairn.NodeDown {
		return nil
	}
	return []cairn.Condition{{
		Health: cairn.HealthDegraded, Reason: cairn.ReasonPoolSlow, Since: p.SlowAt,
		Message: "its disk is much slower than those of the other nodes",
	}}
}

// isLeavingSlowPool reports whether an active replica in a slow pool is being replaced by a promotion.
func (v *View) isLeavingSlowPool(active *cairn.Replica) bool {
	return v.Pool(active.Pool).IsSlow() && v.RunningPromotion(active.Share) != nil
}

// IsTooSlow reports whether a standby in a slow pool has fallen behind an active replica that works.
func (v *View) IsTooSlow(r *cairn.Replica) bool {
	if r.Role != cairn.RoleStandby || r.State != cairn.ReplicaOutOfSync || !v.Pool(r.Pool).IsSlow() {
		return false
	}
	active := v.Replica(v.Share(r.Share).Active)
	return r.OutOfSyncAt != 0 && active != nil && !v.IsLost(active)
}
