package leader

import (
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/share"
	"github.com/cairn-storage/cairn/fsm"
)

const (
	// confirmTime is how long after one node another may report a fault that both have, at a
	// timeout scale of 1.
	confirmTime = 3 * time.Second
	// maxHandovers limits how often one share is handed over within Timing.Rest.
	maxHandovers = 2
)

// handovers holds the times that limit the promotions of shares whose node cannot serve them.
type handovers struct {
	unservedSince map[cairn.ReplicaID]time.Time
	started       map[cairn.ShareID][]time.Time
}

// findShares returns the shares that need a handover, and forgets the starts that are older than
// rest.
func (h *handovers) findShares(view *fsm.View, rest time.Duration) (shares []*cairn.Share) {
	before := h.unservedSince
	h.unservedSince = make(map[cairn.ReplicaID]time.Time)
	for _, r := range slices.Concat(view.ReplicasThatCannotServe(), view.ReplicasAtBrokenLinks(), replicasInSlowPools(view)) {
		if s := view.Share(r.Share); s.Active == r.ID && share.NeedsHandover(view, s) {
			since, known := before[r.ID]
			if !known {
				since = time.Now()
			}
			h.unservedSince[r.ID], shares = since, append(shares, s)
		}
	}
	for id, times := range h.started {
		if h.started[id] = slices.DeleteFunc(times, func(at time.Time) bool { return time.Since(at) >= rest }); len(h.started[id]) == 0 {
			delete(h.started, id)
		}
	}
	return shares
}

func (h *handovers) recordStart(id cairn.ShareID) {
	if h.started == nil {
		h.started = make(map[cairn.ShareID][]time.Time)
	}
	h.started[id] = append(h.started[id], time.Now())
}

func (h *handovers) fitness(s *cairn.Share, timeoutScale int, rest time.Duration) (f share.Fitness) {
	since, known := h.unservedSince[s.Active]
	f.IsConfirmed = known && time.Since(since) >= confirmTime*time.Duration(max(1, timeoutScale))
	if times := h.started[s.ID]; len(times) >= maxHandovers {
		f.Backoff = rest - time.Since(times[0])
	}
	return f
}
