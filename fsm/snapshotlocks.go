package fsm

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
)

// This file sets and ends the locks of snapshots, and snapshotlockguard.go enforces them. A lock is
// a state of its row that only RecordClock ends, so the clock of no other proposer matters.

// SnapshotLocksVersion is the command version from which snapshots can be locked.
const SnapshotLocksVersion = 11

// LockSnapshot locks a snapshot, or all members of a group snapshot, for a time from now. Exactly one
// of Snapshot and GroupSnapshot is set. It is rejected unless it moves the end of a lock later.
type LockSnapshot struct {
	Snapshot      cairn.SnapshotID
	GroupSnapshot cairn.GroupSnapshotID
	For           time.Duration
}

// SetMaxLock sets the total time for which one snapshot can be locked. Existing locks do not change.
type SetMaxLock struct{ Max time.Duration }

func (*LockSnapshot) opCode() Op { return OpLockSnapshot }
func (c *LockSnapshot) idempotencyTarget() string {
	return "lock/" + string(c.Snapshot) + string(c.GroupSnapshot)
}

func (*SetMaxLock) opCode() Op                { return OpSetMaxLock }
func (*SetMaxLock) idempotencyTarget() string { return "cluster" }

func (c *LockSnapshot) apply(tx *Tx) (string, error) {
	snaps, err := c.findSnapshots(tx)
	if err != nil {
		return "", err
	}
	if c.For == 0 {
		return "", wrapf(cairn.ErrInvalid, "%s: the duration of the lock is missing", snaps[0].Ref())
	}
	if err := tx.checkLockDuration(c.For); err != nil {
		return "", err
	}
	now := tx.trustedTime()
	until := now + int64(c.For)
	if !slices.ContainsFunc(snaps, func(s *cairn.Snapshot) bool { return s.LockedUntil < until }) {
		return "", wrapf(cairn.ErrPrecondition, "%s: is already locked until %s, and a lock cannot be shortened", snaps[0].Ref(), formatLockEnd(snaps[0].LockedUntil))
	}
	for _, old := range snaps {
		if old.LockedUntil >= until {
			continue
		}
		row := *old
		row.LockedUntil, row.LockedFor = until, old.LockedFor+time.Duration(until-max(now, old.LockedUntil))
		if err := tx.checkCanLock(old, &row); err != nil {
			return "", err
		}
		putRow(tx, tx.snapshots, &row)
		tx.emitLockEvent(&row)
	}
	return string(c.Snapshot) + string(c.GroupSnapshot), nil
}

// findSnapshots returns at least one snapshot, or an error.
func (c *LockSnapshot) findSnapshots(tx *Tx) ([]*cairn.Snapshot, error) {
	if c.GroupSnapshot == "" {
		if snap := tx.Snapshot(c.Snapshot); snap != nil {
			return []*cairn.Snapshot{snap}, nil
		}
		return nil, notFoundError(cairn.KindSnapshot, c.Snapshot)
	}
	groupSnap := tx.GroupSnapshot(c.GroupSnapshot)
	switch {
	case c.Snapshot != "":
		return nil, wrapf(cairn.ErrInvalid, "lock: want a snapshot or a group snapshot, not both")
	case groupSnap == nil:
		return nil, notFoundError(cairn.KindGroupSnapshot, c.GroupSnapshot)
	}
	if members := tx.memberSnapshots(groupSnap); len(members) > 0 {
		return members, nil
	}
	return nil, wrapf(cairn.ErrPrecondition, "%s: has no members, so there is nothing to lock", tx.GroupSnapshotRef(groupSnap))
}

func (v *View) memberSnapshots(groupSnap *cairn.GroupSnapshot) (members []*cairn.Snapshot) {
	for _, id := range groupSnap.Snapshots {
		if snap := v.Snapshot(id); snap != nil && snap.GroupSnapshot == groupSnap.ID {
			members = append(members, snap)
		}
	}
	return members
}

func (tx *Tx) checkCanLock(old, next *cairn.Snapshot) error {
	share, limit := tx.Share(old.Share), tx.Cluster().LockLimit()
	switch {
	case old.Status != cairn.StatusAvailable:
		return wrapf(cairn.ErrPrecondition, "%s: is %s, not available", old.Ref(), old.Status)
	case share.IsCachedImage:
		return wrapf(cairn.ErrNotSupported, "%s: belongs to a cached image, which cannot be locked", old.Ref())
	case share.Status != cairn.StatusAvailable:
		return wrapf(cairn.ErrPrecondition, "%s: is %s, not available", share.Ref(), share.Status)
	case next.LockedFor > limit:
		return cairn.CauseLockTooLong.Wrap(wrapf(cairn.ErrPrecondition, "%s: its locks would add up to %s, but the maximum is %s; an administrator can raise it",
			old.Ref(), cairn.FormatDuration((next.LockedFor + time.Second - 1).Truncate(time.Second)), cairn.FormatDuration(limit)))
	}
	return tx.checkNotDeleted(share)
}

// checkLockDuration accepts 0, which means no lock.
func (v *View) checkLockDuration(d time.Duration) error {
	switch limit := v.Cluster().LockLimit(); {
	case d != 0 && d < time.Second:
		return wrapf(cairn.ErrInvalid, "lock of %s: want at least 1s", d)
	case d > limit:
		return cairn.CauseLockTooLong.Wrap(wrapf(cairn.ErrPrecondition, "lock of %s: the maximum is %s; an administrator can raise it", cairn.FormatDuration(d), cairn.FormatDuration(limit)))
	}
	return nil
}

// startLockOfNewSnapshot derives the end of the lock from the requested duration.
func (tx *Tx) startLockOfNewSnapshot(row *cairn.Snapshot) {
	if row.LockedUntil = 0; row.LockedFor > 0 {
		row.LockedUntil = tx.trustedTime() + int64(row.LockedFor)
	}
}

func (tx *Tx) emitLockEvent(s *cairn.Snapshot) {
	if s.IsLocked() {
		tx.emitEvent("snapshot.locked", s.Project, s.Ref(), s.Name, tx.Share(s.Share).Name, formatLockEnd(s.LockedUntil))
	}
}

func (c *SetMaxLock) apply(tx *Tx) (string, error) {
	if c.Max < time.Second || c.Max > cairn.HighestMaxLock {
		return "", wrapf(cairn.ErrInvalid, "maximum of locks %s: want 1s to %s", cairn.FormatDuration(c.Max), cairn.FormatDuration(cairn.HighestMaxLock))
	}
	if target, lock := tx.longestScheduledLock(); lock > c.Max {
		return "", wrapf(cairn.ErrInUse, "maximum of locks %s: the schedule of %s locks its snapshots for %s; change that schedule first",
			cairn.FormatDuration(c.Max), target, cairn.FormatDuration(lock))
	}
	return tx.updateCluster(func(row *cairn.Cluster) {
		if row.LockLimit() != c.Max {
			tx.emitEvent("cluster.max_lock", "", clusterRef(row), cairn.FormatDuration(c.Max))
		}
		row.MaxLock = c.Max
	})
}

// longestScheduledLock ignores deleted shares, whose schedules cannot be changed.
func (v *View) longestScheduledLock() (target string, lock time.Duration) {
	consider := func(s cairn.Schedule, ref cairn.Ref, project cairn.ProjectID) {
		if s.Lock <= lock {
			return
		}
		if target, lock = ref.String(), s.Lock; project != "" {
			target += " in project " + string(project)
		}
	}
	for t := range v.Types() {
		consider(t.Schedule, cairn.Ref{Kind: cairn.KindType, Name: t.Name}, "")
	}
	for g := range v.Groups("") {
		consider(g.Schedule, g.Ref(), g.Project)
	}
	for s := range v.Shares("") {
		if !s.Deleted() {
			consider(s.Schedule, s.Ref(), s.Project)
		}
	}
	return target, lock
}

// shiftLocks lets each lock retain the time that it had left before a jump of the clock.
func (tx *Tx) shiftLocks(by int64) {
	for _, old := range slices.Collect(scanIndex(tx.snapshots, snapshotsByLockEnd, "")) {
		row := *old
		row.LockedUntil = max(1, row.LockedUntil+by)
		putRow(tx, tx.snapshots, &row)
	}
}

// endDueLocks removes the locks whose time has passed.
func (tx *Tx) endDueLocks() {
	for tx.HasDueLock(tx.meta.At) {
		row := *firstRow(scanIndex(tx.snapshots, snapshotsByLockEnd, ""))
		row.LockedUntil = 0
		putRow(tx, tx.snapshots, &row)
		tx.emitEvent("snapshot.lock_ended", row.Project, row.Ref(), row.Name, tx.Share(row.Share).Name)
		if row.GroupSnapshot != "" { // The group's schedule may now expire it.
			tx.changes = append(tx.changes, Change{TableGroupSnapshots, string(row.GroupSnapshot), tx.meta.Token})
		}
	}
}

// refundUnlockedShares makes a deleted share that has lost its last lock an ordinary one.
func (tx *Tx) refundUnlockedShares() {
	for _, id := range tx.snapshotted {
		if old := tx.Share(id); old != nil && old.Bin.HasLocks && !tx.hasLockedSnapshots(id) {
			tx.refundRecycledShare(old)
			row := *old
			row.Bin.HasLocks = false
			putRow(tx, tx.shares, &row)
		}
	}
}

// HasDueLock reports whether a RecordClock at that time, in Unix nanoseconds, may end a lock.
func (v *View) HasDueLock(at int64) bool {
	end, _ := v.snapshots.raw.indexes[snapshotsByLockEnd].first()
	return end != "" && int64(parseNumberKey(end)) <= at
}

// HasLocks reports whether any snapshot of the cluster is locked.
func (v *View) HasLocks() bool { return v.snapshots.raw.indexes[snapshotsByLockEnd].entries.Len() > 0 }

func (v *View) lockedSnapshotsOf(id cairn.ShareID) iter.Seq[*cairn.Snapshot] {
	return scanIndex(v.snapshots, snapshotsLocked, string(id)+"\x00")
}

func (v *View) hasLockedSnapshots(id cairn.ShareID) bool {
	return firstRow(v.lockedSnapshotsOf(id)) != nil
}

// LockedUntil returns when the last lock of a share's snapshots ends, or 0 if there is none.
func (v *View) LockedUntil(id cairn.ShareID) int64 {
	if last := asRow[cairn.Snapshot](v.snapshots.raw.lastInIndex(snapshotsLocked, string(id))); last != nil {
		return last.LockedUntil
	}
	return 0
}

// GroupSnapshotLockedUntil returns when the last lock of the members ends, or 0 if there is none.
func (v *View) GroupSnapshotLockedUntil(groupSnap *cairn.GroupSnapshot) (until int64) {
	for _, snap := range v.memberSnapshots(groupSnap) {
		until = max(until, snap.LockedUntil)
	}
	return until
}

// checkNoLocksIn rejects the deletion of a type or project without which a matching share could not
// be restored or reached.
func (v *View) checkNoLocksIn(subject string, matches func(*cairn.Share) bool) error {
	for snap := range scanIndex(v.snapshots, snapshotsByLockEnd, "") {
		if share := v.Share(snap.Share); matches(share) {
			return v.checkShareHasNoLocks(subject+": "+share.Ref().String(), share)
		}
	}
	return nil
}

func (v *View) checkShareHasNoLocks(subject string, s *cairn.Share) error {
	until := v.LockedUntil(s.ID)
	if until == 0 {
		return nil
	}
	return cairn.CauseLocked.Wrap(wrapf(cairn.ErrPrecondition, "%s: has snapshots that are locked until %s; try again afterwards", subject, formatLockEnd(until)), formatLockEnd(until))
}

// explainLocksInQuota adds to the error of a scheduled snapshot that expiry cannot free the quota.
func (v *View) explainLocksInQuota(id cairn.ShareID, err error) error {
	if first := firstRow(v.lockedSnapshotsOf(id)); first != nil && errors.Is(err, cairn.ErrQuota) {
		return fmt.Errorf("locked snapshots count, and the next lock ends at %s: %w", formatLockEnd(first.LockedUntil), err)
	}
	return err
}

// describeLocksIn returns a clause about the data in a pool that locks retain, or "".
func (v *View) describeLocksIn(pool cairn.PoolID) string {
	var snapshots, deleted int
	var first, last int64
	for r := range v.ReplicasIn(pool) {
		before := snapshots
		for snap := range v.lockedSnapshotsOf(r.Share) {
			if mayHaveCopy(r, v.Instance(snap.ID, r.ID)) {
				snapshots, first, last = snapshots+1, min(cmp.Or(first, snap.LockedUntil), snap.LockedUntil), max(last, snap.LockedUntil)
			}
		}
		if snapshots > before && v.Share(r.Share).Bin.HasLocks {
			deleted++
		}
	}
	if snapshots == 0 {
		return ""
	}
	text := "; locks retain " + plural(snapshots, "snapshot", "snapshots")
	if deleted > 0 {
		text += " and " + plural(deleted, "deleted share or volume", "deleted shares or volumes")
	}
	return text + " in it, and end between " + formatLockEnd(first) + " and " + formatLockEnd(last)
}

// formatLockEnd is stored in events, so changing it needs a command version.
func formatLockEnd(at int64) string { return time.Unix(0, at).UTC().Format(time.RFC3339) }

func lockEndIndexKey(s *cairn.Snapshot) string {
	if !s.IsLocked() {
		return ""
	}
	return sortableNumberKey(uint64(s.LockedUntil))
}

func shareIndexKeyIfLocked(s *cairn.Snapshot) string {
	if !s.IsLocked() {
		return ""
	}
	return string(s.Share) + "\x00" + lockEndIndexKey(s)
}
