package crypt

import (
	"context"
	"slices"
	"sync"

	"github.com/cairn-storage/cairn/drivers"
)

// sectorLock keeps other changes out of the sectors that one change reads and then writes. Changes
// of whole sectors share it, because the primary orders them. Holders go in order of arrival.
type sectorLock struct {
	mu      sync.Mutex
	holders []*holder
}

type holder struct {
	drivers.Range
	isExclusive bool
	done        chan struct{} // created by the first waiter
}

func (h *holder) excludes(other *holder) bool {
	return (h.isExclusive || other.isExclusive) && h.Start < other.End && other.Start < h.End
}

// lock acquires whole sectors. The caller passes the result to unlock.
func (l *sectorLock) lock(ctx context.Context, r drivers.Range, isExclusive bool) (*holder, error) {
	h := &holder{Range: r, isExclusive: isExclusive}
	var earlier []chan struct{}
	l.mu.Lock()
	for _, other := range l.holders {
		if h.excludes(other) {
			if other.done == nil {
				other.done = make(chan struct{})
			}
			earlier = append(earlier, other.done)
		}
	}
	l.holders = append(l.holders, h)
	l.mu.Unlock()
	for _, done := range earlier {
		select {
		case <-done:
		case <-ctx.Done():
			l.unlock(h)
			return nil, ctx.Err()
		}
	}
	return h, nil
}

// tryShare is like a shared lock, but returns nil instead of waiting.
func (l *sectorLock) tryShare(r drivers.Range) *holder {
	h := &holder{Range: r}
	l.mu.Lock()
	defer l.mu.Unlock()
	if slices.ContainsFunc(l.holders, h.excludes) {
		return nil
	}
	l.holders = append(l.holders, h)
	return h
}

func (l *sectorLock) unlock(h *holder) {
	l.mu.Lock()
	defer l.mu.Unlock()
	i := slices.Index(l.holders, h)
	if l.holders = slices.Delete(l.holders, i, i+1); h.done != nil {
		close(h.done)
	}
}
