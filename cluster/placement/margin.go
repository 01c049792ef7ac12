package placement

import (
	"slices"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
)

// marginCondition returns a condition if one more failure would stop a share that should survive it.
func marginCondition(v *fsm.View, share *cairn.Share) (cairn.Condition, bool) {
	if c, ok := policy.MarginCondition(v, share); ok {
		return c, true
	}
	// A volume that needs several copies gets its condition only from the policy.
	if set := v.MirrorSet(share.ID); set != nil && set.MinCopies > 1 {
		return cairn.Condition{}, false
	}
	return spareCondition(v, share)
}

// sharesThatMayLackMargin returns the sorted IDs of the shares for which marginCondition can return a
// condition. unhealthy must have those with a lost replica, which can still be a member.
func sharesThatMayLackMargin(v *fsm.View, unhealthy []cairn.ShareID) []cairn.ShareID {
	ids := unhealthy
	for _, share := range v.ReducedShares() {
		ids = append(ids, share.ID)
	}
	for set := range v.MirrorSets() {
		if !set.IsEnded && policy.MayLackMargin(set) {
			ids = append(ids, set.Share)
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}
