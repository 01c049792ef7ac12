package cow

import (
	"errors"
	"os"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
)

// badSector is a volume in which one range is unreadable.
type badSector struct {
	drivers.VolumeReader
	bad Range
}

func (b badSector) ReadAt(p []byte, offset int64) (int, error) {
	if offset < b.bad.End && b.bad.Start < offset+int64(len(p)) {
		return 0, unix.EIO
	}
	return b.VolumeReader.ReadAt(p, offset)
}

func TestTruncatedLayerNeverReadsAsZeros(t *testing.T) {
	for name, change := range map[string]func(*model){"while open": func(*model) {}, "while closed": (*model).reopen} {
		t.Run(name, func(t *testing.T) {
			m, seq := newFilledModel(t, 3*blockSize)
			must(t, m.write(Range{End: 2 * blockSize}, nil))
			must(t, os.Truncate(m.layers[0].path+blocksSuffix, blockSize+1))
			change(m)
			m.fill(2)
			for n, want := range []error{nil, ErrLost, nil} {
				got := make([]byte, blockSize)
				if _, err := m.open(seq).ReadAt(got, int64(n)*blockSize); !errors.Is(err, want) || err == nil && got[blockSize-1] != 1 {
					t.Errorf("block %d: ends with %d, error %v; want 1 or %v", n, got[blockSize-1], err, want)
				}
			}
		})
	}
}

func TestTruncatedLayerIsReportedAndCanBeMerged(t *testing.T) {
	m, older := newFilledModel(t, 3*blockSize)
	newer, err := m.cut()
	must(t, err)
	m.fill(2)
	must(t, errors.Join(m.open(newer).CheckLayer(), os.Truncate(m.layers[1].path+blocksSuffix, blockSize+1)))
	if err := m.open(newer).CheckLayer(); !errors.Is(err, cairn.ErrCorrupt) {
		t.Errorf("CheckLayer() = %v, want ErrCorrupt", err)
	}
	delete(m.snapshots, newer)
	must(t, m.prune())
	if lost := m.countLostBlocks(older); lost != 2 {
		t.Errorf("%d blocks are lost, want 2", lost)
	}
}

func TestUnreadableBlockIsOverwrittenAndNeverReadsAsZeros(t *testing.T) {
	m, scratch, bad := newModel(t, testseed.Get(t), 8*blockSize), inMemoryDir(t), blockAt(6)
	disk := &simulatedDisk{r: m.r, durable: map[string][]byte{}}
	m.syncData = disk.sync
	m.fill(1)
	first, err := m.cut()
	must(t, err)
	_, err = m.Cut(nil) // Pruning merges this layer into the first.
	must(t, err)
	m.readLive = func() (drivers.VolumeReader, error) {
		live, err := m.Live()
		return badSector{live, bad}, err
	}
	for n := range int64(6) {
		must(t, m.write(blockAt(n), nil))
	}
	must(t, checkSnapshots(m.Volume, m.snapshots)) // Copying ahead gives up nothing.
	m.step = func(name string, do func() error) error {
		err := do()
		if damage := disk.checkPowerFailure(m, scratch); damage != nil && !errors.Is(damage, ErrLost) {
			t.Errorf("power failure after %s: %v", name, damage)
		}
		return err
	}
	m.fill(1)
	for _, change := range []func(){func() {}, func() { must(t, m.prune()) }, m.reopen} {
		change()
		if err := checkSnapshots(m.Volume, m.snapshots); !errors.Is(err, ErrLost) {
			t.Errorf("reading the snapshot: %v, want ErrLost", err)
		}
		if changed := m.changedSince(first); !slices.Equal(changed, []Range{bad}) {
			t.Errorf("replication would send %v, want %v", changed, bad)
		}
	}
	clear(m.snapshots)
	must(t, m.prune())
	if files, err := listLayerFiles(m.dir); err != nil || len(files) > 0 {
		t.Errorf("files are left: %v, %v", files, err)
	}
}
