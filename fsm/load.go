package fsm

import (
	"runtime"
	"slices"
	"strings"
	"sync"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm/packed"
)

// loader fills a new table from the rows of a snapshot.
type loader interface {
	// add takes the next rows, and may work on them after it has returned.
	add(rows [][]byte) error
	// finish returns the digest of all rows, and starts to build the indexes.
	finish(indexing *sync.WaitGroup) (digest uint64, err error)
}

// loading decodes batches of rows on all processors, and puts them into the table in their order.
type loading[R any] struct {
	*table[R]
	pending []chan batch // oldest first
	// Of the batches that are in the table:
	last     string
	digest   uint64
	unsorted [][][]indexed // for each index, what each batch has for it
}

// batch is what follows from some rows.
type batch struct {
	entries     []packed.Entry
	first, last string // keys
	indexed     [][]indexed
	counts      map[string]count
	digest      uint64
	err         error
}

// indexed is a row's entry in an index, before it is packed.
type indexed struct {
	key     string
	primary int
}

func (t *table[R]) load() loader {
	return &loading[R]{table: t, unsorted: make([][][]indexed, len(t.indexes))}
}

func (l *loading[R]) add(rows [][]byte) error {
	done := make(chan batch, 1)
	go func() { done <- l.prepare(rows) }()
	l.pending = append(l.pending, done)
	return l.collect(2 * runtime.GOMAXPROCS(0))
}

func (s *schema[R]) prepare(rows [][]byte) batch {
	b := batch{entries: make([]packed.Entry, len(rows)), indexed: make([][]indexed, len(s.indexed)), counts: make(map[string]count)}
	var row, zero R
	for i, data := range rows {
		row = zero
		if b.err = s.decode(data, &row); b.err != nil {
			break
		}
		key := s.key(&row)
		if i == 0 {
			b.first = key
		} else if b.err = inOrder(b.last, key); b.err != nil {
			break
		}
		b.last, b.entries[i] = key, packed.Pack(key, data)
		b.digest ^= rowHash(s.name, []byte(key), data)
		for n, keyIn := range s.indexed {
			if in := keyIn(&row); in != "" {
				b.indexed[n] = append(b.indexed[n], indexed{indexKey(in, key), len(key)})
			}
		}
		if s.counted != nil {
			c := s.countOf(&row)
			b.counts[c.key] = b.counts[c.key].plus(c)
		}
	}
	return b
}

func inOrder(before, key string) error {
	if before >= key {
		return cause(cairn.ErrCorrupt, "key %q comes after %q", key, before)
	}
	return nil
}

// collect takes batches into the table until only so many are pending.
func (l *loading[R]) collect(pending int) error {
	for ; len(l.pending) > pending; l.pending = l.pending[1:] {
		b := <-l.pending[0]
		if b.err == nil && l.len() > 0 {
			b.err = inOrder(l.last, b.first)
		}
		if b.err != nil {
			return cause(b.err, "a row of %s", l.name)
		}
		l.rows.Append(b.entries)
		l.last, l.digest = b.last, l.digest^b.digest
		for n := range b.indexed {
			l.unsorted[n] = append(l.unsorted[n], b.indexed[n])
		}
		for _, c := range b.counts {
			l.tally.add(c)
		}
	}
	return nil
}

func (l *loading[R]) finish(indexing *sync.WaitGroup) (uint64, error) {
	if err := l.collect(0); err != nil {
		return 0, err
	}
	for n, x := range l.indexes {
		parts := l.unsorted[n]
		indexing.Go(func() { x.fill(slices.Concat(parts...)) })
	}
	return l.digest, nil
}

func (x index) fill(all []indexed) {
	slices.SortFunc(all, func(a, b indexed) int { return strings.Compare(a.key, b.key) })
	var entries []packed.Entry
	for some := range slices.Chunk(all, 4096) {
		entries = entries[:0]
		for _, one := range some {
			entries = append(entries, indexEntry(one.key, one.primary))
		}
		x.entries.Append(entries)
	}
}
