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
	key  string
	rows int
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

// move counts a row under another key; "" is none.
func (t tally) move(from, to string) {
	if from != to {
		t.add(from, -1)
		t.add(to, 1)
	}
}

func (t tally) add(key string, rows int) {
	if key == "" {
		return
	}
	if old, _ := t.counts.Get(count{key: key}); old.rows+rows == 0 {
		t.counts.Delete(old)
	} else {
		t.counts.ReplaceOrInsert(count{key, old.rows + rows})
	}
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
