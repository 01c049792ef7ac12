package reach

import "time"

// Path is one of the two networks between a pair of nodes.
type Path int

// The paths.
const (
	First Path = iota
	Second
)

// Other returns the other path.
func (p Path) Other() Path { return Second - p }

// missesPerStall is the number of probes that pass on one path before the other counts as stalled.
// Only this comparison judges a path, so neither a paused process nor a dead peer moves traffic.
const missesPerStall = 4

// PathTiming holds the times by which paths are judged.
type PathTiming struct {
	Broken time.Duration // A path that stalls this long is broken.
	// Hold is how long a path must work before it is used again, if it was broken or has stalled
	// twice within that time.
	Hold time.Duration
}

// PathState is the verdict on one path.
type PathState struct {
	HasWorked bool // a probe has passed since the peer appeared
	IsStalled bool // probes pass only on the other path
	IsBroken  bool // it has been stalled for long
	IsFaulty  bool // it is broken or unsteady, or has been until recently
}

// Paths holds the verdicts on both paths to a peer.
type Paths [2]PathState

// Choose returns the better path, or the preferred one if they are equal.
func (p Paths) Choose(preferred Path) Path {
	own, other := p[preferred], p[preferred.Other()]
	if own.IsStalled || !other.IsStalled && own.IsFaulty && !other.IsFaulty {
		return preferred.Other()
	}
	return preferred
}

// pathHistory derives the verdicts on a pair's paths from their successful probes.
type pathHistory struct {
	states    Paths
	passedAt  time.Duration // of the last probe on either path
	misses    [2]int
	stallFrom [2]time.Duration
	holdUntil [2]time.Duration // counted from the end of the last stall
}

func (h *pathHistory) isCurrent(now time.Duration, timing PathTiming) bool {
	return h.states != Paths{} && now-h.passedAt < timing.Broken
}

func (h *pathHistory) recordSuccess(path Path, now time.Duration, timing PathTiming) {
	if !h.isCurrent(now, timing) {
		*h = pathHistory{} // The peer was away, and its interfaces may return in any order.
	}
	h.passedAt, h.misses[path] = now, 0
	own, o := &h.states[path], path.Other()
	if !own.HasWorked {
		h.holdUntil[path] = 0
	}
	*own = PathState{HasWorked: true, IsFaulty: own.IsFaulty && now < h.holdUntil[path]}

	if h.misses[o]++; h.misses[o] < missesPerStall {
		return
	}
	other := &h.states[o]
	if !other.IsStalled {
		other.IsStalled, other.IsFaulty, h.stallFrom[o] = true, now < h.holdUntil[o], now
	}
	other.IsBroken = now-h.stallFrom[o] >= timing.Broken
	other.IsFaulty, h.holdUntil[o] = other.IsFaulty || other.IsBroken, now+timing.Hold
}
