package checksum

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"hash/crc32"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"syscall"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
	"github.com/cairn-storage/cairn/internal/block"
)

const sectorSize = 512

// sparseDisk is a device of any size, with a cache that it can lose.
type sparseDisk struct {
	size int64

	mu                sync.Mutex
	cached, durable   map[int64][sectorSize]byte
	unreadable        block.Ranges
	writeErr, syncErr error
}

func newSparseDisk(size int64) *sparseDisk {
	return &sparseDisk{size: size, cached: map[int64][sectorSize]byte{}, durable: map[int64][sectorSize]byte{}}
}

func (d *sparseDisk) Size() int64 { return d.size }

func (d *sparseDisk) Read(_ context.Context, p []byte, offset int64) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if offset+int64(len(p)) > d.size || len(d.unreadable.Within(span(offset, len(p)))) > 0 {
		return syscall.EIO
	}
	for at := 0; at < len(p); at += sectorSize {
		sector := d.cached[offset+int64(at)]
		copy(p[at:], sector[:])
	}
	return nil
}

func (d *sparseDisk) Write(_ context.Context, p []byte, offset int64) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	for at := 0; at < len(p) && (at == 0 || d.writeErr == nil); at += sectorSize {
		d.cached[offset+int64(at)] = [sectorSize]byte(p[at:])
	}
	return d.writeErr
}

func (d *sparseDisk) Zero(_ context.Context, r drivers.Range, _ bool) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	maps.DeleteFunc(d.cached, func(at int64, _ [sectorSize]byte) bool { return at >= r.Start && at < r.End })
	return nil
}

func (d *sparseDisk) Extents(_ context.Context, r drivers.Range) (all []drivers.Range, _ error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for at := range d.cached {
		all = append(all, span(at, sectorSize))
	}
	return block.Union(all).Within(r), nil
}

// Flush loses the unflushed writes if it fails.
func (d *sparseDisk) Flush(context.Context) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.syncErr != nil {
		d.cached = maps.Clone(d.durable)
	}
	d.durable = maps.Clone(d.cached)
	return d.syncErr
}

func (d *sparseDisk) losePower(isKept func() bool) {
	both := maps.Clone(d.cached)
	maps.Copy(both, d.durable)
	for _, at := range slices.Sorted(maps.Keys(both)) {
		if isKept() {
			d.durable[at] = d.cached[at]
		}
	}
	d.cached = maps.Clone(d.durable)
}

type fixture struct {
	*testing.T
	*Device
	disk, file *sparseDisk
	number     uint64
}

func newFixture(t *testing.T, size, cachedPages int64) *fixture {
	t.Helper()
	f := &fixture{T: t, disk: newSparseDisk(size), file: newSparseDisk(FileSize(size))}
	f.Device = New(Config{Cache: NewCache(cachedPages * pageSize), Logger: slog.New(slog.DiscardHandler), Violated: failAtEnd(t)}, f.disk)
	f.must(f.Create(t.Context(), f.file, func() []drivers.Range { return nil }))
	f.must(f.checkpoint())
	return f
}

func (f *fixture) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

func (f *fixture) checkpoint() error {
	number, err := f.Checkpoint(f.Context(), func() error { return f.Flush(f.Context()) })
	f.number = max(f.number, number)
	return err
}

func (f *fixture) reopen() error {
	f.Release()
	f.Device = New(f.cfg, f.disk)
	return f.Load(f.Context(), f.file, f.number)
}

func filled(value byte) []byte { return bytes.Repeat([]byte{value}, BlockSize) }

func (f *fixture) put(to block.Device, value byte, offset int64) {
	f.Helper()
	f.must(to.Write(f.Context(), filled(value), offset))
}

func (f *fixture) stateAt(offset int64) State {
	f.Helper()
	blocks, err := f.Inspect(f.Context(), filled(0), offset)
	f.must(err)
	return blocks[0].State
}

func TestStateAfterFault(t *testing.T) {
	first := span(0, BlockSize)
	never := func() bool { return false }
	for name, test := range map[string]struct {
		fault func(*fixture)
		want  State
	}{
		"none":                      {func(*fixture) {}, Verified},
		"other data":                {func(f *fixture) { f.put(f.disk, 9, 0) }, Damaged},
		"a hole":                    {func(f *fixture) { clear(f.disk.cached) }, Damaged},
		"a bad sector":              {func(f *fixture) { f.disk.unreadable = block.Ranges{first} }, Unreadable},
		"first sums zeroed":         {func(f *fixture) { f.put(f.file, 0, withoutChanges.pageOffset(0, 0)) }, Verified},
		"second sums replaced":      {func(f *fixture) { f.put(f.file, 0xee, withoutChanges.pageOffset(0, 1)) }, Verified},
		"second sums all ones":      {func(f *fixture) { f.put(f.file, 0xff, withoutChanges.pageOffset(0, 1)) }, Unknown},
		"first sums unreadable":     {func(f *fixture) { f.file.unreadable = block.Ranges{span(withoutChanges.pageOffset(0, 0), 1)} }, Verified},
		"all sums unreadable":       {func(f *fixture) { f.file.unreadable = block.Ranges{span(pagesOffset, copies*stripeSize)} }, Unknown},
		"other sums and data":       {func(f *fixture) { f.put(f.file, 7, withoutChanges.pageOffset(0, 0)); f.put(f.disk, 9, 0) }, Damaged},
		"first superblock replaced": {func(f *fixture) { f.put(f.file, 7, 0); f.must(f.reopen()) }, Verified},
		"a crash":                   {func(f *fixture) { f.Distrust(first) }, Plausible},
		"a write after a crash":     {func(f *fixture) { f.Distrust(first); f.put(f, 2, 0) }, Verified},
		"a torn write":              {func(f *fixture) { f.disk.writeErr = syscall.EIO; _ = f.Write(f.Context(), filled(2), 0) }, Unknown},
		"other sums, loaded during a read error": {func(f *fixture) {
			f.put(f.file, 0x7f, withoutChanges.pageOffset(0, 0))
			f.disk.unreadable = block.Ranges{first}
			f.stateAt(0)
			f.disk.unreadable = nil
		}, Unknown},
		"other sums, a write, and a failed sync of the sums": {func(f *fixture) {
			f.put(f.file, 0, withoutChanges.pageOffset(0, 0))
			f.file.syncErr = syscall.EIO
			f.put(f, 2, 0)
		}, Verified},
		"other sums, loaded during a write that fails": {func(f *fixture) {
			f.put(f.file, 0, withoutChanges.pageOffset(0, 0))
			_ = f.change(f.Context(), first, filled(2), func() (func(), error) {
				f.put(f.disk, 2, 0)
				clear(f.table.Load().dirty) // The page has left the cache.
				f.stateAt(0)
				return func() {}, syscall.EIO
			})
		}, Unknown},
		"a torn repair": {func(f *fixture) {
			f.put(f.disk, 9, 0)
			f.disk.writeErr = syscall.EIO
			_ = f.Repair(f.Context(), filled(1), 0)
		}, Damaged},
		"a partial write to a damaged block, and a crash": {func(f *fixture) {
			f.put(f.disk, 9, 0)
			f.must(f.Write(f.Context(), filled(2)[:sectorSize], sectorSize))
			f.file.losePower(never)
			f.must(f.reopen())
			f.Distrust(first)
		}, Damaged},
		"a write to a lost block, and a crash": {func(f *fixture) {
			f.must(f.SetSums(f.Context(), 0, None|Lost))
			f.put(f, 2, 0)
			f.file.losePower(never)
			f.must(f.reopen())
			f.Distrust(first)
		}, Plausible},
		"a failed sync of cached sums": {func(f *fixture) {
			f.put(f, 2, 0)
			f.failCheckpointOnce()
		}, Verified},
		"a failed sync of evicted sums": {func(f *fixture) {
			for index := range int64(4) {
				f.put(f, 2, index*pageSpan)
			}
			f.failCheckpointOnce()
		}, Unknown},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, 4*pageSpan, 2)
			f.put(f, 1, 0)
			f.must(errors.Join(f.checkpoint(), f.reopen()))
			test.fault(f)
			if got := f.stateAt(0); got != test.want {
				t.Errorf("the state is %d, want %d", got, test.want)
			}
			if err := f.Read(t.Context(), make([]byte, 10), 100); (err == nil) != (test.want >= Plausible) {
				t.Errorf("Read() = %v", err)
			}
			if data, err := f.Extents(t.Context(), span(0, pageSpan)); err != nil || !block.Ranges(data).Contains(0) {
				t.Errorf("Extents() = %v, %v; want the block", data, err)
			}
		})
	}
}

func (f *fixture) failCheckpointOnce() {
	f.Helper()
	if f.file.syncErr = syscall.EIO; f.checkpoint() == nil {
		f.Error("the checkpoint has succeeded without a sync")
	}
	f.file.syncErr = nil
	f.must(errors.Join(f.checkpoint(), f.reopen()))
}

func TestOutdatedSumsAreRejected(t *testing.T) {
	f := newFixture(t, pageSpan, 1)
	image := maps.Clone(f.file.cached)
	f.put(f, 1, 0)
	f.must(f.checkpoint())
	f.file.cached = image
	if err := f.reopen(); !errors.Is(err, ErrUnusable) || !errors.Is(err, cairn.ErrCorrupt) {
		t.Errorf("Load() = %v, want ErrUnusable", err)
	}
}

func TestCrashNeverLooksLikeDamage(t *testing.T) {
	rng := rand.New(rand.NewPCG(testseed.Get(t), 0))
	// The changes cross the ends of pages and of a stripe, and reach a last block that is short.
	const window, size = 4 * BlockSize, stripeSpan + 2*BlockSize - sectorSize
	starts := []int64{0, pageSpan - window/2, 5*pageSpan - window/2, stripeSpan - window/2}
	f := newFixture(t, size, 3)
	var recent []drivers.Range
	for step := range 2000 {
		start := starts[rng.IntN(len(starts))]
		r := drivers.Range{Start: start + rng.Int64N(window/sectorSize-1)*sectorSize}
		r.End = min(r.Start+(1+rng.Int64N(20))*sectorSize, start+window, size)
		switch action := rng.IntN(10); {
		case action < 5:
			recent = append(recent, WholeBlocks(r))
			f.must(f.Write(t.Context(), bytes.Repeat([]byte{byte(step)}, int(r.Len())), r.Start))
		case action == 5:
			recent = append(recent, WholeBlocks(r))
			f.must(f.Zero(t.Context(), r, true))
		case action == 6:
			recent = nil
			f.must(f.checkpoint())
		case action == 7:
			f.disk.losePower(func() bool { return rng.IntN(2) == 0 })
			f.file.losePower(func() bool { return rng.IntN(2) == 0 })
			f.must(f.reopen())
			f.Distrust(recent...)
		default:
			data := make([]byte, window)
			f.must(ReadPadded(t.Context(), f.disk, data, start))
			f.must(f.Confirm(t.Context(), span(start, window), appendSumsOf(nil, data)))
		}
		uncertain, _ := f.Uncertain()
		for at := start; at < start+window; at += BlockSize {
			if state := f.stateAt(at); state < Unknown || state != Verified && !uncertain.Contains(at) {
				t.Fatalf("step %d: the block at %d has state %d; uncertain: %v", step, at, state, uncertain)
			}
		}
	}
}

func TestMemoryDoesNotGrowWithVolume(t *testing.T) {
	const size, cachedPages, stride = 8 << 40, 64, 16 << 30
	f := newFixture(t, size, cachedPages)
	for at := int64(0); at < size; at += stride {
		if f.put(f, 1, at); f.cfg.Cache.pages.Load() > cachedPages+evictionBatch {
			t.Fatalf("%d pages are cached", f.cfg.Cache.pages.Load())
		}
	}
	f.must(errors.Join(f.Zero(t.Context(), drivers.Range{End: size / 2}, true), f.checkpoint(), f.reopen()))
	for at := int64(0); at < size; at += stride {
		if state := f.stateAt(at); state != Verified || f.cfg.Cache.pages.Load() > cachedPages {
			t.Fatalf("the block at %d has state %d, with %d cached pages", at, state, f.cfg.Cache.pages.Load())
		}
	}
	if used := len(f.file.cached) * sectorSize; used > copies*(size/stride+1)*pageSize {
		t.Errorf("the sums use %d bytes after a trim of holes", used)
	}
	if f.Release(); f.cfg.Cache.pages.Load() != 0 {
		t.Errorf("a released device has %d pages", f.cfg.Cache.pages.Load())
	}
}

func TestSuperblockWidensTooManyRanges(t *testing.T) {
	var uncertain block.Ranges
	for i := range int64(3 * maxRanges) {
		uncertain = append(uncertain, span(3*i*pageSpan, BlockSize))
	}
	encoded := superblock{checkpoint: 1, uncertain: uncertain}.encode()
	if dropped := uncertain.Without(decodeSuperblock(encoded[:superblockSize]).uncertain); len(dropped) > 0 {
		t.Errorf("%d ranges are no longer uncertain", len(dropped))
	}
}

func TestBlocksThatEndInTheirCRCDiffer(t *testing.T) {
	withCRC := func(value byte) []byte {
		data := filled(value)[:BlockSize-crc32.Size]
		return binary.LittleEndian.AppendUint32(data, crc32.Checksum(data, crc32.MakeTable(crc32.Castagnoli)))
	}
	if Of(withCRC(1)) == Of(withCRC(2)) {
		t.Error("the sums are equal")
	}
}

// Stored sums must keep their meaning in later releases.
func TestFormat(t *testing.T) {
	f := newFixture(t, 2*stripeSpan, 1)
	f.put(f, 1, stripeSpan+pageSpan+BlockSize)
	f.Distrust(span(BlockSize, BlockSize))
	f.must(f.checkpoint())
	const (
		wantSuperblock = "ed35ff26b0eb257b00000000000000020000000000000001000000000000100000000000000020"
		wantSums       = "0000000042a38cc6"
	)
	for offset, want := range map[int64]string{0: wantSuperblock, 64 << 10: wantSuperblock, 644 << 10: wantSums, 900 << 10: wantSums} {
		sector := f.file.cached[offset]
		if got := hex.EncodeToString(bytes.TrimRight(sector[:], "\x00")); got != want {
			t.Errorf("offset %d has %s, want %s", offset, got, want)
		}
	}
}

func TestSuperblockSurvivesPowerLossAndDamage(t *testing.T) {
	for i := range int64(copies) {
		f := newFixture(t, pageSpan, 4)
		number, err := f.Checkpoint(t.Context(), func() error { return nil })
		f.file.losePower(func() bool { return false })
		delete(f.file.cached, i*superblockSize)
		if err := errors.Join(err, New(f.cfg, f.disk).Load(t.Context(), f.file, number)); err != nil {
			t.Errorf("without copy %d: %v", i, err)
		}
	}
}
