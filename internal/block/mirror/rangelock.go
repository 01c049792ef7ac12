package mirror

import (
	"sync"

	"github.com/cairn-storage/cairn/drivers"
)

// rangeLock grants overlapping ranges one after the other, in order of arrival.
type rangeLock struct {
	mu      sync.Mutex
	holders map[chan struct{}]drivers.Range // each channel is closed at the unlock
}

func (l *rangeLock) lock(r drivers.Range) (unlock func()) {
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
	for _, other := range earlier {
		<-other
	}
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		delete(l.holders, done)
		close(done)
	}
}
