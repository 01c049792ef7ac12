package consensus

import (
	"context"
	"sync"
)

// Rounds lets concurrent callers share the result of one expensive call, a round. A caller only
// gets the result of a round that started after its own call, because a round in progress may have
// read stale data.
//
// Rounds run one at a time in a separate goroutine, for as long as callers are waiting.
type Rounds struct {
	ctx   context.Context
	round func(context.Context) (uint64, error)

	mu      sync.Mutex
	busy    bool
	waiting *round
}

type round struct {
	done  chan struct{}
	index uint64
	err   error
}

// NewRounds returns a Rounds that calls function with ctx for each round. function must return
// promptly once ctx is done.
func NewRounds(ctx context.Context, function func(context.Context) (uint64, error)) *Rounds {
	return &Rounds{ctx: ctx, round: function}
}

// Do waits for the result of a round that begins after the call.
func (r *Rounds) Do(ctx context.Context) (uint64, error) {
	r.mu.Lock()
	if r.waiting == nil {
		r.waiting = &round{done: make(chan struct{})}
	}
	mine := r.waiting
	if !r.busy {
		r.busy = true
		go r.runRounds()
	}
	r.mu.Unlock()
	select {
	case <-mine.done:
		return mine.index, mine.err
	case <-ctx.Done():
		return 0, ctx.Err()
	}
}

func (r *Rounds) runRounds() {
	for {
		r.mu.Lock()
		current := r.waiting
		r.waiting = nil
		r.busy = current != nil
		r.mu.Unlock()
		if current == nil {
			return
		}
		current.index, current.err = r.round(r.ctx)
		close(current.done)
	}
}
