package packed

import (
	"encoding/binary"
	"sort"
	"strings"
	"unsafe"
)

// page holds a range of entries. The range starts at the key page.from and ends before the next
// page's start key. A page is immutable, and its data has no pointers for the garbage collector to
// scan.
type page struct {
	from string
	data string // the 2-byte offset of each entry, followed by the entries
}

const offsetSize = 2

func pageBytes(entries []Entry) (size int) {
	for _, e := range entries {
		size += offsetSize + len(e)
	}
	return size
}

func newPage(from string, entries []Entry) page {
	data := make([]byte, offsetSize*len(entries), pageBytes(entries))
	for i, e := range entries {
		binary.LittleEndian.PutUint16(data[offsetSize*i:], uint16(len(data)))
		data = append(data, e...)
	}
	return page{from, unsafeString(data)}
}

func (p page) offset(i int) int { return int(p.data[offsetSize*i]) | int(p.data[offsetSize*i+1])<<8 }

func (p page) len() int {
	if p.data == "" {
		return 0
	}
	return p.offset(0) / offsetSize
}

func (p page) entry(i int) Entry {
	if i+1 == p.len() {
		return Entry(p.data[p.offset(i):])
	}
	return Entry(p.data[p.offset(i):p.offset(i+1)])
}

// find returns the position at which the key is or would be inserted, and its entry or "".
func (p page) find(key string) (int, Entry) {
	var buf [KeyRoom]byte
	id, hasID := parseLeadingUUID(key)
	i, found := sort.Find(p.len(), func(i int) int {
		e := p.entry(i)
		// Fast path: UUIDs sort like their bytes, and most keys differ in their leading UUID.
		if hasID && e[0] == newID {
			if order := strings.Compare(unsafeString(id[:]), string(e[1:1+uuidLen])); order != 0 {
				return order
			}
		}
		return strings.Compare(key, unsafeString(e.AppendKey(buf[:0])))
	})
	if !found {
		return i, ""
	}
	return i, p.entry(i)
}

// yieldFrom yields the entries starting at the position "from", and reports whether the iteration
// should continue.
func (p page) yieldFrom(from int, yield func(Entry) bool) bool {
	for i := from; i < p.len(); i++ {
		if !yield(p.entry(i)) {
			return false
		}
	}
	return true
}

// unsafeString returns data as a string without copying it. data must not change while the string
// is in use.
func unsafeString(data []byte) string { return unsafe.String(unsafe.SliceData(data), len(data)) }
