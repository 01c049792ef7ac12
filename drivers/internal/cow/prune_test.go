package cow

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
)

// isCopying reports whether writers would wait now.
func (m *model) isCopying() bool {
	if !m.copying.TryLock() {
		return true
	}
	defer m.copying.Unlock()
	return false
}

func TestChangesDuringPruneSurvivePowerFailure(t *testing.T) {
	m, scratch := newModel(t, testseed.Get(t), 24*blockSize+100), inMemoryDir(t)
	disk := &simulatedDisk{r: m.r, durable: map[string][]byte{}}
	change := func() {
		switch n := m.r.IntN(6); {
		case n == 0 && len(m.snapshots) > 2:
			delete(m.snapshots, m.pick())
			m.retire()
		case n == 1 && len(m.snapshots) < 5:
			_, err := m.cut()
			must(t, err)
		default:
			must(t, m.write(m.randomChange()))
		}
	}
	isPruning := false
	m.syncData, m.step = disk.sync, func(_ string, do func() error) error {
		err := do()
		if isPruning && !m.isCopying() {
			isPruning = false
			change()
			isPruning = true
			must(t, checkSnapshots(m.Volume, m.snapshots))
			must(t, disk.checkPowerFailure(m, scratch))
		}
		return err
	}
	for range 200 {
		change()
		isPruning = true
		must(t, m.Prune(t.Context()))
		isPruning = false
		m.checkInvariants()
	}
}

func TestPruneKeepsLayerOfCutInProgress(t *testing.T) {
	m, _ := newFilledModel(t, blockSize)
	m.retire()
	_, err := m.Cut(func() (func() error, error) { return func() error { return nil }, m.Prune(t.Context()) })
	must(t, err)
	m.fill(2)
	must(t, checkSnapshots(m.Volume, m.snapshots))
}

func TestWritersDoNotWaitForLargeMergeOfHead(t *testing.T) {
	m, _ := newFilledModel(t, 2*mergeBatch)
	_, err := m.Cut(nil)
	must(t, err)
	must(t, m.write(blockAt(0), nil))
	m.step = func(_ string, do func() error) error {
		m.step = runStep
		m.fill(2)
		m.step = func(name string, do func() error) error {
			if m.isCopying() {
				t.Errorf("writers wait for the step %q", name)
			}
			return do()
		}
		return do()
	}
	must(t, m.prune())
	must(t, checkSnapshots(m.Volume, m.snapshots))
}

func TestReaderFollowsRedirectionUntilDeletion(t *testing.T) {
	m, seq := newFilledModel(t, 2*blockSize)
	s, want, path := m.open(seq), m.snapshots[seq], filepath.Join(m.root, "copy")
	must(t, os.WriteFile(path, want, 0o600))
	s.Redirect(path)
	m.Retire(func(uint64) bool { return false })
	must(t, m.Prune(t.Context()))
	m.fill(2)
	must(t, errors.Join(checkContents(s, want), checkSnapshots(m.Volume, m.snapshots)))
	m.Forget(path)
	if err := checkContents(s, want); !errors.Is(err, cairn.ErrNotFound) {
		t.Errorf("reading the deleted snapshot: %v, want ErrNotFound", err)
	}
}
