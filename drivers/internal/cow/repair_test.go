package cow

import (
	"bytes"
	"errors"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
)

func overwrite(path string, offset int64, data []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(data, offset)
	return errors.Join(err, f.Close())
}

// countLostBlocks fails the test if a snapshot returns wrong data, or an error other than ErrLost.
func (m *model) countLostBlocks(seq uint64) (lost int) {
	m.t.Helper()
	got, want := make([]byte, blockSize), m.snapshots[seq]
	for at := 0; at < len(want); at += blockSize {
		if _, err := m.open(seq).ReadAt(got, int64(at)); errors.Is(err, ErrLost) {
			lost++
		} else if err != nil || !bytes.Equal(got, want[at:at+blockSize]) {
			m.t.Fatalf("snapshot %d returns wrong data at byte %d: %v", seq, at, err)
		}
	}
	return lost
}

func TestDamagedMapReturnsNoWrongData(t *testing.T) {
	const blocks = 16 // The damaged layer has the first two.
	erase := func(m *blockMap) error { return overwrite(m.path, 0, make([]byte, pageSize)) }
	garbage := bytes.Repeat([]byte{0x5a}, 8*pageSize)
	states := map[string]func(*model){
		"open":    func(m *model) { clear(m.cache.slots) },
		"sealed":  func(m *model) { must(m.t, m.Seal()); m.reopen() },
		"crashed": (*model).reopen,
		"migrated": func(m *model) {
			must(m.t, errors.Join(os.RemoveAll(m.copyDir), os.Mkdir(m.copyDir, 0o700)))
			m.reopen()
			must(m.t, m.Check(m.t.Context()))
			must(m.t, m.Check(m.t.Context()))
			m.reopen()
		},
	}
	for name, c := range map[string]struct {
		damage func(*blockMap) error
		// lostAfterCrash applies before the next Check; -1 means that the damage is not detected.
		lost, lostAfterCrash int
	}{
		"erased page":    {erase, 0, blocks},
		"truncated map":  {func(m *blockMap) error { return os.Truncate(m.path, 0) }, 0, blocks},
		"deleted map":    {func(m *blockMap) error { return os.Remove(m.path) }, 0, blocks},
		"older page":     {func(m *blockMap) error { return overwrite(m.path, 0, []byte{1}) }, 0, blocks - 1},
		"garbage":        {func(m *blockMap) error { return overwrite(m.path, 0, garbage) }, 0, blocks - 1},
		"additional bit": {func(m *blockMap) error { return overwrite(m.path, 1, []byte{1}) }, 1, -1},
		"erased copy":    {func(m *blockMap) error { return overwrite(m.copyPath, headerSize, make([]byte, pageSize)) }, 0, 0},
		"deleted copy":   {func(m *blockMap) error { return os.Remove(m.copyPath) }, 0, 0},
		"damaged seal":   {func(m *blockMap) error { return overwrite(m.copyPath, 0, garbage) }, 0, 0},
		"damaged copy":   {func(m *blockMap) error { return overwrite(m.copyPath, headerSize, garbage) }, 0, blocks - 1},
		"both damaged": {func(m *blockMap) error {
			return errors.Join(erase(m), overwrite(m.copyPath, headerSize, garbage))
		}, blocks, blocks},
	} {
		for state, enter := range states {
			for _, first := range []string{"read", "write", "merge"} {
				want := c.lost
				if state == "crashed" {
					want = c.lostAfterCrash
				}
				if want < 0 {
					continue
				}
				t.Run(strings.Join([]string{name, state, first}, ", "), func(t *testing.T) {
					m, older := newFilledModel(t, blocks*blockSize)
					head, err := m.cut()
					must(t, err)
					must(t, m.write(Range{End: 2 * blockSize}, nil))
					enter(m)
					must(t, c.damage(m.layers[1].bits))
					if state != "open" {
						m.reopen()
					}
					switch first {
					case "write":
						m.fill(2)
					case "merge":
						delete(m.snapshots, head)
						must(t, m.prune())
					}
					for _, next := range []func(){func() {}, m.reopen, func() { m.fill(3) }, func() { delete(m.snapshots, head); must(t, m.prune()) }} {
						next()
						if lost := m.countLostBlocks(older); lost != want {
							t.Fatalf("%d blocks are lost, want %d", lost, want)
						}
						must(t, m.Check(t.Context()))
					}
					if err := m.open(older).CheckLayer(); errors.Is(err, ErrLost) != (want > 0) {
						t.Errorf("CheckLayer() = %v", err)
					}
				})
			}
		}
	}
}

func TestRepairSurvivesPowerFailure(t *testing.T) {
	for name, firstByte := range map[string]byte{"restored": 0b100, "given up": 0b111} {
		t.Run(name, func(t *testing.T) {
			m, scratch := newModel(t, testseed.Get(t), 8*blockSize), inMemoryDir(t)
			disk := &simulatedDisk{r: m.r, durable: map[string][]byte{}}
			m.syncData = disk.sync
			m.fill(1)
			_, err := m.cut()
			must(t, errors.Join(err, m.write(Range{End: 2 * blockSize}, nil), m.Seal()))
			bits := m.layers[0].bits
			must(t, overwrite(bits.path, 0, []byte{firstByte}))
			for _, path := range []string{bits.path, bits.copyPath} {
				disk.durable[path], err = os.ReadFile(path)
				must(t, err)
			}
			clear(m.cache.slots)
			m.step = func(name string, do func() error) error {
				err := do()
				for range 8 {
					if damage := disk.checkPowerFailure(m, scratch); damage != nil && !errors.Is(damage, ErrLost) {
						t.Fatalf("power failure after %s: %v", name, damage)
					}
				}
				return err
			}
			m.fill(2)
		})
	}
}

func TestFailingCopyFailsNoWrite(t *testing.T) {
	m, _ := newFilledModel(t, 8*blockSize)
	must(t, errors.Join(m.write(blockAt(0), nil), m.Seal()))
	m.syncData = func(f *os.File) error {
		if strings.HasSuffix(f.Name(), CopySuffix) {
			return unix.EIO
		}
		return nil
	}
	must(t, m.write(blockAt(1), nil))
	must(t, os.RemoveAll(m.copyDir))
	must(t, m.write(blockAt(2), nil))
	if m.Check(t.Context()) == nil {
		t.Error("Check does not report the missing copy")
	}
	must(t, errors.Join(os.Mkdir(m.copyDir, 0o700), m.Check(t.Context()), checkSnapshots(m.Volume, m.snapshots)))
	m.checkInvariants()
}

func TestChecksumIsCompletedBesideWriters(t *testing.T) {
	m := newModel(t, 1, blockSize)
	must(t, m.Truncate(4*maxScan))
	_, err := m.Cut(nil)
	must(t, errors.Join(err, m.Prepare(0, 1)))
	for at := int64(0); at < 4*maxScan; at += summarySpan {
		must(t, m.Prepare(at, 1))
	}
	m.reopen()
	for n, isComplete := int64(1), false; !isComplete; n++ {
		isComplete, err = m.layers[0].bits.sumNextPiece()
		must(t, errors.Join(err, m.Prepare(n*blockSize, 1), m.Prepare(3*maxScan+n*blockSize, 1)))
	}
	m.checkInvariants()
}

// The number of a layer is reused, and a copy of a pool has other files.
func TestSealOfAnotherFileIsNotTrusted(t *testing.T) {
	m, seq := newFilledModel(t, 8*blockSize)
	m.identify = identifyFile
	must(t, errors.Join(m.write(blockAt(0), nil), m.Seal()))
	path := m.layers[0].path + blocksSuffix
	for _, want := range []sealState{sealed, maybeSealed} {
		m.reopen()
		m.identify = identifyFile
		if m.countLostBlocks(seq) > 0 || m.layers[0].bits.seal != want {
			t.Errorf("the seal has state %d, want %d", m.layers[0].bits.seal, want)
		}
		data, err := os.ReadFile(path)
		must(t, errors.Join(err, os.WriteFile(path+".new", data, 0o600), os.Rename(path+".new", path)))
	}
}
