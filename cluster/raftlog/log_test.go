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

func open(t rapid.TB, dir string, upgraded bool) *Log {
	t.Helper()
	l, err := Open(dir, func() bool { return upgraded })
	must(t, err)
	return l
}

func entry(index, term uint64, size int) *raft.Log {
	return &raft.Log{
		Index: index, Term: term, Type: raft.LogType(index % 3), AppendedAt: time.Unix(int64(term), 0),
		Data: bytes.Repeat([]byte{byte(index + term)}, size), Extensions: []byte{byte(term)},
	}
}

// grow stores n more entries, each by itself, and returns them.
func grow(t rapid.TB, l *Log, n uint64) (added []*raft.Log) {
	t.Helper()
	last, err := l.LastIndex()
	must(t, err)
	for i := range n {
		added = append(added, entry(last+1+i, 1, 100))
		must(t, l.StoreLog(added[i]))
	}
	return added
}

func contents(t rapid.TB, l raft.LogStore) (all []*raft.Log) {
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
		if err := l.GetLog(outside, new(raft.Log)); err != raft.ErrLogNotFound { // as Raft compares it
			t.Fatalf("entry %d of a log from %d to %d: %v", outside, first, last, err)
		}
	}
	return all
}

func same(a, b []*raft.Log) bool {
	return slices.EqualFunc(a, b, func(a, b *raft.Log) bool {
		return a.Index == b.Index && a.Term == b.Term && a.Type == b.Type && a.AppendedAt.Equal(b.AppendedAt) &&
			bytes.Equal(a.Data, b.Data) && bytes.Equal(a.Extensions, b.Extensions)
	})
}

// failing fails some writes to the real files, which may or may not have reached the disk.
type failing struct {
	database
	file durableFile
	t    *rapid.T
}

func (f failing) fails() bool { return rapid.IntRange(0, 7).Draw(f.t, "fault") == 5 }

func (f failing) try(write func() error) error {
	if !f.fails() {
		return write()
	}
	if rapid.Bool().Draw(f.t, "written") {
		must(f.t, write())
	}
	return syscall.EIO
}

func (f failing) StoreLogs(entries []*raft.Log) error {
	return f.try(func() error { return f.database.StoreLogs(entries) })
}

func (f failing) SetUint64(key []byte, value uint64) error {
	return f.try(func() error { return f.database.SetUint64(key, value) })
}

func (f failing) DeleteRange(from, to uint64) error {
	return f.try(func() error { return f.database.DeleteRange(from, to) })
}

// WriteAt garbles one byte of a write that fails. That may be in the padding, which leaves the record whole.
func (f failing) WriteAt(data []byte, offset int64) (int, error) {
	if !f.fails() {
		return f.file.WriteAt(data, offset)
	}
	torn := slices.Clone(data)
	torn[rapid.IntRange(0, len(data)-1).Draw(f.t, "torn")]++
	_, err := f.file.WriteAt(torn, offset)
	must(f.t, err)
	return 0, syscall.EIO
}

// history is a log, and what it has to contain.
type history struct {
	dir     string
	log     *Log
	term    uint64
	want    []*raft.Log
	unknown [][]*raft.Log // what it contains instead if a write that failed has reached the disk
}

func (h *history) restart(t *rapid.T) {
	must(t, h.log.Close())
	h.log = open(t, h.dir, true)
	h.log.database = failing{database: h.log.database, t: t}
	h.log.journal.file = struct {
		io.WriterAt
		io.Closer
	}{failing{file: h.log.journal.file, t: t}, h.log.journal.file}
}

func (h *history) store(t *rapid.T) {
	h.term++
	next := 1000 * h.term // as after a snapshot
	if len(h.want) > 0 {
		next = h.want[len(h.want)-1].Index + 1
	}
	var entries []*raft.Log
	for i, size := range rapid.SliceOfN(rapid.SampledFrom([]int{0, 100, 300, 4050, 4051, 9000, journalSize / 3}), 1, 3).Draw(t, "sizes") {
		entries = append(entries, entry(next+uint64(i), h.term, size))
	}
	if after := slices.Concat(h.want, entries); h.log.StoreLogs(entries) == nil {
		h.want, h.unknown = after, nil
	} else {
		h.unknown = append(h.unknown, after)
	}
}

func (h *history) delete(t *rapid.T) {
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

func (h *history) check(t *rapid.T) {
	got := contents(t, h.log)
	if !same(got, h.want) && !slices.ContainsFunc(h.unknown, func(other []*raft.Log) bool { return same(got, other) }) {
		t.Fatalf("has %d entries, which are not the %d acknowledged ones", len(got), len(h.want))
	}
	if len(h.unknown) > 0 && !h.log.journal.sealed() {
		t.Fatal("the journal takes entries after a write of unknown outcome")
	}
	h.want = got
}

// TestHistories: whichever writes fail, and whenever the process ends, the log has what it acknowledged, and nothing that it deleted.
func TestHistories(t *testing.T) {
	dir := t.TempDir()
	rapid.Check(t, func(t *rapid.T) {
		must(t, errors.Join(os.RemoveAll(dir), os.Mkdir(dir, 0o700)))
		h := &history{dir: dir, log: open(t, dir, true)}
		defer func() { must(t, h.log.Close()) }()
		h.want = grow(t, h.log, 2)
		h.restart(t)
		t.Repeat(map[string]func(*rapid.T){
			"append": h.store, "append more": h.store, "store": h.store, "delete": h.delete, "restart": h.restart, "": h.check,
		})
	})
}

func TestLongPrefixIsDeleted(t *testing.T) {
	l := open(t, t.TempDir(), true)
	defer l.Close()
	want := grow(t, l, 1)
	for index := uint64(2); index < 3*deleteStep; index++ {
		want = append(want, entry(index, 1, 1))
	}
	must(t, l.StoreLogs(want[1:]))
	must(t, l.DeleteRange(1, 2*deleteStep+1))
	if got := contents(t, l); !same(got, want[2*deleteStep+1:]) {
		t.Errorf("%d entries are left", len(got))
	}
}

func TestDamage(t *testing.T) {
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
			l := open(t, dir, true)
			want := grow(t, l, 4)
			must(t, errors.Join(l.Close(), c.damage(filepath.Join(dir, journalFile))))
			l, err := Open(dir, l.upgraded)
			if !errors.Is(err, c.err) {
				t.Fatalf("opens with %v, want %v", err, c.err)
			}
			if err == nil {
				defer l.Close()
				if got := contents(t, l); !same(got, want[:c.left]) {
					t.Errorf("%d entries are left, want %d", len(got), c.left)
				}
			}
		})
	}
}

// unpack copies compressed files of testdata to a new directory.
func unpack(t *testing.T, format string, names ...string) string {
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

// asReleased reads a log as the first release does.
func asReleased(t *testing.T, dir string) ([]*raft.Log, error) {
	t.Helper()
	store, err := OpenDatabase(filepath.Join(dir, firstFile))
	if err != nil {
		return nil, err
	}
	return contents(t, store), store.Close()
}

// TestMigration begins with the log of a server of commit d41cd92 that was killed.
func TestMigration(t *testing.T) {
	for name, left := range map[string]map[string]string{ // beside the renamed database
		"without a crash":         nil,
		"crash after the rename":  {},
		"crash within the notice": {firstFile: ""},
		"crash before the seed":   {firstFile: notice, journalFile: ""},
	} {
		t.Run(name, func(t *testing.T) {
			dir := unpack(t, "format1", firstFile)
			want, err := asReleased(t, dir)
			must(t, err)
			l := open(t, dir, false)
			want = append(want, grow(t, l, 3)...)
			must(t, l.Close())
			if got, err := asReleased(t, dir); err != nil || !same(got, want) || len(got) <= 3 {
				t.Fatalf("before all nodes are upgraded, the first release reads %d of %d entries: %v", len(got), len(want), err)
			}
			if left != nil {
				must(t, os.Rename(filepath.Join(dir, firstFile), filepath.Join(dir, databaseFile)))
			}
			for name, text := range left {
				must(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
			}
			l = open(t, dir, true)
			want = append(want, grow(t, l, 3)...)
			must(t, l.Close())
			if _, err := asReleased(t, dir); err == nil {
				t.Error("the first release opens a log whose newest entries it cannot see")
			}
			l = open(t, dir, false)
			defer l.Close()
			if got := contents(t, l); !same(got, want) || len(l.recent) != 2 {
				t.Errorf("has %d of %d entries, %d of them in the journal", len(got), len(want), len(l.recent))
			}
		})
	}
}

// TestFormat2 reads files that the first version with a journal wrote.
func TestFormat2(t *testing.T) {
	l := open(t, unpack(t, "format2", databaseFile, journalFile), false)
	defer l.Close()
	if got := contents(t, l); !same(got, []*raft.Log{entry(1, 1, 100), entry(2, 1, 100), entry(3, 1, 100)}) {
		t.Errorf("has %d other entries", len(got))
	}
}
