package cow

import (
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
	"github.com/cairn-storage/cairn/internal/block"
)

// simulatedDisk remembers what each file contained at its last sync. After a power failure, each
// sector has either that or its current contents. Names are always durable, and so is the size of
// the live file.
type simulatedDisk struct {
	r       *rand.Rand
	durable map[string][]byte
	ignored string // Syncs of files with this suffix do nothing.
	// failEvery makes one sync in so many fail. The file then loses unsynced sectors.
	failEvery int
}

func (d *simulatedDisk) sync(f *os.File) (err error) {
	if d.failEvery > 0 && d.r.IntN(d.failEvery) == 0 && filepath.Base(f.Name()) != "disk" {
		return errors.Join(unix.EIO, d.copyAfterPowerFailure(f.Name(), f.Name()))
	}
	if d.ignored == "" || !strings.HasSuffix(f.Name(), d.ignored) {
		d.durable[f.Name()], err = os.ReadFile(f.Name())
	}
	return err
}

func (d *simulatedDisk) copyAfterPowerFailure(from, to string) error {
	data, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	old := make([]byte, len(data))
	copy(old, d.durable[from])
	for sector := range (block.Ranges{{End: int64(len(data))}}).Pieces(512) {
		if d.r.IntN(2) == 0 {
			copy(data[sector.Start:sector.End], old[sector.Start:])
		}
	}
	if from != to && filepath.Base(from) != "disk" && d.r.IntN(2) == 0 {
		data = data[:len(d.durable[from])]
	}
	return os.WriteFile(to, data, 0o600)
}

// checkPowerFailure checks the snapshots on a copy of the model's files as a power failure now
// would leave them.
func (d *simulatedDisk) checkPowerFailure(m *model, scratch string) error {
	must(m.t, os.RemoveAll(scratch))
	must(m.t, filepath.WalkDir(m.root, func(path string, entry fs.DirEntry, err error) error {
		to := filepath.Join(scratch, strings.TrimPrefix(path, m.root))
		if err != nil || entry.IsDir() {
			return errors.Join(err, os.Mkdir(to, 0o700))
		}
		return d.copyAfterPowerFailure(path, to)
	}))
	v := openVolume(m.t, scratch)
	defer v.Close()
	return errors.Join(checkSnapshots(v, m.snapshots), v.Check(m.t.Context()))
}

func TestPreservedHolesSurvivePowerFailure(t *testing.T) {
	m, scratch := newModel(t, testseed.Get(t), 2*blockSize), inMemoryDir(t)
	disk := &simulatedDisk{r: m.r, durable: map[string][]byte{}}
	m.syncData = disk.sync
	_, err := m.cut()
	must(t, err)
	for n := range int64(2) {
		must(t, m.write(blockAt(n), []byte{1}))
		for range 8 {
			must(t, disk.checkPowerFailure(m, scratch))
		}
	}
}

func TestSnapshotsSurvivePowerFailure(t *testing.T) {
	seed := testseed.Get(t)
	tests := []struct {
		name      string
		ignored   string
		failEvery int
	}{
		{name: "working disk"},
		{name: "failing syncs", failEvery: 4},
		// These prove that the test can fail, and that each sync is needed.
		{name: "blocks are not synced", ignored: blocksSuffix},
		{name: "maps are not synced", ignored: mapSuffix},
		{name: "the volume is not synced", ignored: "disk"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			m, scratch := newModel(t, seed, 24*blockSize+100), inMemoryDir(t)
			disk := &simulatedDisk{r: m.r, durable: map[string][]byte{}, ignored: tt.ignored, failEvery: tt.failEvery}
			var damage error
			check := func(when string) {
				if err := disk.checkPowerFailure(m, scratch); err != nil && damage == nil {
					damage = fmt.Errorf("power failure after %s: %w", when, err)
				}
			}
			m.syncData, m.step = disk.sync, func(name string, do func() error) error {
				defer check(name)
				return do()
			}
			for i := 0; damage == nil && (i < 120 || tt.ignored != "" && i < 2000); i++ {
				if err := m.changeRandomly(); !errors.Is(err, unix.EIO) {
					must(t, err)
				}
				check("an operation")
				m.checkInvariants()
				// A failed operation may have changed only a part of the live volume.
				must(t, readFull(m.live, m.want, 0))
			}
			if (damage != nil) != (tt.ignored != "") {
				t.Errorf("damage: %v", damage)
			}
		})
	}
}
