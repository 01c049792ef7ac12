package fsm

import (
	"strings"

	"github.com/google/btree"
)

// tally counts the rows of a table by key. Like an index, it is derived from the rows, so it is not
// part of the digest or of snapshots.
type tally struct {
	counts *btree.BTreeG[count] // row counts, ordered by key; nil if the table does not count its rows
}

type count struct {
	key   string // tally key; "" is not counted
	rows  int
	bytes int // total size of the rows' metadata
}

func newTally() tally {
	const degree = 16
	return tally{btree.NewG(degree, func(a, b count) bool { return a.key < b.key })}
}

func (t tally) clone() tally {
	if t.counts == nil {
		return t
	}
	return tally{t.counts.Clone()}
}

// replaceCount replaces a row's old contribution to the tally with its new one.
func (t tally) replaceCount(from, to count) {
	if from != to {
		t.add(count{from.key, -from.rows, -from.bytes})
		t.add(to)
	}
}

func (t tally) add(c count) {
	if c.key == "" {
		return
	}
	if sum := t.get(c.key).plus(c); sum.rows == 0 {
		t.counts.Delete(sum)
	} else {
		t.counts.ReplaceOrInsert(sum)
	}
}

// get returns the count for a key, or zero if no row has the key.
func (t tally) get(key string) count {
	c, _ := t.counts.Get(count{key: key})
	return c
}

func (c count) plus(more count) count {
	return count{more.key, c.rows + more.rows, c.bytes + more.bytes}
}

// countPrefix returns the number of rows whose key starts with prefix.
func (t tally) countPrefix(prefix string) (rows int) {
	t.counts.AscendGreaterOrEqual(count{key: prefix}, func(c count) bool {
		if !strings.HasPrefix(c.key, prefix) {
			return false
		}
		rows += c.rows
		return true
	})
	return rows
}
