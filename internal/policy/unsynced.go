package policy

import (
	"slices"
	"time"
)

// withKnownData returns the asynchronous standbys for which the loss of a failover is known, and
// classifies their data. One that is out of sync counts only if its node was briefly down, if it lacks
// nothing that a pending revert needs, or if it has retained its data as a mirror.
func (p Roles) withKnownData(o Outage, standbys []Candidate) []Candidate {
	isFormerMirror := func(c Candidate) bool { return p.View.WasMirrorUntilRetype(c.Row) }
	lacksNothing := func(c Candidate) bool {
		return c.SyncPoint != "" && !isFormerMirror(c) && p.View.CanRepeatRevert(c.Row, c.SyncPoint)
	}
	// Without max_rpo, a standby that was away for a month would otherwise take over.
	wasBrieflyAway := func(c Candidate) bool {
		return p.View.IsBackFromAbsence(c.Row) && (p.View.Type(o.Share.Type).MaxRPO > 0 || p.loss(o, c) <= p.scaled(maxAvoidableLoss))
	}
	// A standby that is out of sync may be about to roll back, and delete its newest sync point.
	needsUnsynced := !slices.ContainsFunc(standbys, func(c Candidate) bool { return c.IsInSync() && lacksNothing(c) })
	known := classifySyncPoints(filter(standbys, func(c Candidate) bool { return c.IsInSync() || wasBrieflyAway(c) || needsUnsynced && lacksNothing(c) }))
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
