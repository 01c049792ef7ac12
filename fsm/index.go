package fsm

import (
	"encoding/binary"

	"github.com/cairn-storage/cairn/fsm/packed"
)

// index is a secondary index of a table. Rows with equal index keys are ordered by primary key.
type index struct{ entries *packed.Map }

// indexKey joins a row's index key and primary key into the key of its index entry.
func indexKey(key, primary string) string { return key + "\x00" + primary }

// newIndexEntry packs the result of indexKey into an entry whose value is the length of the primary
// key.
func newIndexEntry(joined string, primaryLen int) packed.Entry {
	var buf [binary.MaxVarintLen64]byte
	return packed.Pack(joined, binary.AppendUvarint(buf[:0], uint64(primaryLen)))
}

func splitIndexEntry(e packed.Entry) (key, primary string) {
	if e == "" {
		return "", ""
	}
	var buf [packed.KeyRoom]byte
	text, value := e.Unpack(buf[:0])
	length, _ := binary.Uvarint(value)
	joined, at := string(text), len(text)-int(length)
	return joined[:at-1], joined[at:]
}

// first returns the lowest index key and its primary key. Both are "" if the index is empty.
func (x index) first() (key, primary string) { return splitIndexEntry(x.entries.First()) }

// last returns the highest index key and its primary key. Both are "" if the index is empty.
func (x index) last() (key, primary string) { return splitIndexEntry(x.entries.Last()) }

// updateKey changes the index key of a row. "" means that the row is not in the index.
func (x index) updateKey(primary, from, to string) {
	if from == to {
		return
	}
	if from != "" {
		x.entries.Replace(indexKey(from, primary), "")
	}
	if to != "" {
		joined := indexKey(to, primary)
		x.entries.Replace(joined, newIndexEntry(joined, len(primary)))
	}
}
