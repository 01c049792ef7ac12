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

// reason is why a share does not fail over.
type reason = handover.Reason

// standby is a candidate, with what its node reported.
type standby struct {
	handover.Standby
	newest cairn.SnapshotID // "" if the node does not answer or has no sync point
	point  replica.SyncPoint
	asOf   time.Time
}

func standbysOf(view *fsm.View, share *cairn.Share) (out []standby) {
	for _, s := range handover.Standbys(view, share) {
		out = append(out, standby{Standby: s})
	}
	return out
}

// freshest returns the candidate with the newest sync point, nil if none has one. Of equal ones the data are the same, so
// until when one node knows that nothing had changed since holds for all of them.
func freshest(candidates []standby) *standby {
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

// choose decides who takes over, or why nobody does. lastWrite is the latest moment at which the active one can have
// written.
func choose(kind *cairn.ShareType, standbys []standby, lastWrite time.Time) (best *standby, window time.Duration, why reason) {
	if kind.Failover != cairn.FailoverAuto {
		return nil, 0, reason{Cause: "the type leaves failover to an operator", Text: fmt.Sprintf("type %s leaves failover to an operator", kind.Name)}
	}
	candidates := slices.DeleteFunc(slices.Clone(standbys), func(s standby) bool { return !s.IsReady() })
	if len(candidates) == 0 {
		return nil, 0, reason{Cause: "no replica is in sync on a node that is up", Text: "no replica can take over: " + handover.Conditions(standbys, "has no sync point of it")}
	}
	if best = freshest(candidates); best == nil {
		return nil, 0, reason{Cause: "no candidate says how far it is", Text: "no replica can take over: " + handover.Conditions(standbys, "has no sync point of it")}
	}
	window = best.window(lastWrite)
	if limit := time.Duration(kind.MaxRPO); limit > 0 && window > limit {
		return nil, window, reason{Cause: "more would be lost than the type allows", Text: fmt.Sprintf(
			"node %s would take over without the last %s of writes, but type %s allows %s", best.Node.Name, rounded(window), kind.Name, limit)}
	}
	return best, window, reason{}
}

// window is for how long the active one can have written what is not here.
func (s *standby) window(lastWrite time.Time) time.Duration { return max(0, lastWrite.Sub(s.asOf)) }

// rounded is for people.
func rounded(d time.Duration) time.Duration {
	if d > 10*time.Second {
		return d.Round(time.Second)
	}
	return d.Round(time.Millisecond)
}
