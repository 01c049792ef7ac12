package mirror

import (
	"context"
	"sync"

	"github.com/cairn-storage/cairn/drivers"
)

// rangeLock grants overlapping ranges one after the other, in order of arrival.
type rangeLock struct {
	mu      sync.Mutex
	holders map[chan struct{}]drivers.Range // each channel is closed at the unlock
}

func (l *rangeLock) lock(ctx context.Context, r drivers.Range) (unlock func(), _ error) {
	var earlier []chan struct{}
	done := make(chan struct{})
	l.mu.Lock()
	for other, held := range l.holders {
		if held.Start < r.End && r.Start < held.End {
			earlier = append(earlier, other)
		}
	}
	if l.holders == nil {
		l.holders = make(map[chan struct{}]drivers.Range)
	}
	l.holders[done] = r
	l.mu.Unlock()
	unlock = func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.holders, done)
		close(done)
	}
	for _, other := range earlier {
		select {
		case <-other:
		case <-ctx.Done():
			unlock() // Each later caller waits for the earlier holders itself.
			return nil, context.Cause(ctx)
		}
	}
	return unlock, nil
}
