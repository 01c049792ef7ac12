package fsm

import (
	"reflect"
	"runtime"
	"slices"
	"strings"
	"sync"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm/packed"
)

// tableLoader fills an empty table with the rows of a state snapshot. It decodes batches of rows in
// parallel and inserts them in order.
type tableLoader struct {
	*rawTable
	pending []chan batch // batches that are being decoded, oldest first
	// last is the highest primary key inserted so far, and digest covers the inserted rows.
	last     string
	digest   uint64
	unsorted [][][]unpackedIndexEntry // index entries, by index and then by batch
}

// batch holds the table entries, index entries, counts and digest computed from consecutive rows.
type batch struct {
	entries     []packed.Entry
	first, last string // lowest and highest primary key
	indexed     [][]unpackedIndexEntry
	counts      map[string]count
	digest      uint64
	err         error
}

// unpackedIndexEntry is a row's index entry before it is packed.
type unpackedIndexEntry struct {
	key     string
	primary int
}

func (t *rawTable) newLoader() *tableLoader {
	return &tableLoader{rawTable: t, unsorted: make([][][]unpackedIndexEntry, len(t.indexes))}
}

// addRows accepts the next encoded rows. It may process them asynchronously.
func (l *tableLoader) addRows(rows [][]byte) error {
	done := make(chan batch, 1)
	go func() { done <- l.decodeBatch(rows) }()
	l.pending = append(l.pending, done)
	return l.insertBatches(2 * runtime.GOMAXPROCS(0))
}

func (s *schema) decodeBatch(rows [][]byte) batch {
	b := batch{entries: make([]packed.Entry, len(rows)), indexed: make([][]unpackedIndexEntry, len(s.indexKeys)), counts: make(map[string]count)}
	row := s.newRow().row
	for i, data := range rows {
		reflect.ValueOf(row).Elem().SetZero()
		if b.err = s.decode(data, row); b.err != nil {
			break
		}
		key := s.key(row)
		if i == 0 {
			b.first = key
		} else if b.err = checkKeyOrder(b.last, key); b.err != nil {
			break
		}
		b.last, b.entries[i] = key, packed.Pack(key, data)
		b.digest ^= rowHash(s.name, []byte(key), data)
		for n, keyIn := range s.indexKeys {
			if in := keyIn(row); in != "" {
				b.indexed[n] = append(b.indexed[n], unpackedIndexEntry{indexKey(in, key), len(key)})
			}
		}
		if s.tallyKey != nil {
			c := s.tallyContribution(row)
			b.counts[c.key] = b.counts[c.key].plus(c)
		}
	}
	return b
}

func checkKeyOrder(before, key string) error {
	if before >= key {
		return wrapf(cairn.ErrCorrupt, "key %q comes after %q", key, before)
	}
	return nil
}

// insertBatches inserts decoded batches into the table until at most maxPending remain.
func (l *tableLoader) insertBatches(maxPending int) error {
	for ; len(l.pending) > maxPending; l.pending = l.pending[1:] {
		b := <-l.pending[0]
		if b.err == nil && l.len() > 0 {
			b.err = checkKeyOrder(l.last, b.first)
		}
		if b.err != nil {
			return wrapf(b.err, "a row of %s", l.name)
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

// finish returns the digest of all rows and starts to build the indexes in the background.
func (l *tableLoader) finish(indexing *sync.WaitGroup) (uint64, error) {
	if err := l.insertBatches(0); err != nil {
		return 0, err
	}
	for n, x := range l.indexes {
		parts := l.unsorted[n]
		indexing.Go(func() { x.bulkLoad(slices.Concat(parts...)) })
	}
	return l.digest, nil
}

func (x index) bulkLoad(all []unpackedIndexEntry) {
	slices.SortFunc(all, func(a, b unpackedIndexEntry) int { return strings.Compare(a.key, b.key) })
	var entries []packed.Entry
	for chunk := range slices.Chunk(all, 4096) {
		entries = entries[:0]
		for _, one := range chunk {
			entries = append(entries, newIndexEntry(one.key, one.primary))
		}
		x.entries.Append(entries)
	}
}
