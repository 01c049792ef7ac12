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
type schema struct {
	name      Table
	key       func(anyRow) string
	indexKeys []func(anyRow) string // returns the row's key in each index; "" omits the row
	tallyKey  func(anyRow) string   // returns the key under which the table counts the row; may be nil
	weight    func(anyRow) int      // returns the bytes that the row adds to its key's total; may be nil
	owner     func(anyRow) string   // returns the share or group snapshot whose tasks depend on the row; may be nil
	layout    *layout
	newRow    func() *cachedRow // allocates a zero row

	affectedCharges func(old, next anyRow) chargeSource // see ledgerCharges; may be nil

	versions atomic.Uint64 // source of unique version numbers for all clones
	cache    [2048]atomic.Pointer[cachedRow]
}

// cachedRow is a decoded row. It avoids decoding again while the row's entry is unchanged, and
// avoids the lookup while the whole table is unchanged.
type cachedRow struct {
	key    string
	entry  packed.Entry
	row    anyRow
	seenIn atomic.Uint64 // a version of the table in which this cached row is known to be current
}

// newCachedRow returns a cachedRow and its zero row in one allocation.
func newCachedRow[R any]() *cachedRow {
	both := new(struct {
		cached cachedRow
		row    R
	})
	both.cached.row = &both.row
	return &both.cached
}

// tallyContribution returns what a row adds to the table's per-key row and byte counts. The row may
// be nil.
func (s *schema) tallyContribution(row anyRow) count {
	c := count{key: rowKeyOrEmpty(s.tallyKey, row), rows: 1}
	if s.weight != nil && row != nil {
		c.bytes = s.weight(row)
	}
	return c
}

func (s *schema) cacheSlot(key string) *atomic.Pointer[cachedRow] {
	return &s.cache[xxhash.Sum64String(key)%uint64(len(s.cache))]
}

func (s *schema) decodeEntry(e packed.Entry) *cachedRow {
	key, data := e.Unpack(make([]byte, 0, len(e)+packed.KeyRoom))
	// Copy the entry, or the cache would keep its whole page alive.
	d := s.newRow()
	d.key, d.entry = unsafeString(key), packed.Entry(strings.Clone(string(e)))
	if err := s.decode(data, d.row); err != nil {
		panic(wrapf(err, "fsm: row %q of %s has changed in memory", key, s.name))
	}
	return d
}

// decode decodes data into a zero row. The row's strings alias data, which must not change
// afterwards.
func (s *schema) decode(data []byte, row anyRow) error {
	d := decoder{rest: data, zeroCopy: true}
	d.readValue(s.layout, reflect.ValueOf(row).Elem())
	return d.finish()
}

// unsafeString returns data as a string without copying it.
func unsafeString(data []byte) string { return unsafe.String(unsafe.SliceData(data), len(data)) }
