package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// PlaceElsewhere retries the creation of a share in another pool, after it failed in the pool of
// the active replica. It is recorded as a move with no data to copy, and Move.Why keeps the
// original fault.
type PlaceElsewhere struct {
	Share cairn.ShareID
	Task  cairn.TaskID
	From  cairn.ReplicaID
	To    Placement
}

func (*PlaceElsewhere) opCode() Op                  { return OpPlaceElsewhere }
func (c *PlaceElsewhere) idempotencyTarget() string { return "share/" + string(c.Share) + "/move" }

func (c *PlaceElsewhere) apply(tx *Tx) (string, error) {
	share, from := tx.Share(c.Share), tx.Replica(c.From)
	switch {
	case share == nil:
		return "", notFoundError(cairn.KindShare, c.Share)
	case share.Active != c.From || !tx.CanRetryInAnotherPool(share):
		return "", wrapf(cairn.ErrStale, "%s: no longer needs another pool", share.Ref())
	}
	if err := checkID(cairn.KindTask, c.Task); err != nil {
		return "", err
	}
	if err := checkID(cairn.KindReplica, c.To.ID); err != nil {
		return "", err
	}
	why, epoch := share.Fault.Message, from.Epoch+1
	putRow(tx, tx.moves, &cairn.Move{
		ID: c.Task, Share: c.Share, Project: share.Project, From: from.ID, To: c.To.ID, Source: from.Pool, Target: c.To.Pool,
		State: cairn.TaskRunning, StartedAt: tx.meta.At, Why: why,
	})
	for _, old := range slices.Collect(tx.ReplicasOf(c.Share)) {
		row := *old
		row.Epoch, row.Generation = epoch, row.Generation+1
		// Request deletion of the incomplete replica in the old pool.
		if row.ID == from.ID {
			row.Role, row.State, row.Want.Presence = cairn.RoleStandby, cairn.ReplicaOutOfSync, cairn.Absent
		}
		putRow(tx, tx.replicas, &row)
	}
	next := &cairn.Replica{Role: cairn.RoleActive, State: cairn.ReplicaActive, Epoch: epoch, Want: cairn.ReplicaWant{Presence: cairn.Present, Size: share.Size}}
	if err := tx.placeReplica(share, c.To, next, tx.Replica(from.ID)); err != nil {
		return "", err
	}
	row := *share
	row.Active, row.Fault = c.To.ID, cairn.Fault{}
	putRow(tx, tx.shares, &row)
	tx.emitEvent("share.elsewhere", row.Project, row.Ref(), row.Name, tx.poolLabelByID(from.Pool), tx.poolLabelByID(c.To.Pool), why)
	return string(c.Task), nil
}

// CanRetryInAnotherPool reports whether the creation of a share is failing in its pool, and nothing
// ties the share to that pool. A primary that has had mirrors hands over to one of them instead.
func (v *View) CanRetryInAnotherPool(s *cairn.Share) bool {
	if set := v.MirrorSet(s.ID); set != nil && len(set.Members)+len(set.Eligible) > 1 {
		return false
	}
	active := v.Replica(s.Active)
	return s.Status == cairn.StatusCreating && !s.Fault.Healthy() && !s.Pinned && s.Source == "" &&
		active.Want.Adopt == "" && active.Have.Presence != cairn.Present && !v.Move(s.ID).Running()
}

// SharesBeingCreated yields the shares that are being created.
func (v *View) SharesBeingCreated() func(yield func(*cairn.Share) bool) {
	return scanIndex(v.shares, sharesCreating, "")
}
