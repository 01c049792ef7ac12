package fsm

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

// PlaceElsewhere retries the creation of a share in another pool, after it failed in the pool of
// the active replica. It is recorded as a move with no data to copy, and Move.Why keeps the
// original fault. If a standby is in To.Pool, that one becomes active instead of a new replica.
// From may also be the result of FailedMirrorOfCreation, which a new mirror then replaces.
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
	case from != nil && tx.isFailedMirrorOfCreation(share, from):
		return string(c.Task), c.replaceMirror(tx, share, from)
	case share.Active != c.From || !tx.CanRetryInAnotherPool(share):
		return "", wrapf(cairn.ErrStale, "%s: no longer needs another pool", share.Ref())
	}
	if err := checkID(cairn.KindTask, c.Task); err != nil {
		return "", err
	}
	if err := checkID(cairn.KindReplica, c.To.ID); err != nil {
		return "", err
	}
	for r := range tx.ReplicasOf(c.Share) {
		if r.Pool == c.To.Pool && tx.CanContinueCreation(r) {
			tx.continueCreation(share, r)
			return string(c.Task), nil
		}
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
	tx.stopWaitingFor([]*cairn.Replica{from})
	return string(c.Task), nil
}

// FailedMirrorOfCreation returns a mirror without which a new synchronous volume cannot get its
// min_copies, and which has failed, or nil.
func (v *View) FailedMirrorOfCreation(s *cairn.Share) *cairn.Replica {
	for r := range v.ReplicasOf(s.ID) {
		if v.isFailedMirrorOfCreation(s, r) {
			return r
		}
	}
	return nil
}

func (v *View) isFailedMirrorOfCreation(s *cairn.Share, r *cairn.Replica) bool {
	set := v.MirrorSet(s.ID)
	if set == nil || s.Status != cairn.StatusCreating || !s.Fault.Healthy() || !v.hasVersion(HealingVersion) {
		return false
	}
	return r.Share == s.ID && r.Role == cairn.RoleStandby && r.Want.Presence == cairn.Present && !set.CanTakeOver(r.ID) &&
		!v.canTakePartInCreation(r) && v.countNodes(s.ID, v.canTakePartInCreation) < set.MinCopies
}

func (v *View) canTakePartInCreation(r *cairn.Replica) bool {
	return r.Want.Presence == cairn.Present && r.Have.Fault.Healthy() && !v.isUnreachable(r)
}

func (c *PlaceElsewhere) replaceMirror(tx *Tx, share *cairn.Share, failed *cairn.Replica) error {
	if err := checkID(cairn.KindReplica, c.To.ID); err != nil {
		return err
	}
	if err := tx.addStandby(share, c.To, nil); err != nil {
		return err
	}
	tx.emitEvent("share.elsewhere", share.Project, share.Ref(), share.Name, tx.poolLabelByID(failed.Pool), tx.poolLabelByID(c.To.Pool), "its mirror there has failed")
	tx.requestStandbyDeletion(tx.Share(share.ID), failed)
	return nil
}

// CanContinueCreation reports whether a standby may replace the active replica of a share for which
// CanRetryInAnotherPool is true. No client has written yet, so the standby lacks nothing.
func (v *View) CanContinueCreation(standby *cairn.Replica) bool {
	share := v.Share(standby.Share)
	isWorking := func(r *cairn.Replica) bool {
		return r.Role == cairn.RoleStandby && v.canTakePartInCreation(r)
	}
	needed, _ := v.Type(share.Type).MinCopies() // A stored type is valid.
	// A share server stays on the node that was chosen for it.
	return v.hasVersion(HealingVersion) && share.Network == "" && isWorking(standby) && v.countNodes(share.ID, isWorking) >= int64(needed)
}

// continueCreation makes the standby active, and deletes the incomplete replica that it replaces.
func (tx *Tx) continueCreation(share *cairn.Share, to *cairn.Replica) {
	from := tx.Replica(share.Active)
	tx.switchActiveReplica(share, to, cairn.Divergence{})
	tx.emitEvent("share.elsewhere", share.Project, share.Ref(), share.Name, tx.poolLabelByID(from.Pool), tx.poolLabelByID(to.Pool), share.Fault.Message)
	tx.requestStandbyDeletion(tx.Share(share.ID), tx.Replica(from.ID))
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
