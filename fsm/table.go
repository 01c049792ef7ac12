package fsm

import (
	"iter"
	"reflect"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm/packed"
)

// table is an ordered set of rows of one type. It stores rows encoded and decodes them on read.
// Cloning takes a few allocations regardless of size; the next writer copies the pages that it
// changes.
type table[R any] struct {
	*schema[R]
	rows    *packed.Map
	indexes []index
	tally   tally
	version uint64    // clones with equal versions have equal rows
	frozen  *table[R] // cached read-only clone; nil after a change
}

func newTable[R any](name Table, key func(*R) string, by ...func(*R) string) *table[R] {
	t := &table[R]{schema: &schema[R]{name: name, key: key, indexKeys: by, layout: layoutOf(reflect.TypeFor[R]())}, rows: packed.New()}
	for range by {
		t.indexes = append(t.indexes, index{packed.New()})
	}
	return t
}

// withRowCountsByKey makes a new table count its rows by the given key.
func (t *table[R]) withRowCountsByKey(key func(*R) string) *table[R] {
	t.tallyKey, t.tally = key, newTally()
	return t
}

// withTaskOwner sets the function that returns a row's owner, which is a share or group snapshot.
// Changing a row then re-evaluates that owner's running tasks.
func (t *table[R]) withTaskOwner(owner func(*R) string) *table[R] {
	t.owner = owner
	return t
}

// withProjectAccounting makes a new table count its rows, and the size of their metadata, per
// project. See Footprint.
func (t *table[R]) withProjectAccounting(project func(*R) cairn.ProjectID, bytes func(*R) int) *table[R] {
	t.weight = bytes
	return t.withRowCountsByKey(func(row *R) string { return string(project(row)) })
}

// cloneMode specifies whether a clone is for reading or writing. Readers share one clone of a table
// until it changes, and most log entries change few tables.
type cloneMode bool

const (
	forReading cloneMode = false
	forWriting cloneMode = true
)

func (t *table[R]) clone(mode cloneMode) *table[R] {
	if mode == forReading {
		if t.frozen == nil {
			t.frozen = t.clone(forWriting)
		}
		return t.frozen
	}
	c := &table[R]{schema: t.schema, version: t.version, tally: t.tally.clone(), rows: t.rows.Clone(), indexes: make([]index, len(t.indexes))}
	for i, x := range t.indexes {
		c.indexes[i] = index{x.entries.Clone()}
	}
	return c
}

func (t *table[R]) len() int { return t.rows.Len() }

// get returns the row with the primary key, or nil.
func (t *table[R]) get(key string) *R {
	if t.len() == 0 {
		return nil
	}
	if cached := t.cacheSlot(key).Load(); cached != nil && cached.seenIn.Load() == t.version && cached.key == key {
		return &cached.row
	}
	return t.decodeCached(key, t.rows.Get(key))
}

// decodeCached returns the row that entry e of the key encodes, using the row cache. It returns nil
// if e is "".
func (t *table[R]) decodeCached(key string, e packed.Entry) *R {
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
	return &cached.row
}

// scan yields the rows whose primary key starts with prefix, in key order.
func (t *table[R]) scan(prefix string) iter.Seq[*R] { return t.scanFrom(prefix, prefix) }

// scanFrom is like scan but skips the keys that sort before the argument "from".
func (t *table[R]) scanFrom(prefix, from string) iter.Seq[*R] {
	return func(yield func(*R) bool) {
		for e := range t.rows.From(max(prefix, from)) {
			if key := e.Key(); !strings.HasPrefix(key, prefix) || !yield(t.decodeCached(key, e)) {
				return
			}
		}
	}
}

// scanKeys yields all primary keys in order, and reads no rows.
func (t *table[R]) scanKeys() iter.Seq[string] {
	return func(yield func(string) bool) {
		for e := range t.rows.From("") {
			if !yield(e.Key()) {
				return
			}
		}
	}
}

// scanIndex yields the rows whose key in index n starts with prefix, in the order of that index.
func (t *table[R]) scanIndex(n int, prefix string) iter.Seq[*R] {
	return t.scanIndexFrom(n, prefix, prefix)
}

// scanIndexFrom is like scanIndex but skips the keys that sort before the argument "from".
func (t *table[R]) scanIndexFrom(n int, prefix, from string) iter.Seq[*R] {
	return func(yield func(*R) bool) {
		for e := range t.indexes[n].entries.From(max(prefix, from)) {
			if key, primary := splitIndexEntry(e); !strings.HasPrefix(key, prefix) || !yield(t.get(primary)) {
				return
			}
		}
	}
}

// lastInIndex returns the last row whose key in index n starts with group and a zero byte, or nil.
func (t *table[R]) lastInIndex(n int, group string) *R {
	key, primary := splitIndexEntry(t.indexes[n].entries.Before(group + "\x01"))
	if !strings.HasPrefix(key, group+"\x00") {
		return nil
	}
	return t.get(primary)
}

// scanIndexKeys is like scanIndex but yields primary keys, and reads no rows.
func (t *table[R]) scanIndexKeys(n int, prefix string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for e := range t.indexes[n].entries.From(prefix) {
			if key, primary := splitIndexEntry(e); !strings.HasPrefix(key, prefix) || !yield(primary) {
				return
			}
		}
	}
}

// firstRow returns the first row of a sequence, or nil.
func firstRow[R any](seq iter.Seq[*R]) *R {
	for r := range seq {
		return r
	}
	return nil
}

// replaceEntry stores the entry next under the key and updates the indexes. The argument "to" is
// the row that next encodes. If next is "" and "to" is nil, the key is removed. It returns the
// previous entry.
func (t *table[R]) replaceEntry(key string, next packed.Entry, to *R) (old packed.Entry) {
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

func rowKeyOrEmpty[R any](key func(*R) string, row *R) string {
	if key == nil || row == nil {
		return ""
	}
	return key(row)
}
