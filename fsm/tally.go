package fsm

import (
	"strings"

	"github.com/google/btree"
)

// tally counts the rows of a table by a key. Like an index it follows from the rows, so it is neither in the digest nor in snapshots. nil counts nothing.
type tally[R any] struct {
	key    func(*R) string
	counts *btree.BTreeG[count]
}

type count struct {
	key  string
	rows int
}

// countedBy gives a new table a tally.
func (t *table[R]) countedBy(key func(*R) string) *table[R] {
	t.tally = &tally[R]{key, btree.NewG(treeDegree, func(a, b count) bool { return a.key < b.key })}
	return t
}

func (t *tally[R]) clone() *tally[R] {
	if t == nil {
		return nil
	}
	return &tally[R]{t.key, t.counts.Clone()}
}

// replace counts next instead of old. Either may be nil.
func (t *tally[R]) replace(old, next *R) {
	if t == nil {
		return
	}
	if from, to := keyOf(t.key, old), keyOf(t.key, next); from != to {
		t.add(from, -1)
		t.add(to, 1)
	}
}

func (t *tally[R]) add(key string, rows int) {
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
func (t *tally[R]) sum(prefix string) (rows int) {
	t.counts.AscendGreaterOrEqual(count{key: prefix}, func(c count) bool {
		if !strings.HasPrefix(c.key, prefix) {
			return false
		}
		rows += c.rows
		return true
	})
	return rows
}
