package block_test

import (
	"bytes"
	"context"
	"testing"
	"testing/synctest"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/mirror"
)

func (s faultyStore) Extents(ctx context.Context, r drivers.Range) ([]drivers.Range, error) {
	s.disk.searches.Add(1)
	return s.Store.Extents(ctx, r)
}

func TestCatchingUpSkipsCommonHoles(t *testing.T) {
	const size, onlyOnPrimary, onlyOnMirror = 8 << 30, 3<<30 + blockSize, 6<<30 - blockSize
	synctest.Test(t, func(t *testing.T) {
		ctx, s := t.Context(), mirroredStack(t, openDir(t), openDir(t), openDir(t))
		disk, data := s.disks[1], bytes.Repeat([]byte{1}, blockSize)
		must(t, s.Device.(*mirror.Primary).Grow(ctx, size))
		must(t, s.Zero(ctx, drivers.Range{End: size}, true)) // This stamps every region.
		must(t, disk.file.Write(ctx, data, onlyOnMirror))
		disk.setFault(failedSync)
		must(t, s.Write(ctx, data, onlyOnPrimary))
		must(t, s.Flush(ctx))
		s.resume(drivers.Range{})

		for offset, want := range map[int64][]byte{onlyOnPrimary: data, onlyOnMirror: make([]byte, blockSize)} {
			got := make([]byte, blockSize)
			if must(t, disk.Read(ctx, got, offset)); !bytes.Equal(got, want) {
				t.Errorf("the mirror has %d at offset %d, want %d", got[0], offset, want[0])
			}
		}
		if n := disk.searches.Load(); n >= size>>20 {
			t.Errorf("the mirror has searched for data %d times, want less than once for each MiB", n)
		}
	})
}
