package guard

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// Transfer detects a stuck leadership transfer, during which the leader rejects every write. Raft
// allows a transfer one election timeout, so a transfer that blocks writes for twice as long is
// stuck.
type Transfer struct {
	// Probe attempts a write that changes nothing and returns Raft's error.
	Probe func(context.Context) error
	// Limit is how long writes may be rejected before the transfer counts as stuck. Interval is the
	// time between probes.
	Limit, Interval time.Duration

	watching atomic.Bool
}

// DetectStuck reports whether a leadership transfer is stuck. Call it when a transfer has caused a
// write to be rejected. It attempts writes, and returns true if they are still rejected after
// t.Limit. While one call is running, other calls return false immediately.
func (t *Transfer) DetectStuck(ctx context.Context) (stuck bool) {
	if !t.watching.CompareAndSwap(false, true) {
		return false
	}
	defer t.watching.Store(false)
	began := time.Now()
	for {
		select {
		case <-ctx.Done():
			return false
		case <-time.After(t.Interval):
		}
		if err := t.Probe(ctx); !errors.Is(err, raft.ErrLeadershipTransferInProgress) {
			return false
		}
		if time.Since(began) > t.Limit {
			return true
		}
	}
}
