package blockfile

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/testkit/disktest"
)

const mib = 1 << 20

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func createVolume(t *testing.T, dir string) string {
	t.Helper()
	path := filepath.Join(dir, "disk")
	must(t, os.WriteFile(path, bytes.Repeat([]byte{1}, mib), 0o600))
	return path
}

func TestTruncatedFileFailsAllIO(t *testing.T) {
	block := make([]byte, 4096)
	for name, c := range map[string]struct {
		call func(File) error
		want error
	}{
		"read of a false hole": {func(f File) error { _, err := f.ReadAt(block, mib/4); return err }, cairn.ErrCorrupt},
		"write at the end":     {func(f File) error { _, err := f.WriteAt(block, mib-4096); return err }, cairn.ErrCorrupt},
		"zero":                 {func(f File) error { return f.Zero(0, 4096, true, false) }, cairn.ErrCorrupt},
		"sync":                 {File.SyncData, cairn.ErrCorrupt},
		"search for data": {func(f File) error {
			d := &Device{File: f}
			if data, err := d.Extents(t.Context(), drivers.Range{Start: mib / 2, End: mib}); len(data) == 0 {
				return err
			}
			return d.Read(t.Context(), block, mib/2)
		}, cairn.ErrCorrupt},
	} {
		t.Run(name, func(t *testing.T) {
			f, err := Open(createVolume(t, t.TempDir()), false)
			must(t, err)
			defer f.Close()
			must(t, c.call(f))
			// The second call stands for a write that was in progress.
			must(t, errors.Join(f.Truncate(4096), f.Truncate(mib/2)))
			if err := c.call(f); !errors.Is(err, c.want) {
				t.Errorf("got %v, want %v", err, c.want)
			}
			if f.CheckLength() == nil {
				t.Error("the call has hidden the truncation")
			}
		})
	}
}

// A loop device on ramfs cannot write zeros by itself, like a thin volume.
func TestNativeRejectedFastZeroChangesNothing(t *testing.T) {
	f, err := Open(disktest.Device(t, disktest.Mount(t, "-t", "ramfs", "none"), mib), false)
	must(t, err)
	defer f.Close()
	want, got := bytes.Repeat([]byte{1}, 16<<10), make([]byte, 16<<10)
	_, err = f.WriteAt(want, 0)
	must(t, err)
	if err := f.Zero(512, 12<<10, true, true); !errors.Is(err, ErrSlowZero) {
		t.Fatalf("Zero() = %v, want ErrSlowZero", err)
	}
	if _, err := f.ReadAt(got, 0); err != nil || !bytes.Equal(got, want) {
		t.Errorf("%d bytes have become zero (%v)", bytes.Count(got, []byte{0}), err)
	}
}

func TestNativeIdentitiesFollowMountsAndCopies(t *testing.T) {
	type identity struct {
		file  string
		cache uint64
	}
	identify := func(t *testing.T, dir string) (id identity) {
		t.Helper()
		f, err := Open(filepath.Join(dir, "disk"), true)
		must(t, err)
		id.file, err = f.FileID()
		must(t, err)
		id.cache, err = f.CacheID()
		must(t, errors.Join(err, f.Close()))
		return id
	}
	for _, fileSystem := range []string{"ext4", "xfs", "btrfs"} {
		t.Run(fileSystem, func(t *testing.T) {
			device := disktest.Formatted(t, fileSystem)
			dir := disktest.Mount(t, device)
			path := createVolume(t, dir)
			first := identify(t, dir)
			disktest.Run(t, "umount", dir)
			disktest.Run(t, "mount", device, dir)
			second := identify(t, dir)
			if second.file != first.file || second.cache == first.cache {
				t.Errorf("mounted again: %+v, want the file of %+v in another cache", second, first)
			}
			if bound := identify(t, disktest.Mount(t, "--bind", dir)); bound != second {
				t.Errorf("bind mount: %+v, want %+v", bound, second)
			}
			must(t, os.Remove(path))
			createVolume(t, dir)
			if identify(t, dir).file == first.file {
				t.Error("a new file has the ID of the old one")
			}
		})
	}
}

func TestHolesAreIgnoredOnWritableZFS(t *testing.T) {
	file, err := os.Create(filepath.Join(t.TempDir(), "hole"))
	must(t, err)
	must(t, file.Truncate(mib))
	t.Cleanup(func() { must(t, file.Close()) })
	for name, c := range map[string]struct {
		system unix.Statfs_t
		want   int
	}{
		"ZFS dataset":  {unix.Statfs_t{Type: ZFSMagic, Flags: unix.ST_NOATIME}, 1},
		"ZFS snapshot": {unix.Statfs_t{Type: ZFSMagic, Flags: unix.ST_NOATIME | unix.ST_RDONLY}, 0},
		"ext4":         {unix.Statfs_t{Type: unix.EXT4_SUPER_MAGIC}, 0},
	} {
		d := &Device{File: newFile(file, false, mib, c.system)}
		if data, err := d.Extents(t.Context(), drivers.Range{End: mib}); err != nil || len(data) != c.want {
			t.Errorf("%s: Extents() = %v, %v; want %d", name, data, err, c.want)
		}
	}
}
