package failover

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
)

// slowHandovers holds the promotions that this leader has started to leave slow pools.
type slowHandovers struct {
	mu      sync.Mutex
	started map[fsm.PromoteShare]time.Time
}

// WatchHandover lets a committed promotion end in a failover if a slow disk cannot complete its part.
// No other promotion does, because its requester expects to lose nothing.
func (c *Controller) WatchHandover(promotion *fsm.PromoteShare) {
	t := c.term.Load()
	if t == nil || t.Latency == nil {
		return
	}
	t.handovers.mu.Lock()
	defer t.handovers.mu.Unlock()
	if t.handovers.started == nil {
		t.handovers.started = make(map[fsm.PromoteShare]time.Time)
	}
	t.handovers.started[*promotion] = time.Now()
}

// recent forgets the promotions that have timed out, and returns the others.
func (h *slowHandovers) recent(timeout time.Duration) map[fsm.PromoteShare]time.Time {
	h.mu.Lock()
	defer h.mu.Unlock()
	maps.DeleteFunc(h.started, func(_ fsm.PromoteShare, at time.Time) bool { return time.Since(at) > timeout })
	return maps.Clone(h.started)
}

// sharesStuckInSlowPools returns the shares whose clients have waited too long for a handover, because
// of a disk that is still slow without load. For them, that disk counts as failed.
func (t *term) sharesStuckInSlowPools(view *fsm.View) (out []strandedShare) {
	for promotion, startedAt := range t.handovers.recent(t.Timing.Promotion) {
		if task := view.RunningPromotion(promotion.Share); task == nil || task.ID != promotion.Task || task.Previous != "" {
			continue
		}
		share := view.Share(promotion.Share)
		from, scale, timeout := view.Replica(share.Active), time.Duration(max(1, t.Patience)), policy.SlowShareTime
		if view.MirrorSet(share.ID) != nil {
			timeout = policy.SlowMirrorTime
		}
		node, pool, latency := view.Node(from.Node), view.Pool(from.Pool), t.Latency(from.Pool).Sustained
		isSealed := from.Settled() && from.Have.Sealed != ""
		isSlow := pool.IsSlow() && latency >= scale*cairn.SlowDiskLatency
		if isSealed || !isSlow || time.Since(startedAt) < scale*timeout || node.State != cairn.NodeUp || !pool.Fault.Healthy() {
			continue
		}
		faster := slices.DeleteFunc(policy.Candidates(view, share), func(s policy.Candidate) bool { return !t.Latency(s.Row.Pool).IsFarBelow(latency) })
		if len(faster) > 0 {
			out = append(out, strandedShare{share, from, node, faster, cairn.FaultDisk})
		}
	}
	return out
}
