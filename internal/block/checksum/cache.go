package checksum

import (
	"sync"
	"sync/atomic"
)

// evictionBatch is the number of pages that are evicted together. A table may hold that many even
// while the cache is full, so that no volume waits for the disk of another.
const evictionBatch = 32

// Cache limits the memory for the sums of all volumes of a node.
type Cache struct {
	limit int64
	pages atomic.Int64

	mu     sync.Mutex
	tables map[*table]struct{}
}

// NewCache returns a cache of a size in bytes. It covers 1024 times as much data.
func NewCache(size int64) *Cache {
	return &Cache{limit: size / pageSize, tables: make(map[*table]struct{})}
}

func (c *Cache) add(t *table) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.tables[t] = struct{}{}
}

func (c *Cache) remove(t *table) {
	c.mu.Lock()
	defer c.mu.Unlock()
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(c.tables, t)
	c.pages.Add(-int64(len(t.clean) + len(t.dirty)))
	clear(t.clean)
	clear(t.dirty)
	t.isClosed = true
}

// makeRoom evicts from the table with the most clean pages while the cache is full. It does no I/O,
// and reports whether there is room for another page.
func (c *Cache) makeRoom() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.pages.Load() >= c.limit {
		var largest *table
		most := 0
		for t := range c.tables {
			t.mu.Lock()
			if len(t.clean) > most {
				largest, most = t, len(t.clean)
			}
			t.mu.Unlock()
		}
		if largest == nil {
			return false
		}
		largest.mu.Lock()
		for _, index := range someKeys(largest.clean, evictionBatch) {
			delete(largest.clean, index)
			c.pages.Add(-1)
		}
		largest.mu.Unlock()
	}
	return true
}

// someKeys returns up to limit keys in random order.
func someKeys(pages map[int64]*page, limit int) (keys []int64) {
	for index := range pages {
		if keys = append(keys, index); len(keys) == limit {
			break
		}
	}
	return keys
}
