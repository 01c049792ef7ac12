package writelog

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

// TestPowerFailureAtEveryStep opens a torn copy of the disks after each of their writes and syncs. It
// must have all flushed writes, and name each block that has changed since the owner's checkpoint.
func TestPowerFailureAtEveryStep(t *testing.T) {
	seed := testseed.Get(t)
	for round := range uint64(25) {
		synctest.Test(t, func(t *testing.T) {
			m := &model{rng: rand.New(rand.NewPCG(seed, round))}
			m.adopt(newFixture(t, smallShape(), testBlocks))
			m.saved = slices.Clone(m.want)
			for m.value < 200 && !t.Failed() {
				m.step()
				if !bytes.Equal(m.contents(), m.want) {
					t.Fatal("a read returns wrong data")
				}
			}
		})
	}
}

type model struct {
	*fixture
	rng   *rand.Rand
	value byte
	want  []byte
	// allowed has the values that each sector may have after a power failure.
	allowed [][]byte
	saved   []byte // the contents at the owner's last checkpoint
}

func (m *model) adopt(f *fixture) {
	m.fixture, m.want = f, f.contents()
	m.noteFlush()
	m.store.changed, m.log.changed = m.checkPowerFailure, m.checkPowerFailure
}

func (m *model) noteFlush() {
	m.allowed = nil
	for sector := range slices.Chunk(m.want, sectorSize) {
		m.allowed = append(m.allowed, []byte{sector[0]})
	}
}

func (m *model) losePower() *fixture {
	choose := func() func() bool {
		percent := []int{0, 50, 95, 100}[m.rng.IntN(4)]
		return func() bool { return m.rng.IntN(100) < percent }
	}
	return m.afterPowerFailure(choose(), choose())
}

func (m *model) checkPowerFailure() {
	f := m.losePower()
	if f.recovery.HasLoss || len(f.recovery.Damaged) > 0 {
		m.t.Errorf("a power failure looks like damage: %+v", f.recovery)
	}
	data := f.contents()
	for i, allowed := range m.allowed {
		at := int64(i) * sectorSize
		start := at / blockSize * blockSize
		switch sum, isLogged := f.recovery.Sums[start]; {
		case m.t.Failed():
		case !slices.Contains(allowed, data[at]):
			m.t.Errorf("a power failure leaves wrong data: sector %d has %d, want one of %v", i, data[at], allowed)
		case !f.recovery.IsComplete || f.recovery.Doubts.Contains(at):
		case !isLogged && data[at] != m.saved[at]:
			m.t.Errorf("the log does not name a change of sector %d", i)
		case isLogged && at == start && sum != checksum.None && sum != checksum.Of(data[at:][:blockSize]):
			m.t.Errorf("the log has a wrong sum for sector %d", i)
		}
	}
}

func (m *model) step() {
	ctx := m.t.Context()
	switch m.rng.IntN(24) {
	case 0, 1, 2, 3:
		m.SetPosition(Position{Seq: uint64(m.value)})
		m.flush()
		m.noteFlush()
	case 4:
		m.must(m.Checkpoint(ctx, m.save))
	case 5, 6, 7:
		m.must(m.Advance(ctx, m.save))
	case 8:
		m.adopt(m.losePower())
	case 9:
		m.restart()
	case 10:
		m.Note([]byte("note"))
	case 11:
		disk := []*memoryDisk{m.store, m.log}[m.rng.IntN(2)]
		disk.writeErr = []error{syscall.EIO, syscall.ENOSPC}[m.rng.IntN(2)]
		if m.rng.IntN(2) == 0 {
			_ = m.Checkpoint(ctx, m.save)
		}
		m.change()
		disk.writeErr = nil
		m.must(m.Resume(ctx))
	default:
		m.change()
	}
}

// save is the owner's checkpoint, with concurrent changes.
func (m *model) save() error {
	m.flush()
	m.saved = slices.Clone(m.want)
	for range m.rng.IntN(3) {
		m.change()
	}
	return nil
}

func (m *model) change() {
	unit := []int64{sectorSize, blockSize, blockSize}[m.rng.IntN(3)]
	start := m.rng.Int64N(m.Size()) / unit * unit
	r := drivers.Range{Start: start, End: min(m.Size(), start+roundUp(1+m.rng.Int64N(blockSize<<(m.rng.IntN(5)/3*3)), unit))}
	m.value++
	value := m.value * byte(min(1, m.rng.IntN(6)))
	for sector := range (block.Ranges{r}).Pieces(sectorSize) {
		m.allowed[sector.Start/sectorSize] = append(m.allowed[sector.Start/sectorSize], value)
	}
	data := bytes.Repeat([]byte{value}, int(r.Len()))
	var err error
	if value == 0 {
		err = m.Zero(m.t.Context(), r, true)
	} else {
		err = m.Write(m.t.Context(), data, r.Start)
	}
	if m.store.writeErr == nil && m.log.writeErr == nil {
		m.must(err)
	} else if err != nil {
		data = m.contents()[r.Start:r.End]
	}
	copy(m.want[r.Start:], data)
}

// Damage must not look like a crash, except in the last flush. There it lowers the position.
func TestDamageAnywhereIsNoticed(t *testing.T) {
	const flushes = 12 // They use both segments.
	f := newFixture(t, smallShape(), testBlocks)
	for i := range flushes {
		f.must(f.put(byte(i+1), i, 1))
		f.SetPosition(Position{Seq: uint64(i + 1)})
		f.flush()
	}
	want := f.contents()
	for at := 0; at < len(f.log.disk); at += headerSize - 3 {
		f.log.disk[at]++
		damaged := f.afterPowerFailure(never, never)
		f.log.disk[at]--
		got, found := damaged.contents(), damaged.recovery
		for i := range flushes {
			isEqual := bytes.Equal(got[i*blockSize:][:blockSize], want[i*blockSize:][:blockSize])
			isBehind := i == flushes-1 && damaged.Status().Position.Seq == flushes-1
			if !isEqual && !found.HasLoss && !found.Damaged.Contains(int64(i)*blockSize) && !isBehind {
				t.Fatalf("damage at byte %d silently changes block %d", at, i)
			}
		}
	}
}
