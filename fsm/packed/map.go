// Package packed implements a compact ordered map of bytes that can be cloned in constant time. It
// treats keys and values as opaque, except that it compresses the UUIDs in them. Its format exists
// only in memory and may change with any release.
package packed

import (
	"iter"
	"slices"

	"github.com/google/btree"
)

const (
	// degree is the B-tree's degree. It trades the cost of a lookup against that of the first write
	// after a clone, which copies a tree node.
	degree = 8

	smallPage   = 768
	largePage   = 3072
	manyEntries = 70_000
)

// Map stores entries in key order. Concurrent reads are safe as long as no goroutine writes or
// clones it.
type Map struct {
	pages *btree.BTreeG[page] // pages in key order; no page is empty
	len   int
}

// New returns an empty map.
func New() *Map {
	return &Map{pages: btree.NewG(degree, func(a, b page) bool { return a.from < b.from })}
}

// Clone returns a copy-on-write copy of the map. Later changes to one map are invisible to the
// other.
func (m *Map) Clone() *Map { return &Map{m.pages.Clone(), m.len} }

// Len returns the number of entries.
func (m *Map) Len() int { return m.len }

// Get returns the entry with the key, or "".
func (m *Map) Get(key string) Entry {
	_, found := m.pageOf(key).find(key)
	return found
}

// First returns the entry with the lowest key.
func (m *Map) First() Entry {
	if p, ok := m.pages.Min(); ok {
		return p.entry(0)
	}
	return ""
}

// Last returns the entry with the highest key.
func (m *Map) Last() Entry {
	if p, ok := m.pages.Max(); ok {
		return p.entry(p.len() - 1)
	}
	return ""
}

// Before returns the entry with the highest key that is less than key, or "".
func (m *Map) Before(key string) (found Entry) {
	m.pages.DescendLessOrEqual(page{from: key}, func(p page) bool {
		if i, _ := p.find(key); i > 0 {
			found = p.entry(i - 1)
		}
		return found == ""
	})
	return found
}

// From yields the entries whose keys are at least key, in order. The map must not change during the
// iteration.
func (m *Map) From(key string) iter.Seq[Entry] {
	return func(yield func(Entry) bool) {
		first := m.pageOf(key)
		if i, _ := first.find(key); first.yieldFrom(i, yield) {
			m.pages.AscendGreaterOrEqual(first, func(p page) bool { return p.from == first.from || p.yieldFrom(0, yield) })
		}
	}
}

// Replace stores e, which must have the given key, or removes the key if e is "". It returns the
// previous entry.
func (m *Map) Replace(key string, e Entry) (old Entry) {
	p := m.pageOf(key)
	at, old := p.find(key)
	if old == e {
		return old
	}
	entries := make([]Entry, 0, 96) // The constant capacity keeps the slice on the stack.
	for i := range p.len() {
		entries = append(entries, p.entry(i))
	}
	switch {
	case old == "":
		entries = slices.Insert(entries, at, e)
	case e == "":
		entries = slices.Delete(entries, at, at+1)
	default:
		entries[at] = e
	}
	m.len += len(entries) - p.len()
	m.storePage(p.from, entries)
	return old
}

// pageSize returns the maximum size of a page. It trades the cost of a write, which copies a page,
// against the tree's overhead of about 100 bytes per page. Pages are therefore small until the map
// is large. Only a page with a single entry may exceed the size.
func (m *Map) pageSize() int {
	if m.len < manyEntries {
		return smallPage
	}
	return largePage
}

// storePage replaces the page whose start key is the argument "from". It splits the page if the
// entries do not fit.
func (m *Map) storePage(from string, entries []Entry) {
	switch half := len(entries) / 2; {
	case len(entries) == 0:
		m.pages.Delete(page{from: from})
	case half == 0 || pageBytes(entries) <= m.pageSize():
		m.pages.ReplaceOrInsert(newPage(from, entries))
	default:
		m.storePage(from, entries[:half])
		m.storePage(entries[half].Key(), entries[half:])
	}
}

// pageOf returns the page that the key belongs in, or an empty page if the key precedes all pages.
func (m *Map) pageOf(key string) (found page) {
	m.pages.DescendLessOrEqual(page{from: key}, func(p page) bool {
		found = p
		return false
	})
	return found
}

// Append adds entries in full pages. Their keys must be ascending, and greater than every key that
// the map has ever contained.
func (m *Map) Append(entries []Entry) {
	m.len += len(entries)
	for len(entries) > 0 {
		n, size := 1, pageBytes(entries[:1])
		for ; n < len(entries); n++ {
			if size += pageBytes(entries[n : n+1]); size > m.pageSize() {
				break
			}
		}
		m.storePage(entries[0].Key(), entries[:n])
		entries = entries[n:]
	}
}
