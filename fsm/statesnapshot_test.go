package fsm

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"testing"
	"testing/iotest"

	"github.com/cespare/xxhash/v2"

	"github.com/cairn-storage/cairn"
)

// TestRestoreV1Snapshot restores a stream that the first release wrote. If it fails, nodes could
// not read their own snapshots after an upgrade: raise streamVersion and keep reading the old
// format.
func TestRestoreV1Snapshot(t *testing.T) {
	text, err := os.ReadFile(filepath.Join("testdata", "snapshot-v1.hex"))
	if err != nil {
		t.Fatal(err)
	}
	old, err := hex.DecodeString(string(bytes.ReplaceAll(text, []byte("\n"), nil)))
	if err != nil {
		t.Fatal(err)
	}
	m := New()
	if err := m.Restore(bytes.NewReader(old)); err != nil {
		t.Fatal(err)
	}
	checkMachineInvariants(t, m)
	if got := snapshotBytes(t, m); !bytes.Equal(got, old) {
		t.Errorf("the same state is now written as\n%s", formatHexLines(got))
	}
	if fresh := snapshotBytes(t, newSmallMachine(t)); !bytes.Equal(fresh, old) {
		t.Errorf("the same commands now lead to another state:\n%s", formatHexLines(fresh))
	}
}

func formatHexLines(data []byte) string {
	var out bytes.Buffer
	for text := hex.EncodeToString(data); text != ""; {
		n := min(len(text), 120)
		fmt.Fprintln(&out, text[:n])
		text = text[n:]
	}
	return out.String()
}

// TestRestoreRejectsDamagedStream checks that a truncated, corrupted, extended or outdated stream
// leaves the state unchanged.
func TestRestoreRejectsDamagedStream(t *testing.T) {
	t.Parallel()
	good := snapshotBytes(t, newSmallMachine(t))
	m := New()
	mustApply(t, m, &CreateUser{cairn.User{Name: "keep", Role: cairn.UserAdmin}})
	before := m.View()
	expectRejected := func(what string, r io.Reader, want error) {
		t.Helper()
		err := m.Restore(r)
		if !errors.Is(err, want) {
			t.Errorf("%s: %v, want %v", what, err, want)
		}
		if m.View() != before {
			t.Fatalf("%s: the state has changed", what)
		}
	}
	for n := range good {
		expectRejected(fmt.Sprintf("truncated after %d bytes", n), bytes.NewReader(good[:n]), cairn.ErrCorrupt)
		bad := bytes.Clone(good)
		bad[n] ^= 1
		if err := m.Restore(bytes.NewReader(bad)); err == nil {
			t.Fatalf("bit changed in byte %d: restored", n)
		}
		if m.View() != before {
			t.Fatalf("bit changed in byte %d: the state has changed", n)
		}
	}
	expectRejected("trailing byte", bytes.NewReader(append(bytes.Clone(good), 0)), cairn.ErrCorrupt)
	expectRejected("read error in the middle", io.MultiReader(bytes.NewReader(good[:100]), iotest.ErrReader(os.ErrDeadlineExceeded)), os.ErrDeadlineExceeded)
	expectRejected("read error at the end", io.MultiReader(bytes.NewReader(good), iotest.ErrReader(os.ErrDeadlineExceeded)), os.ErrDeadlineExceeded)
	other := bytes.Clone(good)
	other[len(streamMagic)] = 2
	expectRejected("another version", bytes.NewReader(other), cairn.ErrUpgrade)
	expectRejected("an earlier state", bytes.NewReader(snapshotBytes(t, New())), cairn.ErrPrecondition)
}

// TestRestoreValidatesContent modifies streams and repairs their checksum, to exercise the checks
// of row count, digest, tables and rows.
func TestRestoreValidatesContent(t *testing.T) {
	good := snapshotBytes(t, newSmallMachine(t))
	trailer := len(good) - 1 - 8 - 8 - 8
	fixChecksum := func(data []byte) []byte {
		body := data[:len(data)-8]
		return binary.BigEndian.AppendUint64(bytes.Clone(body), xxhash.Sum64(body))
	}
	row := func(table string, value ...byte) []byte {
		out := append([]byte{byte(len(table))}, table...)
		out = binary.BigEndian.AppendUint64(out, uint64(len(value)))
		return append(out, value...)
	}
	insert := func(more []byte) []byte {
		return fixChecksum(append(append(bytes.Clone(good[:trailer]), more...), good[trailer:]...))
	}
	count, digest := bytes.Clone(good), bytes.Clone(good)
	count[trailer+8]++
	digest[trailer+16]++
	huge := append([]byte{8}, "requests"...)
	huge = binary.BigEndian.AppendUint64(huge, 1<<62)
	for _, c := range []struct {
		name string
		data []byte
		want error
	}{
		{"wrong row count", fixChecksum(count), cairn.ErrCorrupt},
		{"wrong digest", fixChecksum(digest), cairn.ErrCorrupt},
		{"a table of a later version", insert(row("wormholes", 0xc0)), cairn.ErrUpgrade},
		{"row of the wrong type", insert(row("requests", 0xa1, 'x')), cairn.ErrCorrupt},
		{"row with invalid msgpack", insert(row("requests", 0xc1)), cairn.ErrCorrupt},
		{"a row of a later version", insert(row("requests", 0x99, 0xa1, 'z', 1, 1, 0xa0, 0xa0, 0xa0, 0xa0, 1, 1)), cairn.ErrUpgrade},
		{"duplicate table", insert(row("provisioned", 0x92, 0xa1, 'a', 0x01)), cairn.ErrCorrupt},
		{"oversized row length", insert(huge), cairn.ErrCorrupt},
	} {
		if err := New().Restore(bytes.NewReader(c.data)); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", c.name, err, c.want)
		}
	}
}

// TestSnapshotIsImmutable checks that a snapshot is unaffected by entries that are applied after it
// was taken.
func TestSnapshotIsImmutable(t *testing.T) {
	m := newSmallMachine(t)
	want := snapshotBytes(t, m)
	frozen := m.Snapshot()
	index := frozen.Index()
	mustApply(t, m, &DeleteSnapshot{ID: "p1"})
	for i := range 200 {
		mustApply(t, m, newCreateShareCommand(fmt.Sprintf("more%d", i), 1))
	}
	var got bytes.Buffer
	if _, err := frozen.WriteTo(&got); err != nil || !bytes.Equal(got.Bytes(), want) || frozen.Index() != index {
		t.Errorf("later entries changed the snapshot: %v", err)
	}
}

func TestWriteToReportsErrors(t *testing.T) {
	_, err := newSmallMachine(t).Snapshot().WriteTo(failingWriter{})
	if !errors.Is(err, os.ErrClosed) {
		t.Errorf("%v, want %v", err, os.ErrClosed)
	}
}

type failingWriter struct{}

func (failingWriter) Write([]byte) (int, error) { return 0, os.ErrClosed }

// FuzzRestore checks that no stream makes Restore panic or apply part of it, and that an accepted
// stream is written back byte for byte.
func FuzzRestore(f *testing.F) {
	f.Add(snapshotBytes(f, New()))
	f.Add(snapshotBytes(f, newSmallMachine(f)))
	f.Fuzz(func(t *testing.T, data []byte) {
		m := New()
		before := m.View()
		if err := m.Restore(bytes.NewReader(data)); err != nil {
			if m.View() != before {
				t.Fatal("a rejected stream changed the state")
			}
			return
		}
		if !bytes.Equal(snapshotBytes(t, m), data) {
			t.Fatal("a restored state is written differently")
		}
	})
}
