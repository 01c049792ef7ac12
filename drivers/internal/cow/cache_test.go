package cow

import (
	"runtime"
	"testing"

	"github.com/cairn-storage/cairn/internal/block"
)

func liveHeap() int64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

func TestMemoryDoesNotGrowWithMaps(t *testing.T) {
	const size, writes, snapshots = 8 << 40, 2048, 3
	m := newModel(t, 1, blockSize)
	must(t, m.Truncate(size))
	before := liveHeap()
	for n := range int64(snapshots) {
		_, err := m.Cut(nil)
		must(t, err)
		for i := range int64(writes) {
			must(t, m.Prepare(i*(size/writes)+n*blockSize, 1))
		}
	}
	if has, err := union(m.layers...); err != nil || block.Ranges(has).Total() != snapshots*writes*blockSize {
		t.Errorf("the maps have %d bytes, %v", block.Ranges(has).Total(), err)
	}
	if grown := liveHeap() - before; grown > writes*pageSize/4 {
		t.Errorf("the heap has grown by %d bytes", grown)
	}
}
