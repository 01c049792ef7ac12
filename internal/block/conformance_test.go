package block_test

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

const (
	sectorSize = 512
	blockSize  = checksum.BlockSize
	volumeSize = 4 << 20
)

// stack is an empty volume for the conformance suite. Only Device and disks are required.
type stack struct {
	block.Device
	// disks are the lowest layers, one for each replica.
	disks []*faultyDisk
	// rejectsTornBlocks is set if a block may be unreadable from a fault until it is overwritten.
	rejectsTornBlocks bool
	// plain is set if no layer above the snapshots needs to know of fast zeros and discards.
	plain *blockfile.Snapshotted
	// snapshot takes a snapshot, and opens each copy of it.
	snapshot func(cairn.SnapshotID) []block.Snapshot
	// decode returns the contents of a disk as hosts would see them, if a layer changes the bytes.
	decode func(block.Reader) block.Reader
	// drain writes what a log holds to the disks.
	drain func() error
	// resume does what the stack requires of its user after a fault in a range. It may replace Device.
	resume func(drivers.Range)
}

// model sends requests to a stack, and knows what it must contain.
type model struct {
	*testing.T
	*stack
	rng         *rand.Rand
	noise       rand.ChaCha8
	want        []byte
	cachedReads int
}

// testConformance checks the contract of block.Device.
func testConformance(t *testing.T, s *stack) {
	const rounds, requests = 6, 50
	m := &model{T: t, stack: s, rng: rand.New(rand.NewPCG(testseed.Get(t), 0)), want: make([]byte, s.Size())}
	m.noise.Seed([32]byte{})
	whole := drivers.Range{End: s.Size()}
	if got, want := m.extents(s, whole), m.extents(s.disks[0].file, whole); !slices.Equal(got, want) {
		t.Errorf("the empty volume has extents %v, and its file %v", got, want)
	}
	snapshots := map[cairn.SnapshotID][]block.Snapshot{}
	contents := map[cairn.SnapshotID][]byte{}
	for round := range rounds {
		for range requests {
			r := m.randomRange()
			m.change(r)
			m.check("a changed range", s.Device, m.want, m.blocksOf(r))
			m.check("a range", s.Device, m.want, m.randomRange())
		}
		if s.snapshot != nil && round%2 == 0 {
			id := cairn.SnapshotID(fmt.Sprintf("0198c000-0000-7000-8000-%012d", round))
			snapshots[id], contents[id] = s.snapshot(id), slices.Clone(m.want)
			for _, snapshot := range snapshots[id] {
				closeLater(t, snapshot)
			}
		}
		m.writeWithFault(s.disks[round%len(s.disks)], []fault{tornWrite, failedSync}[round%2])
		m.check("the volume", s.Device, m.want, whole)
		for i, disk := range s.disks {
			var stored block.Reader = disk
			if s.decode != nil {
				stored = s.decode(disk)
			}
			m.checkRead(fmt.Sprint("disk ", i), stored, m.want, whole)
		}
	}
	if m.cachedReads == 0 && s.disks[0].file.TryRead(make([]byte, blockSize), 0) {
		t.Error("TryRead has never succeeded, although the file supports it")
	}
	for id, copies := range snapshots {
		for i, snapshot := range copies {
			what := fmt.Sprintf("copy %d of snapshot %s", i, id)
			m.check(what, snapshot, contents[id], whole)
			for range requests {
				m.check(what, snapshot, contents[id], m.randomRange())
			}
		}
	}
}

// randomRange prefers the ends and the middle of the volume, so that requests overlap.
func (m *model) randomRange() drivers.Range {
	oneOf := func(values ...int64) int64 { return values[m.rng.IntN(len(values))] }
	size, unit := m.Size(), oneOf(1, sectorSize, blockSize)
	start := oneOf(0, size/2, size, m.rng.Int64N(size)) + m.rng.Int64N(16*blockSize) - 12*blockSize
	start = min(max(start, 0), size-1) / unit * unit
	length := (m.rng.Int64N(oneOf(sectorSize, 3*blockSize, 50*blockSize))/unit + 1) * unit
	return drivers.Range{Start: start, End: min(start+length, size)}
}

func (m *model) blocksOf(r drivers.Range) drivers.Range {
	r = checksum.WholeBlocks(r)
	r.End = min(r.End, m.Size())
	return r
}

// randomize changes a range of the model.
func (m *model) randomize(r drivers.Range) {
	_, _ = m.noise.Read(m.want[r.Start:r.End]) // It never fails.
}

// write copies a range from the model to the device, which must not retain the buffer.
func (m *model) write(r drivers.Range) error {
	data := slices.Clone(m.want[r.Start:r.End])
	defer clear(data)
	return m.Write(m.Context(), data, r.Start)
}

func (m *model) change(r drivers.Range) {
	switch kind := m.rng.IntN(10); {
	case kind < 2:
		clear(m.want[r.Start:r.End])
		must(m.T, m.Zero(m.Context(), r, kind == 0))
	case kind == 2:
		clear(m.want[r.Start:r.End])
		must(m.T, m.write(r))
	case kind == 3:
		m.randomize(r)
		var writes errgroup.Group
		for piece := range (block.Ranges{r}).Pieces(2 * blockSize) {
			writes.Go(func() error { return m.write(piece) })
		}
		must(m.T, writes.Wait())
	case kind == 4 && m.plain != nil:
		if err := m.plain.ZeroFast(r, m.rng.IntN(2) == 0); !errors.Is(err, blockfile.ErrSlowZero) {
			must(m.T, err)
			clear(m.want[r.Start:r.End])
		}
	case kind == 5 && m.plain != nil:
		must(m.T, m.plain.Discard(r))
		must(m.T, m.Read(m.Context(), m.want[r.Start:r.End], r.Start)) // Only this range is undefined.
	default:
		m.randomize(r)
		must(m.T, m.write(r))
	}
}

func (m *model) flushToDisks() error {
	if m.drain != nil {
		return m.drain()
	}
	return m.Flush(m.Context())
}

// writeWithFault writes and flushes while a disk fails. Only replicas can hide that from the host.
func (m *model) writeWithFault(disk *faultyDisk, f fault) {
	must(m.T, m.flushToDisks())
	r, old := m.randomRange(), slices.Clone(m.want)
	for r.Len() < 2*sectorSize {
		r = m.randomRange()
	}
	m.randomize(r)
	disk.setFault(f)
	err := m.write(r)
	isAcknowledged, isReplicated := err == nil, len(m.disks) > 1
	if isAcknowledged {
		err = m.flushToDisks()
	}
	if disk.setFault(noFault) != noFault {
		m.Fatalf("%s at %v: the request has not reached the disk; error: %v", f, r, err)
	}
	if err == nil && !isReplicated {
		m.Fatalf("%s at %v: no request has failed", f, r)
	}
	if m.resume != nil {
		m.resume(r)
	}
	if !isAcknowledged || !isReplicated {
		m.acceptEitherVersion(r, old)
	}
}

// acceptEitherVersion checks that each sector is old or new, and records which it is.
func (m *model) acceptEitherVersion(r drivers.Range, old []byte) {
	for sector := range (block.Ranges{r}).Pieces(sectorSize) {
		got := make([]byte, sector.Len())
		switch err := m.Read(m.Context(), got, sector.Start); {
		case m.rejectsTornBlocks && errors.Is(err, cairn.ErrCorrupt):
			must(m.T, m.write(m.blocksOf(sector)))
		case err != nil:
			m.Fatalf("read %v after a fault: %v", sector, err)
		case bytes.Equal(got, old[sector.Start:sector.End]):
			copy(m.want[sector.Start:], got)
		case !bytes.Equal(got, m.want[sector.Start:sector.End]):
			m.Fatalf("sector %v is neither old nor new after a fault in %v", sector, r)
		}
	}
}

// check compares all that a reader reports about a range with the contents of its volume.
func (m *model) check(what string, from block.Reader, want []byte, r drivers.Range) {
	m.Helper()
	if from.Size() != int64(len(want)) {
		m.Fatalf("%s: the size is %d, want %d", what, from.Size(), len(want))
	}
	for _, hole := range (block.Ranges{r}).Without(m.extents(from, r)) {
		if int64(bytes.Count(want[hole.Start:hole.End], []byte{0})) != hole.Len() {
			m.Fatalf("%s: Extents(%v) omits data in %v", what, r, hole)
		}
	}
	got := dirtyBuffer(r)
	if cached, ok := from.(block.CachedReader); ok && cached.TryRead(got, r.Start) {
		if m.cachedReads++; !bytes.Equal(got, want[r.Start:r.End]) {
			m.Fatalf("%s: TryRead(%v) returns other data", what, r)
		}
	}
	m.checkRead(what, from, want, r)
}

func (m *model) checkRead(what string, from block.Reader, want []byte, r drivers.Range) {
	m.Helper()
	got := dirtyBuffer(r)
	if err := from.Read(m.Context(), got, r.Start); err != nil || !bytes.Equal(got, want[r.Start:r.End]) {
		m.Fatalf("%s: Read(%v) does not return what was written; error: %v", what, r, err)
	}
}

// dirtyBuffer exposes a read that skips holes.
func dirtyBuffer(r drivers.Range) []byte { return bytes.Repeat([]byte{0xa5}, int(r.Len())) }

func (m *model) extents(from block.Reader, r drivers.Range) []drivers.Range {
	m.Helper()
	all, err := from.Extents(m.Context(), r)
	must(m.T, err)
	end := r.Start
	for _, extent := range all {
		if extent.Start < end || extent.Len() <= 0 || extent.End > r.End {
			m.Fatalf("Extents(%v) = %v, want sorted and disjoint parts of the range", r, all)
		}
		end = extent.End
	}
	return all
}
