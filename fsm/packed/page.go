package packed

import (
	"encoding/binary"
	"sort"
	"strings"
	"unsafe"
)

// page holds the entries whose keys are at least from, and less than the next page's. It is never changed. The garbage collector does not look into it.
type page struct {
	from string
	data string // the offset of each entry, in two bytes, and then the entries
}

const offsetSize = 2

func sizeOf(entries []Entry) (size int) {
	for _, e := range entries {
		size += offsetSize + len(e)
	}
	return size
}

func newPage(from string, entries []Entry) page {
	data := make([]byte, offsetSize*len(entries), sizeOf(entries))
	for i, e := range entries {
		binary.LittleEndian.PutUint16(data[offsetSize*i:], uint16(len(data)))
		data = append(data, e...)
	}
	return page{from, text(data)}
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

// find returns the position that the key has or would have, and its entry.
func (p page) find(key string) (int, Entry) {
	var room [KeyRoom]byte
	id, hasID := leadingID(key)
	i, there := sort.Find(p.len(), func(i int) int {
		e := p.entry(i)
		if hasID && e[0] == newID { // UUIDs have the order of their bytes, and most keys differ in the one that they begin with
			if order := strings.Compare(text(id[:]), string(e[1:1+idBytes])); order != 0 {
				return order
			}
		}
		return strings.Compare(key, text(e.AppendKey(room[:0])))
	})
	if !there {
		return i, ""
	}
	return i, p.entry(i)
}

// each yields the entries from a position on, and reports whether more are wanted.
func (p page) each(from int, yield func(Entry) bool) bool {
	for i := from; i < p.len(); i++ {
		if !yield(p.entry(i)) {
			return false
		}
	}
	return true
}

// text is the bytes as a string, without a copy. They must not change while it is in use.
func text(data []byte) string { return unsafe.String(unsafe.SliceData(data), len(data)) }
