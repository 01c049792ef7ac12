package archive_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/archive"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
	"github.com/cairn-storage/cairn/drivers/tree"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func open(t *testing.T, path string) *tree.Dir {
	t.Helper()
	dir, err := tree.Open(unix.AT_FDCWD, path)
	must(t, err)
	t.Cleanup(dir.Release)
	return dir
}

// newTree makes a directory whose deep contents are removed with the test.
func newTree(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "tree")
	must(t, os.Mkdir(path, 0o755))
	t.Cleanup(func() { must(t, tree.Remove(context.WithoutCancel(t.Context()), unix.AT_FDCWD, path, tree.Freely)) })
	return path
}

// TestReplay makes one tree of another one and of streams: first of everything, then of what has changed.
func TestReplay(t *testing.T) {
	for version := 1; version <= archive.Version; version++ {
		from, to := newTree(t), newTree(t)
		must(t, drivertest.Tree{}.Fill(from, "one"))
		replay(t, archive.Diff{Tree: open(t, from)}, to, archive.Label{Tree: "one"}, version)
		before := newTree(t)
		must(t, drivertest.Tree{}.Fill(before, "one"))
		must(t, drivertest.Tree{}.Fill(from, "two"))
		replay(t, archive.Diff{Tree: open(t, from), Base: open(t, before)}, to, archive.Label{Tree: "two", Base: "one"}, version)
		want, err := drivertest.Tree{}.Fingerprint(from)
		must(t, err)
		if got, err := (drivertest.Tree{}).Fingerprint(to); err != nil || got != want {
			t.Errorf("version %d made (%v)\n%s\nof\n%s", version, err, got, want)
		}
	}
}

func replay(t *testing.T, d archive.Diff, to string, label archive.Label, version int) {
	t.Helper()
	var stream bytes.Buffer
	must(t, d.Write(t.Context(), &stream, label, version))
	r, err := archive.Open(&stream, label)
	must(t, err)
	missing, err := r.Apply(t.Context(), open(t, to), tree.Freely)
	if err != nil || missing != (archive.Missing{}) {
		t.Fatalf("Apply: %+v, %v", missing, err)
	}
}

// TestLabel: a stream is never applied to another base than its own.
func TestLabel(t *testing.T) {
	var stream bytes.Buffer
	label := archive.Label{Tree: "two", Base: "one"}
	must(t, archive.Diff{Tree: open(t, newTree(t))}.Write(t.Context(), &stream, label, archive.Version))
	for _, other := range []archive.Label{{Tree: "two"}, {Tree: "two", Base: "zero"}, {Tree: "one", Base: "one"}} {
		if _, err := archive.Open(bytes.NewReader(stream.Bytes()), other); !errors.Is(err, cairn.ErrCorrupt) || !strings.Contains(err.Error(), `"two"`) {
			t.Errorf("Open as %+v: %v", other, err)
		}
	}
}

// TestChangesOfLargeFiles changes a file at random, and sends no more than the changes.
func TestChangesOfLargeFiles(t *testing.T) {
	const size = 8 << 20
	seed := testseed.Get(t)
	random := rand.New(rand.NewPCG(seed, 0))
	from, to := newTree(t), newTree(t)
	file := filepath.Join(from, "disk")
	must(t, os.WriteFile(file, nil, 0o600))
	must(t, os.Truncate(file, size))
	label := archive.Label{Tree: "s0"}
	replay(t, archive.Diff{Tree: open(t, from)}, to, label, archive.Version)
	for round := range 30 {
		before := newTree(t)
		must(t, os.Link(file, filepath.Join(before, "disk")))
		changed := change(t, random, file)
		var stream bytes.Buffer
		label = archive.Label{Tree: fmt.Sprint("s", round+1), Base: label.Tree}
		must(t, archive.Diff{Tree: open(t, from), Base: open(t, before)}.Write(t.Context(), &stream, label, archive.Version))
		if most := changed + 32<<10; int64(stream.Len()) > most {
			t.Errorf("round %d: a stream of %d bytes for %d that were written", round, stream.Len(), changed)
		}
		r, err := archive.Open(&stream, label)
		must(t, err)
		_, err = r.Apply(t.Context(), open(t, to), tree.Freely)
		must(t, err)
		want, err := os.ReadFile(file)
		must(t, err)
		if got, err := os.ReadFile(filepath.Join(to, "disk")); err != nil || !bytes.Equal(got, want) {
			t.Fatalf("round %d: the file differs (%v)", round, err)
		}
	}
	var sent, made unix.Stat_t
	must(t, errors.Join(unix.Stat(file, &sent), unix.Stat(filepath.Join(to, "disk"), &made)))
	if made.Blocks > 2*sent.Blocks+2048 {
		t.Errorf("%d blocks on disk, and %d at the sender: holes are lost", made.Blocks, sent.Blocks)
	}
}

// change replaces the file by one with other contents, and returns how many bytes that takes at most.
func change(t *testing.T, random *rand.Rand, file string) (bytes int64) {
	t.Helper()
	data, err := os.ReadFile(file)
	must(t, err)
	must(t, os.Remove(file))
	f, err := os.Create(file)
	must(t, err)
	defer f.Close()
	for range 1 + random.IntN(8) {
		length := 1 + random.Int64N(200<<10)
		at := random.Int64N(int64(len(data)))
		switch random.IntN(4) {
		case 0: // zeros
			clear(data[at:min(at+length, int64(len(data)))])
		case 1: // larger, or smaller
			grown := make([]byte, int64(len(data))+length-100<<10)
			copy(grown, data)
			data = grown
		default:
			for i := at; i < min(at+length, int64(len(data))); i++ {
				data[i] = byte(random.Uint32())
			}
		}
		bytes += length + 2*4096
	}
	for at := 0; at < len(data); at += 4096 {
		block := data[at:min(at+4096, len(data))]
		if !allZero(block) {
			_, err := f.WriteAt(block, int64(at))
			must(t, err)
		}
	}
	must(t, f.Truncate(int64(len(data))))
	return bytes
}

func allZero(data []byte) bool { return len(bytes.Trim(data, "\x00")) == 0 }
