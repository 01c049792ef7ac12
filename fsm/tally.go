package fsm

import (
	"strings"

	"github.com/google/btree"
)

// tally counts the rows of a table by a key. Like an index it follows from the rows, so it is neither in the digest nor in snapshots.
type tally struct {
	counts *btree.BTreeG[count] // nil in a table that counts nothing
}

type count struct {
	key   string // "" counts nothing
	rows  int
	bytes int // sum of the rows' weights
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

// move replaces what a row counts for.
func (t tally) move(from, to count) {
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

// get returns the count of a key; zero if no row has it.
func (t tally) get(key string) count {
	c, _ := t.counts.Get(count{key: key})
	return c
}

func (c count) plus(more count) count {
	return count{more.key, c.rows + more.rows, c.bytes + more.bytes}
}

// sum returns how many rows have a key that starts with prefix.
func (t tally) sum(prefix string) (rows int) {
	t.counts.AscendGreaterOrEqual(count{key: prefix}, func(c count) bool {
		if !strings.HasPrefix(c.key, prefix) {
			return false
		}
		rows += c.rows
		return true
	})
	return rows
}
