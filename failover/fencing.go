package failover

import (
	"context"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// fence withholds the lease of a node that is up, so that the shares of its failed pool can fail
// over. The wait for the expiry runs beside the rounds, and so delays no other failover.
type fence struct {
	done chan struct{} // closed once the next three fields are set
	// holds and release are nil if err is set.
	holds   func() bool
	release func(index uint64)
	err     error

	// hasEnded is set at the start of a round, so that the round's data loss windows include every
	// write of the node.
	hasEnded bool
}

// collectFences notes which waits have ended.
func (t *term) collectFences() {
	for _, f := range t.fences {
		select {
		case <-f.done:
			f.hasEnded = true
		default:
		}
	}
}

// ensureFenced reports whether the node's lease had expired when this round began, and is still
// withheld. Otherwise it starts to withhold the lease, and a new round follows the expiry.
func (t *term) ensureFenced(ctx context.Context, node cairn.NodeID) bool {
	if f := t.fences[node]; f != nil {
		return f.hasEnded && f.err == nil && f.holds()
	}
	f := &fence{done: make(chan struct{})}
	t.fences[node] = f
	t.fencing.Go(func() {
		f.holds, f.release, f.err = t.Leases.Withhold(ctx, node)
		close(f.done)
		if f.err == nil {
			t.outages.signal()
		}
	})
	return false
}

// releaseFences returns the leases that had expired when this round began. A node gets its lease
// once it has applied all failovers of this term.
func (t *term) releaseFences(ctx context.Context) {
	for node, f := range t.fences {
		if !f.hasEnded {
			continue
		}
		if f.err == nil {
			// A proposal with an unknown outcome may still commit, but not after a later one.
			if t.isUnconfirmed {
				if _, err := t.propose(ctx, &fsm.FailoverShares{}); err != nil {
					return
				}
			}
			f.release(t.lastIndex)
		}
		delete(t.fences, node)
	}
}
