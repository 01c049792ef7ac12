package mirror

import (
	"math"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/internal/block/changes"
)

// This file tells how much a mirror has yet to compare, in all its passes.

const (
	// rateWindow is the time constant of the average rate, and how long the estimate of the live pass lasts.
	rateWindow   = time.Minute
	maxRemaining = 365 * 24 * time.Hour
)

// A hop is a pass from one version to the next. An empty target is the live volume.
type hop struct{ from, to cairn.SnapshotID }

// forecast is the progress of one link. The primary's mutex guards it.
type forecast struct {
	source      cairn.SnapshotID // of the current pass
	isSyncPoint bool
	passEnd     int64 // what MirrorStatus.Compared will be after the current pass

	estimates    map[hop]int64
	estimatedAt  time.Time
	isEstimating bool

	// bytes and seconds are decaying sums, up to the sample.
	bytes, seconds float64
	sampled        int64
	sampledAt      time.Time
}

// startProgress begins to count a pass. An asynchronous standby starts from 0 after each sync point.
func (s *pass) startProgress() {
	s.p.mu.Lock()
	defer s.p.mu.Unlock()
	if s.forecast == nil || s.forecast.isSyncPoint {
		s.forecast, s.mirror.status.Compared = &forecast{estimates: make(map[hop]int64), sampledAt: time.Now()}, 0
	}
	f := s.forecast
	f.passEnd = s.mirror.status.Compared + f.estimates[hop{f.source, s.from.id}]
	f.source, f.isSyncPoint = s.from.id, s.bookmark.IsTemporary
	s.publishForecast()
}

// expect notes how many more bytes the pass compares at most.
func (c *catchUp) expect(bytes int64) {
	c.p.mu.Lock()
	defer c.p.mu.Unlock()
	c.forecast.passEnd = c.mirror.status.Compared + bytes
	c.publishForecast()
}

// laterHops returns the passes after the current one. p.mu is held.
func (l *link) laterHops() (hops []hop) {
	from := l.forecast.source
	if from == "" || l.forecast.isSyncPoint {
		return nil
	}
	have := slices.Sorted(slices.Values(l.state.Snapshots))
	for _, id := range l.p.snapshots {
		if _, found := slices.BinarySearch(have, id); !found && id != l.forecast.source {
			hops, from = append(hops, hop{from, id}), id
		}
	}
	return append(hops, hop{from: from})
}

// publishForecast updates the status, and returns the passes whose estimate is due. p.mu is held.
func (l *link) publishForecast() (due []hop) {
	f, status, isKnown := l.forecast, &l.mirror.status, true
	status.Total, status.Remaining = f.passEnd, 0
	for _, h := range l.laterHops() {
		bytes, ok := f.estimates[h]
		status.Total, isKnown = status.Total+bytes, isKnown && ok
		if !ok || h.to == "" && time.Since(f.estimatedAt) > rateWindow {
			due = append(due, h)
		}
	}
	if rest := status.Total - status.Compared; isKnown && rest > 0 && f.bytes > 0 {
		status.Remaining = time.Duration(min(float64(rest)*f.seconds/f.bytes, maxRemaining.Seconds()) * float64(time.Second))
	}
	return due
}

// updateForecast runs once in each Config.Timeout, so a short catch-up estimates nothing.
func (l *link) updateForecast() {
	l.p.mu.Lock()
	defer l.p.mu.Unlock()
	f, compared := l.forecast, l.mirror.status.Compared
	elapsed := time.Since(f.sampledAt)
	if elapsed < l.p.r.cfg.Timeout {
		return
	}
	decay := math.Exp(-elapsed.Seconds() / rateWindow.Seconds())
	f.bytes, f.seconds = f.bytes*decay+float64(compared-f.sampled), f.seconds*decay+elapsed.Seconds()
	f.sampled, f.sampledAt = compared, time.Now()
	if due := l.publishForecast(); len(due) > 0 && !f.isEstimating {
		f.isEstimating = true
		l.p.work.Go(func() { l.estimateAll(f, due) })
	}
}

// estimateAll runs beside the comparison, which never waits for it.
func (l *link) estimateAll(f *forecast, hops []hop) {
	for _, h := range hops {
		if l.ctx.Err() != nil {
			return
		}
		bytes, ok := l.estimateByRecords(h)
		l.p.mu.Lock()
		if !ok {
			bytes = l.estimateByStamps(h)
		}
		f.estimates[h] = bytes
		l.p.mu.Unlock()
	}
	l.p.mu.Lock()
	defer l.p.mu.Unlock()
	f.isEstimating, f.estimatedAt = false, time.Now()
}

// estimateByRecords leaves it to the pass to report a snapshot that cannot be opened.
func (l *link) estimateByRecords(h hop) (bytes int64, ok bool) {
	if l.p.r.data.Changes() == nil {
		return 0, false
	}
	to, err := l.p.r.openSource(l.ctx, h.to)
	if err != nil {
		return 0, false
	}
	defer to.Close()
	from, err := l.p.r.openSource(l.ctx, h.from)
	if err != nil {
		return 0, false
	}
	defer from.Close()
	if from.Changes() == nil || to.Changes() == nil {
		return 0, false
	}
	return changes.Estimate(l.ctx, from.Changes(), to.Changes(), to.Size()), true
}

// estimateByStamps counts the regions that have changed since the earlier version. p.mu is held.
func (l *link) estimateByStamps(h hop) (bytes int64) {
	since, isKnown := l.p.snapshotEras[h.from]
	if !isKnown && h.to == "" {
		since = l.state.Settled
	}
	for _, r := range l.p.r.stamps.changedSince(l.p.r.stamps.all(), since, l.p.Size()) {
		bytes += r.Len()
	}
	return bytes
}
