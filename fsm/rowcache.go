package fsm

import (
	"reflect"
	"strings"
	"sync/atomic"
	"unsafe"

	"github.com/cespare/xxhash/v2"

	"github.com/cairn-storage/cairn/fsm/packed"
)

// schema holds the state that all clones of a table share: the table's definition and a cache of
// recently decoded rows.
type schema[R any] struct {
	name      Table
	key       func(*R) string
	indexKeys []func(*R) string // returns the row's key in each index; "" omits the row
	tallyKey  func(*R) string   // returns the key under which the table counts the row; may be nil
	weight    func(*R) int      // returns the bytes that the row adds to its key's total; may be nil
	owner     func(*R) string   // returns the share or group snapshot whose tasks depend on the row; may be nil
	layout    *layout

	affectedCharges func(old, next *R) chargeSource // see withCharges; may be nil

	versions atomic.Uint64 // source of unique version numbers for all clones
	cache    [2048]atomic.Pointer[cachedRow[R]]
}

// cachedRow is a decoded row. It avoids decoding again while the row's entry is unchanged, and
// avoids the lookup while the whole table is unchanged.
type cachedRow[R any] struct {
	key    string
	entry  packed.Entry
	row    R
	seenIn atomic.Uint64 // a version of the table in which this cached row is known to be current
}

// tallyContribution returns what a row adds to the table's per-key row and byte counts. The row may
// be nil.
func (s *schema[R]) tallyContribution(row *R) count {
	c := count{key: rowKeyOrEmpty(s.tallyKey, row), rows: 1}
	if s.weight != nil && row != nil {
		c.bytes = s.weight(row)
	}
	return c
}

func (s *schema[R]) cacheSlot(key string) *atomic.Pointer[cachedRow[R]] {
	return &s.cache[xxhash.Sum64String(key)%uint64(len(s.cache))]
}

func (s *schema[R]) decodeEntry(e packed.Entry) *cachedRow[R] {
	key, data := e.Unpack(make([]byte, 0, len(e)+packed.KeyRoom))
	// Copy the entry, or the cache would keep its whole page alive.
	d := &cachedRow[R]{key: unsafeString(key), entry: packed.Entry(strings.Clone(string(e)))}
	if err := s.decode(data, &d.row); err != nil {
		panic(wrapf(err, "fsm: row %q of %s has changed in memory", key, s.name))
	}
	return d
}

// decode decodes data into a zero row. The row's strings alias data, which must not change
// afterwards.
func (s *schema[R]) decode(data []byte, row *R) error {
	d := decoder{rest: data, zeroCopy: true}
	d.readValue(s.layout, reflect.ValueOf(row).Elem())
	return d.finish()
}

// unsafeString returns data as a string without copying it.
func unsafeString(data []byte) string { return unsafe.String(unsafe.SliceData(data), len(data)) }
