package export

import "sync"

// Backlog collects requests that one goroutine completes in batches: writes that wait for the
// mirrors, or flushes that can share the next flush.
type Backlog[T any] struct {
	mu        sync.Mutex
	waiting   []T
	hasWorker bool
}

// Push adds a request, and reports whether the caller must start the goroutine.
func (b *Backlog[T]) Push(request T) (needsWorker bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.waiting, needsWorker, b.hasWorker = append(b.waiting, request), !b.hasWorker, true
	return needsWorker
}

// TakeAll returns the waiting requests, oldest first. If there are none, the goroutine must end.
func (b *Backlog[T]) TakeAll() (batch []T) {
	b.mu.Lock()
	defer b.mu.Unlock()
	batch, b.waiting, b.hasWorker = b.waiting, nil, len(b.waiting) > 0
	return batch
}
