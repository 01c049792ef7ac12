package fsm

import (
	"iter"
	"strings"

	"github.com/cairn-storage/cairn/fsm/packed"
)

// anyRow is a pointer to a row of any type. A missing row is a nil interface, never a nil pointer.
type anyRow any

// rawTable is an ordered set of rows of one type. It stores rows encoded and decodes them on read.
// Cloning takes a few allocations regardless of size; the next writer copies the pages that it
// changes.
type rawTable struct {
	*schema
	rows    *packed.Map
	indexes []index
	tally   tally
	version uint64    // clones with equal versions have equal rows
	frozen  *rawTable // cached read-only clone; nil after a change
}

// cloneMode specifies whether a clone is for reading or writing. Readers share one clone of a table
// until it changes, and most log entries change few tables.
type cloneMode bool

const (
	forReading cloneMode = false
	forWriting cloneMode = true
)

func (t *rawTable) clone(mode cloneMode) *rawTable {
	if mode == forReading {
		if t.frozen == nil {
			t.frozen = t.clone(forWriting)
		}
		return t.frozen
	}
	c := &rawTable{schema: t.schema, version: t.version, tally: t.tally.clone(), rows: t.rows.Clone(), indexes: make([]index, len(t.indexes))}
	for i, x := range t.indexes {
		c.indexes[i] = index{x.entries.Clone()}
	}
	return c
}

func (t *rawTable) len() int { return t.rows.Len() }

// get returns the row with the primary key, or nil.
func (t *rawTable) get(key string) anyRow {
	if t.len() == 0 {
		return nil
	}
	if cached := t.cacheSlot(key).Load(); cached != nil && cached.seenIn.Load() == t.version && cached.key == key {
		return cached.row
	}
	return t.decodeCached(key, t.rows.Get(key))
}

// decodeCached returns the row that entry e of the key encodes, using the row cache. It returns nil
// if e is "".
func (t *rawTable) decodeCached(key string, e packed.Entry) anyRow {
	if e == "" {
		return nil
	}
	slot := t.cacheSlot(key)
	cached := slot.Load()
	if cached == nil || cached.entry != e {
		cached = t.decodeEntry(e)
		slot.Store(cached)
	}
	cached.seenIn.Store(t.version)
	return cached.row
}

// primaryKey selects the order of the primary key where the number of an index is expected.
const primaryKey = -1

// visit yields the rows whose key in index n starts with prefix, in the order of that index. It
// skips the keys that sort before the argument "from".
func (t *rawTable) visit(n int, prefix, from string, yield func(anyRow) bool) {
	if n == primaryKey {
		for e := range t.rows.From(max(prefix, from)) {
			if key := e.Key(); !strings.HasPrefix(key, prefix) || !yield(t.decodeCached(key, e)) {
				break
			}
		}
		return
	}
	for e := range t.indexes[n].entries.From(max(prefix, from)) {
		if key, primary := splitIndexEntry(e); !strings.HasPrefix(key, prefix) || !yield(t.get(primary)) {
			break
		}
	}
}

// scanKeys yields all primary keys in order, and reads no rows.
func (t *rawTable) scanKeys() iter.Seq[string] {
	return func(yield func(string) bool) {
		for e := range t.rows.From("") {
			if !yield(e.Key()) {
				return
			}
		}
	}
}

// lastInIndex returns the last row whose key in index n starts with group and a zero byte, or nil.
func (t *rawTable) lastInIndex(n int, group string) anyRow {
	key, primary := splitIndexEntry(t.indexes[n].entries.Before(group + "\x01"))
	if !strings.HasPrefix(key, group+"\x00") {
		return nil
	}
	return t.get(primary)
}

// scanIndexKeys is like scanIndex but yields primary keys, and reads no rows.
func (t *rawTable) scanIndexKeys(n int, prefix string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for e := range t.indexes[n].entries.From(prefix) {
			if key, primary := splitIndexEntry(e); !strings.HasPrefix(key, prefix) || !yield(primary) {
				return
			}
		}
	}
}

// replaceEntry stores the entry next under the key and updates the indexes. The argument "to" is
// the row that next encodes. If next is "" and "to" is nil, the key is removed. It returns the
// previous entry.
func (t *rawTable) replaceEntry(key string, next packed.Entry, to anyRow) (old packed.Entry) {
	if old = t.rows.Replace(key, next); old == next {
		return old
	}
	if len(t.indexes) > 0 || t.tallyKey != nil {
		from := t.decodeCached(key, old)
		for i, keyIn := range t.indexKeys {
			t.indexes[i].updateKey(key, rowKeyOrEmpty(keyIn, from), rowKeyOrEmpty(keyIn, to))
		}
		t.tally.replaceCount(t.tallyContribution(from), t.tallyContribution(to))
	}
	t.frozen, t.version = nil, t.versions.Add(1)
	return old
}

func rowKeyOrEmpty(key func(anyRow) string, row anyRow) string {
	if key == nil || row == nil {
		return ""
	}
	return key(row)
}
