package export

import "sync/atomic"

const (
	// NodeMemory and volumeMemory limit the memory of one server's concurrent requests, including
	// their payloads.
	NodeMemory   = 256 << 20
	volumeMemory = 96 << 20
	// RequestOverhead accounts for the stack of a request's goroutine.
	RequestOverhead = 16 << 10
)

// MemoryBudget limits the memory of requests. Reservations also count against its parent.
type MemoryBudget struct {
	Limit  int64
	parent *MemoryBudget
	used   atomic.Int64
}

// TryReserve reserves size bytes if they are available. It never waits, because a stalled client or
// a hung disk may hold the memory.
func (a *MemoryBudget) TryReserve(size int64) bool {
	if a.used.Add(size) <= a.Limit && (a.parent == nil || a.parent.TryReserve(size)) {
		return true
	}
	a.used.Add(-size)
	return false
}

// Release ends a reservation.
func (a *MemoryBudget) Release(size int64) {
	for ; a != nil; a = a.parent {
		a.used.Add(-size)
	}
}
