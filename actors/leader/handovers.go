package leader

import (
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/share"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
)

// handovers records since when each active replica has needed a handover.
type handovers struct {
	unservedSince map[cairn.ReplicaID]time.Time
}

// findShares returns the shares that need a handover.
func (h *handovers) findShares(view *fsm.View) (shares []*cairn.Share) {
	before := h.unservedSince
	h.unservedSince = make(map[cairn.ReplicaID]time.Time)
	for _, r := range slices.Concat(view.ReplicasThatCannotServe(), view.ReplicasAtBrokenLinks(), view.ActiveReplicasWithoutPaths(), replicasInSlowPools(view)) {
		if s := view.Share(r.Share); s.Active == r.ID && policy.NeedsHandover(view, s) {
			since, known := before[r.ID]
			if !known {
				since = time.Now()
			}
			h.unservedSince[r.ID], shares = since, append(shares, s)
		}
	}
	return shares
}

func (h *handovers) fitness(s *cairn.Share, timeoutScale int) share.Fitness {
	since, known := h.unservedSince[s.Active]
	return share.Fitness{IsConfirmed: known && time.Since(since) >= policy.ConfirmTime*time.Duration(max(1, timeoutScale))}
}
