// Package packed is an ordered map of bytes that needs little memory, and is cloned in constant time. It does not know what the bytes mean, except
// that many of them are UUIDs. Its form exists only in memory, and may change with any release.
package packed

import (
	"iter"
	"slices"

	"github.com/google/btree"
)

const (
	// degree trades the price of a lookup against that of the first write to a node of the tree after a clone, which copies it.
	degree = 8

	smallPage   = 768
	largePage   = 3072
	manyEntries = 70_000
)

// Map keeps entries in order of key. Any number of goroutines may read it while none writes or clones it.
type Map struct {
	pages *btree.BTreeG[page] // none is empty
	len   int
}

// New returns an empty map.
func New() *Map {
	return &Map{pages: btree.NewG(degree, func(a, b page) bool { return a.from < b.from })}
}

// Clone returns a map with the same entries. Neither sees what the other changes from now on.
func (m *Map) Clone() *Map { return &Map{m.pages.Clone(), m.len} }

// Len returns the number of entries.
func (m *Map) Len() int { return m.len }

// Get returns the entry of the key.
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

// From yields the entries whose keys are at least key, in order. The map must not change meanwhile.
func (m *Map) From(key string) iter.Seq[Entry] {
	return func(yield func(Entry) bool) {
		first := m.pageOf(key)
		if i, _ := first.find(key); first.each(i, yield) {
			m.pages.AscendGreaterOrEqual(first, func(p page) bool { return p.from == first.from || p.each(0, yield) })
		}
	}
}

// Replace gives the key the entry, which must have that key, or removes the key if the entry is "". It returns the entry that the key had.
func (m *Map) Replace(key string, e Entry) (old Entry) {
	p := m.pageOf(key)
	at, old := p.find(key)
	if old == e {
		return old
	}
	entries := make([]Entry, 0, 96) // on the stack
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
	m.store(p.from, entries)
	return old
}

// pageSize trades the price of a write, which copies a page, against the hundred bytes that the tree needs for each page. So pages are small
// while memory does not matter. Only a page with one entry may be larger.
func (m *Map) pageSize() int {
	if m.len < manyEntries {
		return smallPage
	}
	return largePage
}

// store replaces the page that begins at from, by several if the entries do not fit one.
func (m *Map) store(from string, entries []Entry) {
	switch half := len(entries) / 2; {
	case len(entries) == 0:
		m.pages.Delete(page{from: from})
	case half == 0 || sizeOf(entries) <= m.pageSize():
		m.pages.ReplaceOrInsert(newPage(from, entries))
	default:
		m.store(from, entries[:half])
		m.store(entries[half].Key(), entries[half:])
	}
}

// pageOf returns the page that the key belongs in. For keys before all pages that is a new one.
func (m *Map) pageOf(key string) (found page) {
	m.pages.DescendLessOrEqual(page{from: key}, func(p page) bool {
		found = p
		return false
	})
	return found
}

// Append adds entries in full pages. Their keys must rise, and be higher than all that the map has or had.
func (m *Map) Append(entries []Entry) {
	m.len += len(entries)
	for len(entries) > 0 {
		n, size := 1, sizeOf(entries[:1])
		for ; n < len(entries); n++ {
			if size += sizeOf(entries[n : n+1]); size > m.pageSize() {
				break
			}
		}
		m.store(entries[0].Key(), entries[:n])
		entries = entries[n:]
	}
}
