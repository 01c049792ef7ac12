package replica

import (
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// periodOf returns when a volume's next scheduled scrub is due, and the time that it may take. That is 0
// without a schedule.
func (s *Scrubber) periodOf(state *cairn.ScrubState) (due time.Time, period time.Duration) {
	if s.Schedule == nil {
		return due, 0
	}
	due = s.Schedule.Next(time.Unix(0, max(state.Since, state.Last.EndedAt)))
	return due, max(0, s.Schedule.Next(due).Sub(due))
}

// neededRate returns the bytes per second at which the scrubs that are due end after three quarters of
// their periods. A volume counts in full until its scrub ends, so the rate rises if the estimate is low.
func (s *Scrubber) neededRate(view *fsm.View, now time.Time) (total int64) {
	if s.Stored == nil {
		return 0
	}
	for set := range view.MirrorSets() {
		share := s.findLocalVolume(view, set.Share)
		if share == nil || set.Scrub.Since == 0 {
			continue
		}
		if due, period := s.periodOf(&set.Scrub); period > 0 && !due.After(now) {
			remaining := max(due.Add(period/4*3).Sub(now), period/8)
			total += int64(float64(s.Stored(view, view.Replica(share.Active))) / remaining.Seconds())
		}
	}
	return total
}

// limitedBytes returns what the scrubs of all primaries and mirrors read on this node within Limit.
func (s *Scrubber) limitedBytes(view *fsm.View) (total int64) {
	if s.Stored == nil || s.Limit == 0 {
		return 0
	}
	for r := range view.ReplicasOn(s.Actor.cfg.Node) {
		if view.MirrorSet(r.Share) != nil && !view.Share(r.Share).Deleted() {
			total += s.Stored(view, r)
		}
	}
	return total
}

// checkLimit returns an error if Limit keeps the node from reading some bytes in a volume's period.
func (s *Scrubber) checkLimit(job *scrubJob, bytes int64) error {
	_, period := s.periodOf(job.state)
	if period == 0 || float64(bytes) <= float64(s.Limit)*period.Seconds() {
		return nil
	}
	needed := 2 * s.Limit // Doubling keeps the message stable while the data grows.
	for float64(needed)*period.Seconds() < float64(bytes) {
		needed *= 2
	}
	return fmt.Errorf("cannot end within its period: scrub.rate is too low for the node's data; an administrator must remove it, or raise it to %s", cairn.FormatSize(needed))
}
