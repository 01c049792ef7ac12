package validate

import "github.com/cairn-storage/cairn/chaos/model"

// Deprecated: Use [GroupSnapshotsConsistent].
func OneMoment(cuts []model.GroupCut) []Violation { return GroupSnapshotsConsistent(cuts) }

// Deprecated: Use [CheckDisksMatchState].
func DisksAndRows(pools []model.Pool) []Violation { return CheckDisksMatchState(pools) }
