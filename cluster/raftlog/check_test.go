package raftlog

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	"pgregory.net/rapid"

	"github.com/cairn-storage/cairn"
)

// TestDamagedPagesNeverPanic corrupts bytes in the headers and elements of database pages. Either
// the database is rejected as corrupt, or bbolt can read and write it.
func TestDamagedPagesNeverPanic(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "db")
	store, err := OpenDatabase(path)
	must(t, err)
	const entries = 60
	var all []*raft.Log
	for i := range uint64(entries) {
		all = append(all, newEntry(i+1, 1, int(i%7)*900))
	}
	must(t, errors.Join(store.StoreLogs(all), store.SetUint64([]byte(seedKey), 1), store.Close()))
	intact, err := os.ReadFile(path)
	must(t, err)
	must(t, checkDatabase(path))
	size := os.Getpagesize()
	rapid.Check(t, func(t *rapid.T) {
		data := append([]byte(nil), intact...)
		for range 8 {
			page := rapid.IntRange(0, len(data)/size-1).Draw(t, "page")
			data[page*size+rapid.IntRange(0, 127).Draw(t, "offset")] ^= rapid.ByteMin(1).Draw(t, "bits")
		}
		must(t, os.WriteFile(path, data, 0o600))
		store, err := OpenDatabase(path)
		if errors.Is(err, cairn.ErrCorrupt) {
			return
		}
		must(t, err)
		defer store.Close()
		_, err = store.LastIndex()
		must(t, err)
		for i := range uint64(entries) {
			// Ignore the error, because the entry's contents may be damaged. Only a panic fails the
			// test.
			_ = store.GetLog(i+1, new(raft.Log))
		}
		must(t, store.StoreLog(newEntry(entries+1, 1, 10)))
	})
}
