package fsm

import (
	"reflect"
	"strings"
	"sync/atomic"
	"unsafe"

	"github.com/cespare/xxhash/v2"

	"github.com/cairn-storage/cairn/fsm/packed"
)

// schema is what all clones of a table have in common: what its rows are, and those that were read last.
type schema[R any] struct {
	name    Table
	key     func(*R) string
	indexed []func(*R) string // the row's key in each index; "" leaves it out
	counted func(*R) string   // its key in the tally; may be nil
	weight  func(*R) int      // its bytes in the tally; may be nil
	owner   func(*R) string   // the share or group snapshot whose tasks depend on the row; may be nil
	layout  *layout

	versions atomic.Uint64 // counts the changes of all clones
	recent   [2048]atomic.Pointer[decoded[R]]
}

// decoded saves decoding a row again while its entry is the same, and searching for it while the whole table is.
type decoded[R any] struct {
	key    string
	entry  packed.Entry
	row    R
	seenIn atomic.Uint64 // a version of the table that has this entry
}

// countOf returns what a row counts for in the tally. The row may be nil.
func (s *schema[R]) countOf(row *R) count {
	c := count{key: keyOf(s.counted, row), rows: 1}
	if s.weight != nil && row != nil {
		c.bytes = s.weight(row)
	}
	return c
}

func (s *schema[R]) slot(key string) *atomic.Pointer[decoded[R]] {
	return &s.recent[xxhash.Sum64String(key)%uint64(len(s.recent))]
}

func (s *schema[R]) unpack(e packed.Entry) *decoded[R] {
	key, data := e.Unpack(make([]byte, 0, len(e)+packed.KeyRoom))
	d := &decoded[R]{key: shared(key), entry: packed.Entry(strings.Clone(string(e)))} // or it would keep its page alive
	if err := s.decode(data, &d.row); err != nil {
		panic(cause(err, "fsm: row %q of %s has changed in memory", key, s.name))
	}
	return d
}

// decode reads data into a zero row. The row's strings are parts of data, which must not change any more.
func (s *schema[R]) decode(data []byte, row *R) error {
	d := decoder{rest: data, shares: true}
	d.value(s.layout, reflect.ValueOf(row).Elem())
	return d.end()
}

// shared is the bytes as a string, without a copy.
func shared(data []byte) string { return unsafe.String(unsafe.SliceData(data), len(data)) }
