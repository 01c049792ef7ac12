package fsm

import "github.com/cairn-storage/cairn"

// Deprecated: Use [CanMoveAcrossDrivers].
func Exchanges(a, b *cairn.Pool) bool { return CanMoveAcrossDrivers(a, b) }

// Deprecated: Use [ShareQuotaUsage].
func Counted(usage cairn.Usage, quota cairn.Quota) (l cairn.Limits) {
	return ShareQuotaUsage(usage, quota)
}

// Deprecated: Use [View.UsersWithOldCA].
func (v *View) Behind(at int64) (names []string) { return v.UsersWithOldCA(at) }

// Deprecated: Use [View.CanRetryInAnotherPool].
func (v *View) Misplaced(s *cairn.Share) bool { return v.CanRetryInAnotherPool(s) }

// Deprecated: Use [View.GroupCoordinator].
func (v *View) HomeOfGroup(id cairn.GroupID) cairn.NodeID { return v.GroupCoordinator(id) }

// Deprecated: Use [View.GroupSnapshotCoordinator].
func (v *View) HomeOf(s *cairn.GroupSnapshot) cairn.NodeID { return v.GroupSnapshotCoordinator(s) }

// Deprecated: Use [View.IsInGroupSnapshot].
func (v *View) CutTogether(id cairn.SnapshotID) bool { return v.IsInGroupSnapshot(id) }

// Deprecated: Use [View.CheckMoveCanAdvance].
func (v *View) MoveWaits(m *cairn.Move) error { return v.CheckMoveCanAdvance(m) }

// Deprecated: Use [View.MoveCooldownEnd].
func (v *View) MoveRests(m *cairn.Move) int64 { return v.MoveCooldownEnd(m) }

// Deprecated: Use [View.IsCrossDriver].
func (v *View) Exchange(a, b *cairn.Replica) bool { return v.IsCrossDriver(a, b) }

// Deprecated: Use [View.ImmutableSpecChangeReason].
func (v *View) MadeOtherwise(share *cairn.Share, t *cairn.ShareType) string {
	return v.ImmutableSpecChangeReason(share, t)
}

// Deprecated: Use [View.SharesBeingCreated].
func (v *View) Creating() func(yield func(*cairn.Share) bool) { return v.SharesBeingCreated() }

// Deprecated: Use [View.NameAfterUnmanage].
func (v *View) ObjectOf(s *cairn.Snapshot) string { return v.NameAfterUnmanage(s) }

// Deprecated: Use [View.OutdatedNodeNames].
func (v *View) Outdated(version uint32) (names []string) { return v.OutdatedNodeNames(version) }
