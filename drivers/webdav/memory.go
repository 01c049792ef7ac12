package webdav

import (
	"net/http"
	"sync"
)

// Limits of the memory for XML bodies and directory listings, in bytes.
const (
	// unbudgetedMemory is the amount that any request may use outside the budget, so ordinary
	// requests are never rejected. The limit on concurrent requests bounds the total.
	unbudgetedMemory = 128 << 10
	exportMemory     = 96 << 20
	nodeMemory       = 256 << 20
	// soleRequestMemory is the higher limit for a request that is the only one using the memory
	// budget. It keeps huge directories listable.
	soleRequestMemory = 1 << 30
)

// memoryBudget tracks the memory that an exporter's requests use beyond unbudgetedMemory.
type memoryBudget struct {
	mu   sync.Mutex
	used int64
}

// memoryClaim is the memory that one request has reserved from the exporter's memory budget.
type memoryClaim struct {
	export *export
	bytes  int64
}

// grow changes the claim by n bytes. It fails instead of waiting, because requests that each hold
// part of the budget would deadlock. A negative n never fails.
func (c *memoryClaim) grow(n int64) error {
	held := max(0, c.bytes-unbudgetedMemory)
	if more := max(0, c.bytes+n-unbudgetedMemory) - held; more != 0 {
		node := &c.export.owner.memory
		node.mu.Lock()
		defer node.mu.Unlock()
		switch {
		case held+more > soleRequestMemory:
			return newHTTPError(http.StatusForbidden, "this directory has too many entries to list; its files can be opened by name")
		case more > 0 && node.used > held && (node.used+more > nodeMemory || c.export.memoryUsed+more > exportMemory):
			busy := newHTTPError(http.StatusServiceUnavailable, "too many large lists or XML requests are in progress; try again")
			busy.retryAfter = "2"
			return busy
		}
		node.used += more
		c.export.memoryUsed += more
	}
	c.bytes += n
	return nil
}

func (c *memoryClaim) release(n int64) { _ = c.grow(-n) }
