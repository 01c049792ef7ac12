package fsm

import (
	"encoding/binary"

	"github.com/cairn-storage/cairn/fsm/packed"
)

// index finds rows by something else than their primary key. Rows with the same key in the index are in order of their primary keys.
type index struct{ entries *packed.Map }

// indexKey is the key of a row's entry.
func indexKey(key, primary string) string { return key + "\x00" + primary }

// indexEntry packs what indexKey returned. The value says how long the primary key is.
func indexEntry(both string, primary int) packed.Entry {
	var room [binary.MaxVarintLen64]byte
	return packed.Pack(both, binary.AppendUvarint(room[:0], uint64(primary)))
}

func splitIndexEntry(e packed.Entry) (key, primary string) {
	if e == "" {
		return "", ""
	}
	var room [packed.KeyRoom]byte
	text, value := e.Unpack(room[:0])
	length, _ := binary.Uvarint(value)
	both, at := string(text), len(text)-int(length)
	return both[:at-1], both[at:]
}

// first returns the lowest key with its primary key; both are "" if there is none.
func (x index) first() (key, primary string) { return splitIndexEntry(x.entries.First()) }

// last returns the highest one.
func (x index) last() (key, primary string) { return splitIndexEntry(x.entries.Last()) }

// move changes the key of a row; "" is none.
func (x index) move(primary, from, to string) {
	if from == to {
		return
	}
	if from != "" {
		x.entries.Replace(indexKey(from, primary), "")
	}
	if to != "" {
		both := indexKey(to, primary)
		x.entries.Replace(both, indexEntry(both, len(primary)))
	}
}
