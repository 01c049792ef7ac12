package cow

import (
	"os"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/internal/block"
)

func blockAt(n int64) Range { return Range{Start: n * blockSize, End: (n + 1) * blockSize} }

func TestCostOfFirstWrites(t *testing.T) {
	const size = 4 * unitSize
	tests := []struct {
		name            string
		isEmpty         bool
		stride          int64
		freePercent     uint64
		syncs, maxSpace int64
	}{
		{"scattered", false, 16, 50, 2 * 16, 16 * blockSize},
		{"dense", false, 4, 50, 2 * 8, size},
		{"sequential", false, 1, 50, 2 * 8, size},
		{"dense on a nearly full disk", false, 4, 10, 2 * 64, 64 * blockSize},
		{"holes", true, 16, 50, 1 + 16, 0},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			m := newModel(t, 1, size)
			if !tt.isEmpty {
				m.fill(1)
			}
			seq, err := m.cut()
			must(t, err)
			var syncs int64
			m.statFS, m.syncData = freePercent(tt.freePercent), func(*os.File) error { syncs++; return nil }
			var written []Range
			for n := int64(0); n < size/blockSize; n += tt.stride {
				must(t, m.write(blockAt(n), slices.Repeat([]byte{2}, blockSize)))
				written = block.AppendRange(written, blockAt(n))
			}
			if space, err := m.open(seq).Exclusive(); err != nil || space > tt.maxSpace || syncs != tt.syncs {
				t.Errorf("%d syncs, %d bytes, %v; want %d and %d", syncs, space, err, tt.syncs, tt.maxSpace)
			}
			if sent := m.changedSince(seq); !slices.Equal(sent, written) {
				t.Errorf("replication would send %v, want %v", sent, written)
			}
			must(t, checkSnapshots(m.Volume, m.snapshots))
		})
	}
}

func (m *model) changedSince(seq uint64) []Range {
	live, err := m.Live()
	must(m.t, err)
	candidates, err := Candidates(m.open(seq), live)
	must(m.t, err)
	differences, err := Differences(m.t.Context(), live, m.open(seq), candidates)
	must(m.t, err)
	return rangesOf(differences)
}

func TestCopyingAheadFailsNoWrite(t *testing.T) {
	m, seq := newFilledModel(t, unitSize)
	m.syncData = func(f *os.File) error {
		if used, err := allocatedBytes(f.Name()); err != nil || used <= 8*blockSize {
			return err
		}
		return unix.ENOSPC
	}
	for n := range int64(8) {
		must(t, m.write(blockAt(n), nil))
	}
	must(t, checkContents(m.open(seq), m.snapshots[seq]))
}

func TestFailedCopyKeepsBlocksWhoseBitsMayBeDurable(t *testing.T) {
	m, _ := newFilledModel(t, unitSize)
	must(t, m.Prepare(0, busySize))
	// The first sync works. The map's fails, although its page reaches the disk.
	syncs := 0
	m.syncData = func(*os.File) error {
		if syncs++; syncs > 1 {
			return unix.EIO
		}
		return nil
	}
	for range 2 {
		if m.Prepare(busySize, 1) == nil {
			t.Fatal("Prepare ignores a failed sync")
		}
	}
	if has, err := union(m.layers...); err != nil || block.Ranges(has).Total() != busySize {
		t.Errorf("the map trusts unsynced bits: %v, %v", has, err)
	}
	m.reopen()
	must(t, checkSnapshots(m.Volume, m.snapshots))
}
