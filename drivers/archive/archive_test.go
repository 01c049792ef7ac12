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

func mustOpenDir(t *testing.T, path string) *tree.Dir {
	t.Helper()
	dir, err := tree.Open(unix.AT_FDCWD, path)
	must(t, err)
	t.Cleanup(dir.Release)
	return dir
}

// newDeepTempDir creates a directory that is removed when the test ends, however deep its contents
// are.
func newDeepTempDir(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "tree")
	must(t, os.Mkdir(path, 0o755))
	t.Cleanup(func() { must(t, tree.Remove(context.WithoutCancel(t.Context()), unix.AT_FDCWD, path, tree.DoAlways)) })
	return path
}

// TestFullAndIncrementalStreamsReproduceTree reproduces a tree from a full and then an incremental
// stream, in every version.
func TestFullAndIncrementalStreamsReproduceTree(t *testing.T) {
	for version := 1; version <= archive.Version; version++ {
		from, to := newDeepTempDir(t), newDeepTempDir(t)
		must(t, drivertest.Tree{}.Fill(from, "one"))
		transferDiffToDir(t, archive.Diff{Tree: mustOpenDir(t, from)}, to, archive.Label{Tree: "one"}, version)
		before := newDeepTempDir(t)
		must(t, drivertest.Tree{}.Fill(before, "one"))
		must(t, drivertest.Tree{}.Fill(from, "two"))
		transferDiffToDir(t, archive.Diff{Tree: mustOpenDir(t, from), Base: mustOpenDir(t, before)}, to, archive.Label{Tree: "two", Base: "one"}, version)
		want, err := drivertest.Tree{}.Fingerprint(from)
		must(t, err)
		if got, err := (drivertest.Tree{}).Fingerprint(to); err != nil || got != want {
			t.Errorf("version %d: error %v, received tree:\n%s\nwant:\n%s", version, err, got, want)
		}
	}
}

func transferDiffToDir(t *testing.T, d archive.Diff, to string, label archive.Label, version int) {
	t.Helper()
	var stream bytes.Buffer
	must(t, d.Write(t.Context(), &stream, label, version))
	r, err := archive.Open(&stream, label)
	must(t, err)
	missing, err := r.Apply(t.Context(), mustOpenDir(t, to), tree.DoAlways)
	if err != nil || missing != (archive.Missing{}) {
		t.Fatalf("Apply: %+v, %v", missing, err)
	}
}

// TestLabelMismatchIsRejected checks that a stream is never applied to a different base.
func TestLabelMismatchIsRejected(t *testing.T) {
	var stream bytes.Buffer
	label := archive.Label{Tree: "two", Base: "one"}
	must(t, archive.Diff{Tree: mustOpenDir(t, newDeepTempDir(t))}.Write(t.Context(), &stream, label, archive.Version))
	for _, other := range []archive.Label{{Tree: "two"}, {Tree: "two", Base: "zero"}, {Tree: "one", Base: "one"}} {
		if _, err := archive.Open(bytes.NewReader(stream.Bytes()), other); !errors.Is(err, cairn.ErrCorrupt) || !strings.Contains(err.Error(), `"two"`) {
			t.Errorf("Open as %+v: %v", other, err)
		}
	}
}

// TestLargeFileSendsOnlyChanges modifies a file randomly and checks that each stream is little
// larger than the changes.
func TestLargeFileSendsOnlyChanges(t *testing.T) {
	const size = 8 << 20
	seed := testseed.Get(t)
	random := rand.New(rand.NewPCG(seed, 0))
	from, to := newDeepTempDir(t), newDeepTempDir(t)
	file := filepath.Join(from, "disk")
	must(t, os.WriteFile(file, nil, 0o600))
	must(t, os.Truncate(file, size))
	label := archive.Label{Tree: "s0"}
	transferDiffToDir(t, archive.Diff{Tree: mustOpenDir(t, from)}, to, label, archive.Version)
	for round := range 30 {
		before := newDeepTempDir(t)
		must(t, os.Link(file, filepath.Join(before, "disk")))
		changed := modifyRandomly(t, random, file)
		var stream bytes.Buffer
		label = archive.Label{Tree: fmt.Sprint("s", round+1), Base: label.Tree}
		must(t, archive.Diff{Tree: mustOpenDir(t, from), Base: mustOpenDir(t, before)}.Write(t.Context(), &stream, label, archive.Version))
		if limit := changed + 32<<10; int64(stream.Len()) > limit {
			t.Errorf("round %d: stream has %d bytes, but only %d bytes changed", round, stream.Len(), changed)
		}
		r, err := archive.Open(&stream, label)
		must(t, err)
		_, err = r.Apply(t.Context(), mustOpenDir(t, to), tree.DoAlways)
		must(t, err)
		want, err := os.ReadFile(file)
		must(t, err)
		if got, err := os.ReadFile(filepath.Join(to, "disk")); err != nil || !bytes.Equal(got, want) {
			t.Fatalf("round %d: the file differs (%v)", round, err)
		}
	}
	var sent, received unix.Stat_t
	must(t, errors.Join(unix.Stat(file, &sent), unix.Stat(filepath.Join(to, "disk"), &received)))
	if received.Blocks > 2*sent.Blocks+2048 {
		t.Errorf("receiver allocates %d blocks, sender %d: holes were not preserved", received.Blocks, sent.Blocks)
	}
}

// modifyRandomly replaces the file with a modified copy, and returns an upper bound on the changed
// bytes.
func modifyRandomly(t *testing.T, random *rand.Rand, file string) (bytes int64) {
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
		case 0: // Zero a range.
			clear(data[at:min(at+length, int64(len(data)))])
		case 1: // Grow or shrink the file.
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
		if !isAllZero(block) {
			_, err := f.WriteAt(block, int64(at))
			must(t, err)
		}
	}
	must(t, f.Truncate(int64(len(data))))
	return bytes
}

func isAllZero(data []byte) bool { return len(bytes.Trim(data, "\x00")) == 0 }
