package fsm

import (
	"cmp"
	"iter"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
)

// DeleteShare removes a share that has no snapshots, or all of them with it. Of one that is being deleted it succeeds.
type DeleteShare struct {
	ID        cairn.ShareID
	Snapshots bool `since:"3"`
	// Recycle: the share goes to the recycle bin with its snapshots and access rules, for as long as its type says.
	Recycle bool `since:"3"`
	// Binned is since when the share is in the recycle bin, if it is to be taken out of that and deleted. One that was restored meanwhile is left alone.
	Binned int64 `since:"3"`
}

// RestoreShare takes a share out of the recycle bin, under another name if Name is set.
type RestoreShare struct {
	ID   cairn.ShareID
	Name string
}

func (*DeleteShare) op() Op           { return OpDeleteShare }
func (c *DeleteShare) target() string { return "share/" + string(c.ID) }

func (*RestoreShare) op() Op           { return OpRestoreShare }
func (c *RestoreShare) target() string { return "share/" + string(c.ID) }

func (c *DeleteShare) apply(tx *Tx) (string, error) {
	old, err := tx.admit(c.ID, cairn.TaskDelete)
	if err != nil {
		return "", err
	}
	if task := tx.Task(c.ID); task.Running() { // a restore or import
		tx.abortTask(task, cairn.TaskCancelled, cairn.Fault{})
		old = tx.Share(c.ID)
	}
	if c.Binned != old.Bin.At && c.Binned != 0 {
		return "", cause(cairn.ErrStale, "%s: was restored in the meantime", old.Ref())
	}
	if c.Binned != 0 && old.Status == cairn.StatusAvailable {
		return string(c.ID), tx.purge(old)
	}
	if old.Deleted() {
		return string(c.ID), nil
	}
	if old.Protected {
		return "", cairn.CauseProtected.Wrap(cause(cairn.ErrPrecondition, "%s: is protected from deletion; to delete it, first remove the protection", old.Ref()),
			old.Ref().Kind, old.Name, old.Project)
	}
	if err := tx.ungrouped(old); err != nil {
		return "", err
	}
	keep, leave := time.Duration(0), tx.noSnapshots
	if c.Recycle {
		keep = tx.keeps(old)
	}
	switch {
	case c.Snapshots && keep > 0:
		leave = tx.mayDiscardAll
	case c.Snapshots:
		leave = tx.discardAll
	}
	if err := leave(old); err != nil {
		return "", err
	}
	switch err := tx.detached(old); {
	case err == nil, tx.isDetachStuck(old) && keep == 0: // the node withdraws the export first
	case tx.isDetachStuck(old):
		return "", cairn.CauseDetachStuck.Wrap(cause(cairn.ErrInUse, "%s: cannot finish detaching because of its fault (%s); repair it, or delete it permanently", old.Ref(), old.Fault.Message))
	default:
		return "", err
	}
	if keep > 0 {
		tx.intoBin(old, keep)
	} else if err := tx.doom(old); err != nil {
		return "", err
	}
	tx.event("share.deleting", old.Project, old.Ref(), old.Name)
	return string(c.ID), nil
}

// isDetachStuck reports whether every host of a volume is being detached, and a fault of its replica
// keeps the node from confirming that.
func (tx *Tx) isDetachStuck(s *cairn.Share) bool {
	if !tx.knows(stuckDetachVersion) || tx.Replica(s.Active).Have.Fault.Healthy() {
		return false
	}
	for rule := range tx.RulesOf(s.ID, "") {
		if !rule.State.Denied() {
			return false
		}
	}
	return true
}

// doom wants nothing left of a share.
func (tx *Tx) doom(old *cairn.Share) error {
	row := *old
	if err := become(row.Ref(), &row.Status, cairn.StatusDeleting); err != nil {
		return err
	}
	put(tx, tx.shares, &row)
	if tx.Move(row.ID).Running() {
		tx.endMove(&row, cairn.TaskCancelled, cairn.Fault{})
	}
	tx.want(row.ID, func(w *cairn.ReplicaWant) { w.Presence, w.Keep = cairn.Absent, cairn.Keep{} })
	return nil
}

func (tx *Tx) noSnapshots(s *cairn.Share) error {
	if n := len(slices.Collect(tx.SnapshotsOf(s.ID))); n > 0 {
		return cause(cairn.ErrInUse, "%s: has %s; delete them first", s.Ref(), plural(n, "snapshot", "snapshots"))
	}
	return tx.notCopied(s)
}

// discardAll deletes the snapshots of a share that is being deleted.
func (tx *Tx) discardAll(s *cairn.Share) error {
	for _, snap := range slices.Collect(tx.SnapshotsOf(s.ID)) {
		if _, err := (&DeleteSnapshot{ID: snap.ID}).apply(tx); err != nil {
			return err
		}
	}
	return tx.notCopied(s)
}

// mayDiscardAll refuses what discardAll does, and deletes nothing.
func (tx *Tx) mayDiscardAll(s *cairn.Share) error {
	for snap := range tx.SnapshotsOf(s.ID) {
		if err := tx.alone(snap); err != nil {
			return err
		}
		if err := tx.unused(snap); err != nil {
			return err
		}
	}
	return tx.notCopied(s)
}

// notCopied refuses to take a share away that another one is being copied from.
func (tx *Tx) notCopied(s *cairn.Share) error {
	if clone := tx.cloningFrom(tx.Replica(s.Active)); clone != nil {
		return tx.copying(s, clone)
	}
	return nil
}

// A share in the recycle bin has all of its rows but its service address, and Share.Bin. So nothing has to be put together again when it is restored.
//
//	Bin is set                   its nodes withdraw it, and neither quotas nor the promises of pools count it
//	all nodes have done so       Bin.Closed: its name is free, and it does not exist any more for clients of the API
//	a pool needs the space, or   deleted like any other
//	its time is over
//	somebody restores it         Bin.Opened alone, if quotas and pools have room for it
//	it is served again           Bin is cleared

// keeps returns for how long a share can be restored when it is deleted; 0 if there is nothing to bring back, or its type wants it gone.
func (tx *Tx) keeps(s *cairn.Share) time.Duration {
	have := tx.Replica(s.Active).Have
	if s.Status != cairn.StatusAvailable || have.Presence != cairn.Present || have.Fault.Code == cairn.FaultMissing {
		return 0
	}
	length, err := cairn.BinTime(tx.Type(s.Type).Specs)
	if err != nil { // no type has such a spec
		return 0
	}
	return length
}

// usedBy is what a share counts for in its project's quota.
func (tx *Tx) usedBy(s *cairn.Share) cairn.Limits {
	sum := cairn.Limits{Shares: 1}
	for r := range tx.ReplicasOf(s.ID) {
		if tx.charged(r) {
			sum.Bytes += reserved(s, r)
		}
	}
	for snap := range tx.SnapshotsOf(s.ID) {
		sum.Snapshots, sum.SnapshotBytes = sum.Snapshots+1, sum.SnapshotBytes+snap.Size
	}
	return sum
}

func (tx *Tx) intoBin(old *cairn.Share, keep time.Duration) {
	if move := tx.Move(old.ID); move.Running() {
		// One that has changed the roles cannot be stopped. It goes on when the share is restored.
		_ = tx.attempt(func() error { return tx.stopMove(old, move) })
	}
	tx.giveBack(old, tx.usedBy(old))
	for r := range tx.ReplicasOf(old.ID) {
		tx.provide(r.Pool, -reserved(old, r), reserved(old, r))
	}
	row := *old
	row.Offer, row.Bin = cairn.Offer{}, cairn.Bin{At: tx.meta.At, Until: tx.meta.At + int64(keep)}
	put(tx, tx.shares, &row)
	remove(tx, tx.addresses, string(row.ID)) // another share may get it
	tx.want(row.ID, nil)
}

// closeBin notes that no node serves a deleted share any more, or that a restored one is served again.
func (tx *Tx) closeBin(id cairn.ShareID) {
	old := tx.Share(id)
	if old != nil && old.Bin.Opened && tx.Replica(old.Active).Settled() {
		row := *old
		row.Bin = cairn.Bin{}
		put(tx, tx.shares, &row)
		tx.event("share.undeleted", row.Project, row.Ref(), row.Name)
		return
	}
	if old == nil || old.Bin.At == 0 || old.Bin.Closed || old.Status != cairn.StatusAvailable {
		return
	}
	for r := range tx.ReplicasOf(id) {
		if r.Have.Presence == cairn.Present && !r.Settled() {
			return
		}
	}
	row := *old
	row.Bin.Closed = true
	put(tx, tx.shares, &row)
	tx.event("share.deleted", row.Project, row.Ref(), row.Name)
}

// purge deletes what is left of a share in the recycle bin.
func (tx *Tx) purge(old *cairn.Share) error {
	if err := tx.discardAll(old); err != nil {
		return err
	}
	if err := tx.doom(old); err != nil {
		return err
	}
	tx.event("share.purging", old.Project, old.Ref(), old.Name)
	return nil
}

// purgeClones purges the deleted clones of a snapshot that is to go, in pools where it cannot go before them.
func (tx *Tx) purgeClones(snap *cairn.Snapshot) {
	for _, clone := range slices.Collect(tx.SharesFrom(snap.ID)) {
		if clone.Bin.At != 0 && clone.Status == cairn.StatusAvailable && slices.Contains(tx.Pool(tx.Replica(clone.Active).Pool).Capabilities, cairn.CapLinkedClone) {
			_ = tx.attempt(func() error { return tx.purge(clone) })
		}
	}
}

// makeRoom purges the shares that have been in the recycle bin for longest until the pool can bear all that is left.
func (tx *Tx) makeRoom(pool *cairn.Pool) {
	promised := tx.provisioned.get(string(pool.ID))
	if promised.Binned == 0 || promised.Binned <= pool.Room(promised.Bytes) {
		return
	}
	var kept []*cairn.Replica
	size := int64(0)
	for r := range tx.ReplicasIn(pool.ID) {
		if s := tx.Share(r.Share); s.Bin.At != 0 && s.Status == cairn.StatusAvailable {
			kept, size = append(kept, r), size+reserved(s, r)
		}
	}
	slices.SortFunc(kept, func(a, b *cairn.Replica) int {
		return cmp.Or(cmp.Compare(tx.Share(a.Share).Bin.At, tx.Share(b.Share).Bin.At), cmp.Compare(a.ID, b.ID))
	})
	for _, r := range kept {
		if size <= pool.Room(promised.Bytes) {
			return
		}
		if s := tx.Share(r.Share); tx.attempt(func() error { return tx.purge(s) }) == nil { // else something is being made from it
			size -= reserved(s, r)
		}
	}
}

// goneWithBin purges the deleted shares that are active among replicas which are about to be lost, and reports whether only deleted shares have any there.
func (tx *Tx) goneWithBin(replicas iter.Seq[*cairn.Replica]) bool {
	all := slices.Collect(replicas)
	for _, r := range all {
		if s := tx.Share(r.Share); s.Bin.At != 0 && s.Status == cairn.StatusAvailable && s.Active == r.ID {
			_ = tx.attempt(func() error { return tx.purge(s) })
		}
	}
	return !slices.ContainsFunc(all, func(r *cairn.Replica) bool {
		s := tx.Share(r.Share)
		return s.Bin.At == 0 || s.Status == cairn.StatusAvailable && s.Active == r.ID
	})
}

func (c *RestoreShare) apply(tx *Tx) (string, error) {
	old := tx.Share(c.ID)
	switch {
	case old == nil:
		return "", missing(cairn.KindShare, c.ID)
	case old.Status == cairn.StatusDeleting:
		return "", cause(cairn.ErrPrecondition, "%s: is no longer in the recycle bin; its data is being deleted", old.Ref())
	case old.Bin.At == 0:
		return string(c.ID), nil
	}
	row := *old
	row.Bin, row.Name = cairn.Bin{Opened: true}, cmp.Or(c.Name, old.Name)
	if err := cairn.CheckName("share", row.Name); err != nil {
		return "", err
	}
	if other := tx.ShareByName(row.Project, row.Format, row.Name); other != nil && other.ID != row.ID {
		return "", cairn.CauseRestoreNameTaken.Wrap(cause(cairn.ErrExists, "%s: cannot be restored: project %s has another one with this name; choose a new name",
			old.Ref(), row.Project), old.Ref().Kind, row.ID)
	}
	if t := tx.OfferedType(row.Type); t == nil || t.Format != row.Format {
		return "", cairn.CauseTypeDeleted.Wrap(cause(cairn.ErrPrecondition, "%s: cannot be restored: its type %s was deleted; an administrator can create it again", old.Ref(), row.Type),
			row.Type)
	}
	if err := tx.charge(&row, tx.usedBy(&row)); err != nil {
		return "", err
	}
	for r := range tx.ReplicasOf(row.ID) {
		pool, size := tx.Pool(r.Pool), reserved(&row, r)
		if now := tx.Provisioned(r.Pool); size > pool.Room(now) {
			return "", cause(cairn.ErrCapacity, "%s: cannot be restored: pool %s has now promised %s of %s", old.Ref(), tx.poolLabel(pool), cairn.FormatSize(now), cairn.FormatSize(pool.Provisionable()))
		}
		tx.provide(r.Pool, size, -size)
	}
	put(tx, tx.shares, &row)
	tx.handOver(&row)
	tx.want(row.ID, nil)
	return string(c.ID), nil
}

// InBin yields the deleted shares of a project, or of all if it is "", that can be restored, by project and name, and the oldest of a name first.
func (v *View) InBin(project cairn.ProjectID) iter.Seq[*cairn.Share] {
	return func(yield func(*cairn.Share) bool) {
		for s := range v.shares.by(sharesInBin, projectPrefix(project)) {
			if s.Status == cairn.StatusAvailable && !yield(s) {
				return
			}
		}
	}
}

// DeletedByName returns the share of that name that was deleted last, if it can be restored.
func (v *View) DeletedByName(project cairn.ProjectID, format cairn.Format, name string) (newest *cairn.Share) {
	for s := range v.shares.by(sharesInBin, shareNameKey(project, format, name)) {
		if s.Status == cairn.StatusAvailable {
			newest = s
		}
	}
	return newest
}
