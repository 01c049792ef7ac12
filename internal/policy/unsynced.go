package policy

import (
	"slices"
	"time"
)

// withKnownData returns the asynchronous standbys for which the loss of a failover is known, and
// classifies their data. One that is out of sync counts only if it lacks nothing that a pending revert
// needs, or has retained its data as a mirror.
func (p Roles) withKnownData(o Outage, standbys []Candidate) []Candidate {
	isFormerMirror := func(c Candidate) bool { return p.View.WasMirrorUntilRetype(c.Row) }
	lacksNothing := func(c Candidate) bool {
		return c.SyncPoint != "" && !isFormerMirror(c) && p.View.CanRepeatRevert(c.Row, c.SyncPoint)
	}
	// A standby that is out of sync may be about to roll back, and delete its newest sync point.
	needsUnsynced := !slices.ContainsFunc(standbys, func(c Candidate) bool { return c.IsInSync() && lacksNothing(c) })
	known := classifySyncPoints(filter(standbys, func(c Candidate) bool { return c.IsInSync() || needsUnsynced && lacksNothing(c) }))
	for i, c := range known {
		if lacksNothing(c) {
			known[i].AsOf = o.LastWrite
		}
	}
	if len(known) > 0 {
		return known
	}
	known = filter(standbys, func(c Candidate) bool { return isFormerMirror(c) && c.QueryErr == nil })
	for i, c := range known {
		known[i].SyncPoint, known[i].AsOf = "", time.Unix(0, c.Row.OutOfSyncAt)
	}
	return known
}
