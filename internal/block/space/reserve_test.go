package space

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/internal/testkit/disktest"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func createFile(t *testing.T, dir, name string) *os.File {
	file, err := os.Create(filepath.Join(dir, name))
	must(t, err)
	t.Cleanup(func() { file.Close() })
	return file
}

func TestNativeBallastOutlastsOtherWriters(t *testing.T) {
	for _, fileSystem := range []string{"ext4", "xfs", "btrfs"} {
		t.Run(fileSystem, func(t *testing.T) {
			dir := disktest.Mount(t, disktest.Formatted(t, fileSystem))
			r, volume, other := NewReserve(dir), createFile(t, dir, "volume"), createFile(t, dir, "other")
			must(t, r.Open(t.Context()))
			defer func() { must(t, r.Close()) }()
			if free, err := r.Measure(t.Context()); err != nil || free.IsFull() {
				t.Fatalf("empty pool: %+v, %v", free, err)
			}
			var end int64
			fill := func() {
				for step := int64(16 << 20); step >= blockSize; step /= 8 {
					for unix.Fallocate(int(other.Fd()), 0, end, step) == nil {
						end += step
					}
				}
			}
			write := func(offset, length int64, mayRelease bool) error {
				return r.RetryIfFull(func() error {
					_, err := volume.WriteAt(make([]byte, length), offset)
					return err
				}, func() bool { return mayRelease })
			}
			fill()
			if free, err := r.Measure(t.Context()); err != nil || !free.IsFull() || free.ForDeleting < 1<<20 {
				t.Errorf("full pool: %+v, %v; want space only for deleting", free, err)
			}
			if err := write(0, 1<<20, false); !errors.Is(err, unix.ENOSPC) {
				t.Errorf("write without the ballast: %v, want ENOSPC", err)
			}
			must(t, write(0, 1<<20, true))
			fill()
			must(t, r.PrepareDeletion(t.Context()))
			must(t, write(1<<20, 256<<10, false))
			if err := write(0, 16<<20, true); !errors.Is(err, unix.ENOSPC) {
				t.Errorf("write beyond the ballast: %v, want ENOSPC", err)
			}
		})
	}
}
