package replica

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"
)

// TestVolumeDigestIgnoresZeros checks that a volume's digest depends only on its non-zero blocks,
// not on its holes or size.
func TestVolumeDigestIgnoresZeros(t *testing.T) {
	data := bytes.Repeat([]byte("data"), 50<<10)
	read := func(size int64, parts map[int64][]byte) Content {
		t.Helper()
		path := filepath.Join(t.TempDir(), "disk")
		f, err := os.Create(path)
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		for at, part := range parts {
			if _, err := f.WriteAt(part, at); err != nil {
				t.Fatal(err)
			}
		}
		if err := f.Truncate(size); err != nil {
			t.Fatal(err)
		}
		c, err := digestContent(t.Context(), path, portableDigest)
		if err != nil || c.Bytes != size || c.Files != 1 {
			t.Fatalf("%+v, %v", c, err)
		}
		return c
	}
	const last = 3<<20 + 512
	want := read(4<<20, map[int64][]byte{1 << 20: data, last: data[:700]})
	for name, same := range map[string]Content{
		"with zeros instead of holes": read(4<<20, map[int64][]byte{0: make([]byte, 1<<20), 1 << 20: data, 2 << 20: make([]byte, 1<<20), last: data[:700]}),
		"that has grown":              read(5<<20+512, map[int64][]byte{1 << 20: data, last: data[:700]}),
		"that ends with its data":     read(last+700, map[int64][]byte{1 << 20: data, last: data[:700]}),
	} {
		if same.SHA256 != want.SHA256 {
			t.Errorf("a disk %s has a different digest", name)
		}
	}
	for name, other := range map[string]Content{
		"with the data elsewhere":   read(4<<20, map[int64][]byte{1<<20 + 4096: data, last: data[:700]}),
		"that lacks its last bytes": read(4<<20, map[int64][]byte{1 << 20: data, last: data[:699]}),
		"without data":              read(4<<20, nil),
	} {
		if other.SHA256 == want.SHA256 {
			t.Errorf("a disk %s has the same digest", name)
		}
	}
}

func TestPortableDigestOfFiles(t *testing.T) {
	digest := func(size, dataAt int64, zeros int) Content {
		dir := filepath.Join(t.TempDir(), "caf\xe9")
		mustSucceed(t, os.Mkdir(dir, 0o700))
		file, err := os.Create(filepath.Join(dir, "sparse"))
		mustSucceed(t, err)
		defer file.Close()
		_, err = file.WriteAt(append(make([]byte, zeros), 1), dataAt-int64(zeros))
		mustSucceed(t, errors.Join(err, file.Truncate(size)))
		c, err := digestContent(t.Context(), filepath.Dir(dir), portableDigest)
		mustSucceed(t, err)
		return c
	}
	const size = 1 << 40 // The test would time out if it read the holes.
	want := digest(size, 1<<30, 0)
	if digest(size, 1<<30, 1<<20) != want {
		t.Error("zeros differ from a hole")
	}
	if digest(size, 1<<30+1, 0).SHA256 == want.SHA256 || digest(size+1, 1<<30, 0).SHA256 == want.SHA256 {
		t.Error("different files have the same digest")
	}
}
