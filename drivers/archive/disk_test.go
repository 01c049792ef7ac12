package archive_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/archive"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// TestDiskReaderRejectsInvalidStreams checks that a truncated stream or an ordinary file tree is
// never accepted as a volume.
func TestDiskReaderRejectsInvalidStreams(t *testing.T) {
	createTree := func(names ...string) string {
		dir := newDeepTempDir(t)
		for _, name := range names {
			must(t, os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o755))
			must(t, os.WriteFile(filepath.Join(dir, name), bytes.Repeat([]byte("x"), 5000), 0o600))
		}
		return dir
	}
	for name, c := range map[string]struct {
		files []string
		cut   int // bytes to truncate from the end of the stream
		want  error
	}{
		"a volume":              {files: []string{"disk"}},
		"truncated volume data": {files: []string{"disk"}, cut: 4000, want: cairn.ErrCorrupt},
		"missing trailer":       {files: []string{"disk"}, cut: 3000, want: cairn.ErrCorrupt},
		"nothing":               {want: cairn.ErrCorrupt},
		"another file":          {files: []string{"other"}, want: cairn.ErrCorrupt},
		"extra file":            {files: []string{"disk", "other"}, want: cairn.ErrCorrupt},
		"a directory":           {files: []string{"disk/disk"}, want: cairn.ErrCorrupt},
	} {
		t.Run(name, func(t *testing.T) {
			var stream bytes.Buffer
			label := archive.Label{Tree: "one"}
			must(t, archive.Diff{Tree: mustOpenDir(t, createTree(c.files...))}.Write(t.Context(), &stream, label, archive.Version))
			stream.Truncate(stream.Len() - c.cut)
			got := int64(0)
			err := func() error {
				r, err := archive.Open(&stream, label)
				if err != nil {
					return err
				}
				disk, err := r.Disk("disk")
				if err != nil {
					return err
				}
				return disk.Apply(t.Context(), func(_, length int64, _ []byte) error { got += length; return nil })
			}()
			if !errors.Is(err, c.want) || c.want == nil && got != 5000 {
				t.Errorf("%d bytes, %v; want %v", got, err, c.want)
			}
		})
	}
}

// TestDiskStreamAppliesToFile checks that volume streams create an image file and then update it.
func TestDiskStreamAppliesToFile(t *testing.T) {
	to, data := newDeepTempDir(t), bytes.Repeat([]byte("cairn"), 1<<19)
	send := func(label archive.Label, before int64, changes ...tree.Difference) {
		t.Helper()
		var stream bytes.Buffer
		d := archive.Disk{Name: "disk", Data: bytes.NewReader(data), Size: int64(len(data)), Before: before, Changes: changes}
		must(t, d.Write(t.Context(), &stream, label))
		r, err := archive.Open(&stream, label)
		must(t, err)
		_, err = r.Apply(t.Context(), mustOpenDir(t, to), tree.DoAlways)
		must(t, err)
		if got, err := os.ReadFile(filepath.Join(to, "disk")); err != nil || !bytes.Equal(got, data) {
			t.Errorf("%v: the file has %d bytes, and differs from the volume with %d (%v)", label, len(got), len(data), err)
		}
	}
	size := int64(len(data))
	clear(data[:1<<20])
	// A thin pool reports whole blocks, which may extend beyond the end of the volume.
	send(archive.Label{Tree: "one"}, 0, tree.Difference{Start: 1 << 20, End: 4 << 20})
	copy(data, "changed")
	clear(data[2<<20:])
	send(archive.Label{Tree: "two", Base: "one"}, size, tree.Difference{End: 1 << 16}, tree.Difference{Start: 2 << 20, End: size, Zero: true})
	send(archive.Label{Tree: "three", Base: "two"}, size)
	data = append(data, bytes.Repeat([]byte("new"), 1<<20)...)
	send(archive.Label{Tree: "four", Base: "three"}, size, tree.Difference{Start: size, End: int64(len(data))})
}
