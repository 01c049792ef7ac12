package fsm

import (
	"iter"
	"reflect"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm/packed"
)

// table is an ordered set of rows of one type. It keeps them encoded, and decodes those that are read. A clone costs a few
// allocations however large the table is; whoever writes next copies the pages that it touches.
type table[R any] struct {
	*schema[R]
	rows    *packed.Map
	indexes []index
	tally   tally
	version uint64    // tables of a schema that have the same version have the same rows
	frozen  *table[R] // a clone for readers; nil after a change
}

func newTable[R any](name Table, key func(*R) string, by ...func(*R) string) *table[R] {
	t := &table[R]{schema: &schema[R]{name: name, key: key, indexed: by, layout: layoutOf(reflect.TypeFor[R]())}, rows: packed.New()}
	for range by {
		t.indexes = append(t.indexes, index{packed.New()})
	}
	return t
}

// countedBy gives a new table a tally.
func (t *table[R]) countedBy(key func(*R) string) *table[R] {
	t.counted, t.tally = key, newTally()
	return t
}

// ownedBy makes a change of a row settle the running tasks of its owner.
func (t *table[R]) ownedBy(owner func(*R) string) *table[R] {
	t.owner = owner
	return t
}

// records counts the rows of a new table, and the bytes of their metadata, in their project's Footprint.
func (t *table[R]) records(project func(*R) cairn.ProjectID, bytes func(*R) int) *table[R] {
	t.weight = bytes
	return t.countedBy(func(row *R) string { return string(project(row)) })
}

// purpose says what a clone is for. Readers share the clone of a table until it changes, and most entries change few tables.
type purpose bool

const (
	toRead  purpose = false
	toWrite purpose = true
)

func (t *table[R]) clone(use purpose) *table[R] {
	if use == toRead {
		if t.frozen == nil {
			t.frozen = t.clone(toWrite)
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

// get returns the row of the key, or nil.
func (t *table[R]) get(key string) *R {
	if t.len() == 0 {
		return nil
	}
	if known := t.slot(key).Load(); known != nil && known.seenIn.Load() == t.version && known.key == key {
		return &known.row
	}
	return t.row(key, t.rows.Get(key))
}

// row decodes the entry that the key has; "" is nil.
func (t *table[R]) row(key string, e packed.Entry) *R {
	if e == "" {
		return nil
	}
	slot := t.slot(key)
	known := slot.Load()
	if known == nil || known.entry != e {
		known = t.unpack(e)
		slot.Store(known)
	}
	known.seenIn.Store(t.version)
	return &known.row
}

// all yields the rows whose key starts with prefix, in order of key.
func (t *table[R]) all(prefix string) iter.Seq[*R] { return t.allFrom(prefix, prefix) }

// allFrom is all without the keys before from.
func (t *table[R]) allFrom(prefix, from string) iter.Seq[*R] {
	return func(yield func(*R) bool) {
		for e := range t.rows.From(max(prefix, from)) {
			if key := e.Key(); !strings.HasPrefix(key, prefix) || !yield(t.row(key, e)) {
				return
			}
		}
	}
}

// by yields the rows whose key in the n-th index starts with prefix, in order of that key.
func (t *table[R]) by(n int, prefix string) iter.Seq[*R] { return t.byFrom(n, prefix, prefix) }

// byFrom is by without the keys before from.
func (t *table[R]) byFrom(n int, prefix, from string) iter.Seq[*R] {
	return func(yield func(*R) bool) {
		for e := range t.indexes[n].entries.From(max(prefix, from)) {
			if key, primary := splitIndexEntry(e); !strings.HasPrefix(key, prefix) || !yield(t.get(primary)) {
				return
			}
		}
	}
}

// first returns the first row of a sequence, or nil.
func first[R any](seq iter.Seq[*R]) *R {
	for r := range seq {
		return r
	}
	return nil
}

// replace gives the key the entry of a row, or removes the key if they are "" and nil. It returns the entry that the key had.
func (t *table[R]) replace(key string, next packed.Entry, to *R) (old packed.Entry) {
	if old = t.rows.Replace(key, next); old == next {
		return old
	}
	if len(t.indexes) > 0 || t.counted != nil {
		from := t.row(key, old)
		for i, keyIn := range t.indexed {
			t.indexes[i].move(key, keyOf(keyIn, from), keyOf(keyIn, to))
		}
		t.tally.move(t.countOf(from), t.countOf(to))
	}
	t.frozen, t.version = nil, t.versions.Add(1)
	return old
}

func keyOf[R any](key func(*R) string, row *R) string {
	if key == nil || row == nil {
		return ""
	}
	return key(row)
}
