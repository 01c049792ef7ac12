package disk

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

// TestSelectedFileLosesUnsyncedHole also covers the other calls that a mirror's store makes.
func TestSelectedFileLosesUnsyncedHole(t *testing.T) {
	const size = 64 << 10
	d, backing, dir := mountTestDiskWith(t, func(backing, at string) (*Disk, error) {
		return MountSelective(backing, at, func(path string) bool { return path == "selected" })
	})
	want := map[string][]byte{"selected": repeatByte('a', 2*size), "other": append(repeatByte(0, size), repeatByte('a', size)...)}
	for name := range want {
		f, err := os.Create(filepath.Join(dir, name))
		must(t, err)
		defer f.Close()
		must(t, writePattern(f, 0, 'a', 2*size, true))
		must(t, unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 0, size))
		must(t, unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED))
		if at, err := f.Seek(0, unix.SEEK_DATA); at != size || err != nil {
			t.Errorf("SEEK_DATA = %d, %v, want %d", at, err, size)
		}
	}
	_, err := d.DropUnsynced(true)
	must(t, err)
	for name, data := range want {
		if got, err := os.ReadFile(filepath.Join(backing, name)); !bytes.Equal(got, data) {
			t.Errorf("file %s has the wrong data after a power failure (error: %v)", name, err)
		}
	}
}
