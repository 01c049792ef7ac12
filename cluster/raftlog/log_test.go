package raftlog

import (
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"pgregory.net/rapid"

	"github.com/cairn-storage/cairn"
)

func must(t rapid.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func openLog(t rapid.TB, dir string, upgraded bool) *Log {
	t.Helper()
	l, err := Open(dir, func() bool { return upgraded })
	must(t, err)
	return l
}

func newEntry(index, term uint64, size int) *raft.Log {
	return &raft.Log{
		Index: index, Term: term, Type: raft.LogType(index % 3), AppendedAt: time.Unix(int64(term), 0),
		Data: bytes.Repeat([]byte{byte(index + term)}, size), Extensions: []byte{byte(term)},
	}
}

// appendNewEntries appends n entries, one per write, and returns them.
func appendNewEntries(t rapid.TB, l *Log, n uint64) (added []*raft.Log) {
	t.Helper()
	last, err := l.LastIndex()
	must(t, err)
	for i := range n {
		added = append(added, newEntry(last+1+i, 1, 100))
		must(t, l.StoreLog(added[i]))
	}
	return added
}

func readAllEntries(t rapid.TB, l raft.LogStore) (all []*raft.Log) {
	t.Helper()
	first, err := l.FirstIndex()
	must(t, err)
	last, err := l.LastIndex()
	must(t, err)
	for index := max(first, 1); index <= last; index++ {
		all = append(all, new(raft.Log))
		must(t, l.GetLog(index, all[len(all)-1]))
	}
	for _, outside := range []uint64{first - 1, last + 1} {
		// Compare with != instead of errors.Is, because Raft does not unwrap this error.
		if err := l.GetLog(outside, new(raft.Log)); err != raft.ErrLogNotFound {
			t.Fatalf("entry %d of a log from %d to %d: %v", outside, first, last, err)
		}
	}
	return all
}

func equalEntries(a, b []*raft.Log) bool {
	return slices.EqualFunc(a, b, func(a, b *raft.Log) bool {
		return a.Index == b.Index && a.Term == b.Term && a.Type == b.Type && a.AppendedAt.Equal(b.AppendedAt) &&
			bytes.Equal(a.Data, b.Data) && bytes.Equal(a.Extensions, b.Extensions)
	})
}

// faultInjector fails random writes to the real files. A failed write may or may not have reached
// the disk.
type faultInjector struct {
	database
	file durableFile
	t    *rapid.T
}

func (f faultInjector) shouldFail() bool { return rapid.IntRange(0, 7).Draw(f.t, "fault") == 5 }

func (f faultInjector) writeOrFail(write func() error) error {
	if !f.shouldFail() {
		return write()
	}
	if rapid.Bool().Draw(f.t, "written") {
		must(f.t, write())
	}
	return syscall.EIO
}

func (f faultInjector) StoreLogs(entries []*raft.Log) error {
	return f.writeOrFail(func() error { return f.database.StoreLogs(entries) })
}

func (f faultInjector) SetUint64(key []byte, value uint64) error {
	return f.writeOrFail(func() error { return f.database.SetUint64(key, value) })
}

func (f faultInjector) DeleteRange(from, to uint64) error {
	return f.writeOrFail(func() error { return f.database.DeleteRange(from, to) })
}

// WriteAt corrupts one byte of a failing write. If that byte is padding, the record stays valid.
func (f faultInjector) WriteAt(data []byte, offset int64) (int, error) {
	if !f.shouldFail() {
		return f.file.WriteAt(data, offset)
	}
	torn := slices.Clone(data)
	torn[rapid.IntRange(0, len(data)-1).Draw(f.t, "torn")]++
	_, err := f.file.WriteAt(torn, offset)
	must(f.t, err)
	return 0, syscall.EIO
}

// logModel pairs a log with its expected contents.
type logModel struct {
	dir     string
	log     *Log
	term    uint64
	want    []*raft.Log
	unknown [][]*raft.Log // other contents that the log may have, if a failed write reached the disk
}

func (h *logModel) reopenLog(t *rapid.T) {
	must(t, h.log.Close())
	h.log = openLog(t, h.dir, true)
	h.log.database = faultInjector{database: h.log.database, t: t}
	h.log.journal.file = struct {
		io.WriterAt
		io.Closer
	}{faultInjector{file: h.log.journal.file, t: t}, h.log.journal.file}
}

func (h *logModel) storeRandomEntries(t *rapid.T) {
	h.term++
	next := 1000 * h.term // An empty log continues at an arbitrary index, as after a snapshot.
	if len(h.want) > 0 {
		next = h.want[len(h.want)-1].Index + 1
	}
	var entries []*raft.Log
	for i, size := range rapid.SliceOfN(rapid.SampledFrom([]int{0, 100, 300, 4050, 4051, 9000, journalSize / 3}), 1, 3).Draw(t, "sizes") {
		entries = append(entries, newEntry(next+uint64(i), h.term, size))
	}
	if after := slices.Concat(h.want, entries); h.log.StoreLogs(entries) == nil {
		h.want, h.unknown = after, nil
	} else {
		h.unknown = append(h.unknown, after)
	}
}

func (h *logModel) deleteRandomRange(t *rapid.T) {
	if len(h.want) == 0 {
		return
	}
	at := rapid.IntRange(0, len(h.want)-1).Draw(t, "at")
	gone, after := h.want[at:], h.want[:at]
	if rapid.Bool().Draw(t, "oldest") {
		gone, after = h.want[:at+1], h.want[at+1:]
	}
	if h.log.DeleteRange(gone[0].Index, gone[len(gone)-1].Index) == nil {
		h.want, h.unknown = after, nil
	} else {
		h.unknown = append(h.unknown, after)
	}
}

func (h *logModel) checkContents(t *rapid.T) {
	got := readAllEntries(t, h.log)
	if !equalEntries(got, h.want) && !slices.ContainsFunc(h.unknown, func(other []*raft.Log) bool { return equalEntries(got, other) }) {
		t.Fatalf("has %d entries, which are not the %d acknowledged ones", len(got), len(h.want))
	}
	if len(h.unknown) > 0 && !h.log.journal.isFull() {
		t.Fatal("the journal accepts entries after a write with an unknown outcome")
	}
	h.want = got
}

// TestLogSurvivesFaultsAndRestarts injects random write failures and restarts. The log must retain
// every acknowledged entry and no deleted entry.
func TestLogSurvivesFaultsAndRestarts(t *testing.T) {
	dir := t.TempDir()
	rapid.Check(t, func(t *rapid.T) {
		must(t, errors.Join(os.RemoveAll(dir), os.Mkdir(dir, 0o700)))
		h := &logModel{dir: dir, log: openLog(t, dir, true)}
		defer func() { must(t, h.log.Close()) }()
		h.want = appendNewEntries(t, h.log, 2)
		h.reopenLog(t)
		t.Repeat(map[string]func(*rapid.T){
			"append": h.storeRandomEntries, "append more": h.storeRandomEntries, "store": h.storeRandomEntries, "delete": h.deleteRandomRange, "restart": h.reopenLog, "": h.checkContents,
		})
	})
}

func TestDeleteRangeRemovesLongLogPrefix(t *testing.T) {
	l := openLog(t, t.TempDir(), true)
	defer l.Close()
	want := appendNewEntries(t, l, 1)
	for index := uint64(2); index < 3*deleteStep; index++ {
		want = append(want, newEntry(index, 1, 1))
	}
	must(t, l.StoreLogs(want[1:]))
	must(t, l.DeleteRange(1, 2*deleteStep+1))
	if got := readAllEntries(t, l); !equalEntries(got, want[2*deleteStep+1:]) {
		t.Errorf("%d entries are left", len(got))
	}
}

func TestJournalToleratesOnlyTornLastRecord(t *testing.T) {
	flip := func(at int) func(string) error {
		return func(path string) error {
			data, err := os.ReadFile(path)
			must(t, err)
			data[at]++
			return os.WriteFile(path, data, 0o600)
		}
	}
	for name, c := range map[string]struct {
		damage func(journal string) error
		left   int
		err    error
	}{
		"the last record is torn":      {damage: flip(2*pageSize + 50), left: 3},
		"the last record is cut short": {damage: func(path string) error { return os.Truncate(path, 2*pageSize+50) }, left: 3},
		"an earlier record is damaged": {damage: flip(pageSize + 50), err: cairn.ErrCorrupt},
		"a length is damaged":          {damage: flip(checksumSize), err: cairn.ErrCorrupt},
		"the journal is gone":          {damage: os.Remove, err: fs.ErrNotExist},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			l := openLog(t, dir, true)
			want := appendNewEntries(t, l, 4)
			must(t, errors.Join(l.Close(), c.damage(filepath.Join(dir, journalFile))))
			l, err := Open(dir, l.upgraded)
			if !errors.Is(err, c.err) {
				t.Fatalf("opens with %v, want %v", err, c.err)
			}
			if err == nil {
				defer l.Close()
				if got := readAllEntries(t, l); !equalEntries(got, want[:c.left]) {
					t.Errorf("%d entries are left, want %d", len(got), c.left)
				}
			}
		})
	}
}

// unpackTestdata decompresses files from testdata into a new directory.
func unpackTestdata(t *testing.T, format string, names ...string) string {
	t.Helper()
	dir := t.TempDir()
	for _, name := range names {
		packed, err := os.ReadFile(filepath.Join("testdata", format, name+".gz"))
		must(t, err)
		reader, err := gzip.NewReader(bytes.NewReader(packed))
		must(t, err)
		data, err := io.ReadAll(reader)
		must(t, errors.Join(err, os.WriteFile(filepath.Join(dir, name), data, 0o600)))
	}
	return dir
}

// readAsFormat1 reads a log as release 0.1.0 does.
func readAsFormat1(t *testing.T, dir string) ([]*raft.Log, error) {
	t.Helper()
	store, err := OpenDatabase(filepath.Join(dir, format1File))
	if err != nil {
		return nil, err
	}
	return readAllEntries(t, store), store.Close()
}

// TestMigrationToFormat2 starts from the log of a killed server of release 0.1.0.
func TestMigrationToFormat2(t *testing.T) {
	// Each case lists the files that an interrupted migration left next to the renamed database.
	for name, left := range map[string]map[string]string{
		"without a crash":         nil,
		"crash after the rename":  {},
		"crash within the notice": {format1File: ""},
		"crash before the seed":   {format1File: format2Notice, journalFile: ""},
	} {
		t.Run(name, func(t *testing.T) {
			dir := unpackTestdata(t, "format1", format1File)
			want, err := readAsFormat1(t, dir)
			must(t, err)
			l := openLog(t, dir, false)
			want = append(want, appendNewEntries(t, l, 3)...)
			must(t, l.Close())
			if got, err := readAsFormat1(t, dir); err != nil || !equalEntries(got, want) || len(got) <= 3 {
				t.Fatalf("before all nodes are upgraded, the first release reads %d of %d entries: %v", len(got), len(want), err)
			}
			if left != nil {
				must(t, os.Rename(filepath.Join(dir, format1File), filepath.Join(dir, databaseFile)))
			}
			for name, text := range left {
				must(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
			}
			l = openLog(t, dir, true)
			want = append(want, appendNewEntries(t, l, 3)...)
			must(t, l.Close())
			if _, err := readAsFormat1(t, dir); err == nil {
				t.Error("the first release opens a log whose newest entries it cannot see")
			}
			l = openLog(t, dir, false)
			defer l.Close()
			if got := readAllEntries(t, l); !equalEntries(got, want) || len(l.recent) != 2 {
				t.Errorf("has %d of %d entries, %d of them in the journal", len(got), len(want), len(l.recent))
			}
		})
	}
}

// TestReadsFormat2Files reads stored files of format 2, to detect accidental format changes.
func TestReadsFormat2Files(t *testing.T) {
	l := openLog(t, unpackTestdata(t, "format2", databaseFile, journalFile), false)
	defer l.Close()
	if got := readAllEntries(t, l); !equalEntries(got, []*raft.Log{newEntry(1, 1, 100), newEntry(2, 1, 100), newEntry(3, 1, 100)}) {
		t.Errorf("has %d other entries", len(got))
	}
}
