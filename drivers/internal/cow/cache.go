package cow

import "sync/atomic"

// Cache keeps pages of the maps of any number of volumes within a fixed amount of memory. Each page
// has one possible slot, so a lookup needs no lock.
type Cache struct {
	slots []atomic.Pointer[cachedPage]
	maps  atomic.Uint64 // the last ID of a map
}

// cachedPage is never modified.
type cachedPage struct {
	id    uint64
	index int64
	page  page
}

// NewCache returns a cache for up to size bytes of maps. One MiB covers 32 GiB of a layer.
func NewCache(size int) *Cache {
	return &Cache{slots: make([]atomic.Pointer[cachedPage], max(1, size/pageSize))}
}

func (c *Cache) slot(id uint64, index int64) *atomic.Pointer[cachedPage] {
	const goldenRatio = 0x9e3779b97f4a7c15 // spreads the first pages of the maps evenly
	n := uint64(len(c.slots))
	return &c.slots[((id*goldenRatio>>32)*n>>32+uint64(index))%n]
}

// get returns a page, or nil if it is not cached.
func (c *Cache) get(id uint64, index int64) *page {
	if p := c.slot(id, index).Load(); p != nil && p.id == id && p.index == index {
		return &p.page
	}
	return nil
}

func (c *Cache) put(id uint64, index int64, p *page) {
	c.slot(id, index).Store(&cachedPage{id, index, *p})
}
