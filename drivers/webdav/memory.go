package webdav

import (
	"net/http"
	"sync"
)

// Limits of the memory for XML bodies and directory listings, in bytes.
const (
	// freeMemory is what any request may use, so ordinary ones are never rejected. The limit on
	// concurrent requests bounds its sum.
	freeMemory   = 128 << 10
	exportMemory = 96 << 20
	nodeMemory   = 256 << 20
	// soleMemory applies while no other request exceeds freeMemory. It keeps huge directories
	// listable.
	soleMemory = 1 << 30
)

// memoryBudget is the memory that the requests of an exporter use beyond freeMemory.
type memoryBudget struct {
	mu   sync.Mutex
	used int64
}

// memoryClaim is one request's part of the budget.
type memoryClaim struct {
	export *export
	bytes  int64
}

// grow changes the claim by n bytes. It does not wait, because requests that each hold a part
// would wait for each other. A negative n never fails.
func (c *memoryClaim) grow(n int64) error {
	held := max(0, c.bytes-freeMemory)
	if more := max(0, c.bytes+n-freeMemory) - held; more != 0 {
		node := &c.export.owner.memory
		node.mu.Lock()
		defer node.mu.Unlock()
		switch {
		case held+more > soleMemory:
			return refuse(http.StatusForbidden, "this directory has too many entries to list; its files can be opened by name")
		case more > 0 && node.used > held && (node.used+more > nodeMemory || c.export.memoryUsed+more > exportMemory):
			busy := refuse(http.StatusServiceUnavailable, "too many large lists or XML requests are in progress; try again")
			busy.retry = "2"
			return busy
		}
		node.used += more
		c.export.memoryUsed += more
	}
	c.bytes += n
	return nil
}

func (c *memoryClaim) release(n int64) { _ = c.grow(-n) }
