package fsm

import (
	"iter"
	"reflect"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm/packed"
)

// table is a rawTable whose rows have the type R.
//
// It must have no methods, not even promoted ones: every package that can reach a View would compile
// each of them again for each row type. A generic function is compiled only where it is called.
type table[R any] struct{ raw *rawTable }

// getRow returns the row with the primary key, or nil.
func getRow[R any](t table[R], key string) *R { return asRow[R](t.raw.get(key)) }

// scanRows yields the rows whose primary key starts with prefix, in key order.
func scanRows[R any](t table[R], prefix string) iter.Seq[*R] {
	return scanFrom(t, primaryKey, prefix, prefix)
}

// scanIndex yields the rows whose key in index n starts with prefix, in the order of that index.
func scanIndex[R any](t table[R], n int, prefix string) iter.Seq[*R] {
	return scanFrom(t, n, prefix, prefix)
}

// scanFrom is like scanIndex but skips the keys that sort before the argument "from". The index n
// may be primaryKey.
func scanFrom[R any](t table[R], n int, prefix, from string) iter.Seq[*R] {
	return func(yield func(*R) bool) {
		t.raw.visit(n, prefix, from, func(row anyRow) bool { return yield(row.(*R)) })
	}
}

// firstRow returns the first row of a sequence, or nil.
func firstRow[R any](seq iter.Seq[*R]) *R {
	for r := range seq {
		return r
	}
	return nil
}

func asRow[R any](row anyRow) *R {
	if row == nil {
		return nil
	}
	return row.(*R)
}

func cloneTable[R any](t table[R], mode cloneMode) table[R] {
	return table[R]{t.raw.clone(mode)}
}

// A tableOption adds a feature to a new table with rows of type R.
type tableOption[R any] func(*rawTable)

// newTable returns an empty table with the given primary key.
func newTable[R any](name Table, key func(*R) string, options ...tableOption[R]) table[R] {
	t := &rawTable{rows: packed.New(), schema: &schema{name: name, key: forAnyRow(key), layout: layoutOf(reflect.TypeFor[R]()), newRow: newCachedRow[R]}}
	for _, option := range options {
		option(t)
	}
	return table[R]{t}
}

func forAnyRow[R, T any](f func(*R) T) func(anyRow) T {
	return func(row anyRow) T { return f(row.(*R)) }
}

// indexedBy gives a table one index for each key.
func indexedBy[R any](keys ...func(*R) string) tableOption[R] {
	return func(t *rawTable) {
		for _, key := range keys {
			t.indexKeys = append(t.indexKeys, forAnyRow(key))
			t.indexes = append(t.indexes, index{packed.New()})
		}
	}
}

// rowCountsByKey makes a table count its rows by the given key.
func rowCountsByKey[R any](key func(*R) string) tableOption[R] {
	return func(t *rawTable) { t.tallyKey, t.tally = forAnyRow(key), newTally() }
}

// taskOwnerKey sets the function that returns a row's owner, which is a share or group snapshot.
// Changing a row then re-evaluates that owner's running tasks.
func taskOwnerKey[R any](owner func(*R) string) tableOption[R] {
	return func(t *rawTable) { t.owner = forAnyRow(owner) }
}

// projectAccounting makes a table count its rows, and the size of their metadata, per project. See
// Footprint.
func projectAccounting[R any](project func(*R) cairn.ProjectID, bytes func(*R) int) tableOption[R] {
	return func(t *rawTable) {
		t.weight = forAnyRow(bytes)
		rowCountsByKey(func(row *R) string { return string(project(row)) })(t)
	}
}
