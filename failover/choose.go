package failover

import (
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/handover"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/fsm"
)

// reason explains why a share is not failing over.
type reason = handover.Reason

// standby is a failover candidate with the sync state that its node reported.
type standby struct {
	handover.Standby
	newest cairn.SnapshotID // Newest sync point, or "" if there is none or the node did not respond.
	point  replica.SyncPoint
	asOf   time.Time
}

func standbysOf(view *fsm.View, share *cairn.Share) (out []standby) {
	for _, s := range handover.FailoverStandbys(view, share) {
		out = append(out, standby{Standby: s})
	}
	return out
}

// freshestStandby returns the candidate with the newest sync point, or nil if no candidate has one.
// If several share that sync point, they have the same data, so the result's asOf field is set to
// the latest of their times.
func freshestStandby(candidates []standby) *standby {
	var best *standby
	for i := range candidates {
		s := &candidates[i]
		switch {
		case s.newest == "":
		case best == nil || s.point.Epoch > best.point.Epoch || s.point.Epoch == best.point.Epoch && s.point.Seq > best.point.Seq:
			best = s
		case s.point.Epoch == best.point.Epoch && s.point.Seq == best.point.Seq:
			known := best.asOf
			if s.asOf.After(known) {
				known = s.asOf
			}
			if s.Row.ID < best.Row.ID {
				best = s
			}
			best.asOf = known
		}
	}
	return best
}

// chooseStandby returns the standby to promote and its data loss window, or the reason why no
// standby can be promoted. lastWrite is the latest time at which the active replica may have
// accepted a write.
func chooseStandby(shareType *cairn.ShareType, standbys []standby, lastWrite time.Time) (best *standby, window time.Duration, why reason) {
	if shareType.Failover != cairn.FailoverAuto {
		return nil, 0, manualFailoverReason(shareType)
	}
	candidates := slices.DeleteFunc(slices.Clone(standbys), func(s standby) bool { return !s.IsReady() })
	if len(candidates) == 0 {
		return nil, 0, reason{Cause: "no replica is in sync on a node that is up", Text: "no replica can take over: " + handover.DescribeStandbys(standbys, "has no sync point")}
	}
	if best = freshestStandby(candidates); best == nil {
		return nil, 0, reason{Cause: "no candidate reported a sync point", Text: "no replica can take over: " + handover.DescribeStandbys(standbys, "has no sync point")}
	}
	window = best.lossWindow(lastWrite)
	if limit := time.Duration(shareType.MaxRPO); limit > 0 && window > limit {
		return nil, window, reason{Cause: "more would be lost than the type allows", Text: fmt.Sprintf(
			"node %s would take over without the last %s of writes, but type %s allows %s", best.Node.Name, roundDuration(window), shareType.Name, limit)}
	}
	return best, window, reason{}
}

func manualFailoverReason(t *cairn.ShareType) reason {
	return reason{Cause: "the type leaves failover to an operator", Text: fmt.Sprintf("type %s leaves failover to an operator", t.Name)}
}

// lossWindow returns the time span of writes to the active replica that this standby may lack.
func (s *standby) lossWindow(lastWrite time.Time) time.Duration { return max(0, lastWrite.Sub(s.asOf)) }

// roundDuration rounds d for display.
func roundDuration(d time.Duration) time.Duration {
	if d > 10*time.Second {
		return d.Round(time.Second)
	}
	return d.Round(time.Millisecond)
}
