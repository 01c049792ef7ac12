package writelog

import (
	"bytes"
	"context"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

const sectorSize = 512

// memoryDisk is a file with a page cache. It is a File and a Store.
type memoryDisk struct {
	mu          *sync.Mutex // shared with the other disk of a fixture
	cache, disk []byte
	dirty       block.Ranges
	syncs       int
	allocated   block.Ranges
	isFull      bool
	// A write that returns writeErr has had its effect. A sync that returns syncErr has lost its data.
	writeErr, syncErr error
	// changed is called with mu held after each write and sync. beforeRead is called once.
	changed, beforeRead func()
}

func newDisk(mu *sync.Mutex, contents []byte) *memoryDisk {
	return &memoryDisk{mu: mu, cache: contents, disk: slices.Clone(contents), changed: doNothing}
}

func (m *memoryDisk) Size() int64                         { return int64(len(m.cache)) }
func (m *memoryDisk) IsPrepared(_, _ int64) bool          { return true }
func (m *memoryDisk) PrepareRanges([]drivers.Range) error { return nil }

func (m *memoryDisk) Extents(context.Context, drivers.Range) ([]drivers.Range, error) {
	return nil, nil
}

func (m *memoryDisk) Read(_ context.Context, p []byte, offset int64) error {
	return m.ReadDisk(p, offset)
}

func (m *memoryDisk) ReadDisk(p []byte, offset int64) error {
	if before := m.beforeRead; before != nil {
		m.beforeRead = nil
		before()
	}
	copy(p, m.cache[offset:][:len(p)])
	return nil
}

func (m *memoryDisk) Write(_ context.Context, p []byte, offset int64) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	allocated := block.Union(m.allocated, block.Ranges{span(offset, len(p))})
	if m.isFull && allocated.Total() > m.allocated.Total() {
		return syscall.ENOSPC
	}
	m.allocated = allocated
	copy(m.cache[offset:][:len(p)], p)
	m.dirty = block.Union(m.dirty, block.Ranges{span(offset, len(p))})
	m.changed()
	return m.writeErr
}

func (m *memoryDisk) Zero(ctx context.Context, r drivers.Range, _ bool) error {
	return m.Write(ctx, make([]byte, r.Len()), r.Start)
}

func (m *memoryDisk) Flush(context.Context) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.writeBack(m.disk, func() bool { return m.syncErr == nil })
	m.dirty = nil
	m.syncs++
	m.changed()
	return m.syncErr
}

func (m *memoryDisk) DropCache() error {
	m.cache = m.image(func() bool { return true })
	return nil
}

// image returns the contents after a power failure.
func (m *memoryDisk) image(isKept func() bool) []byte {
	return m.writeBack(slices.Clone(m.disk), isKept)
}

func (m *memoryDisk) writeBack(to []byte, isKept func() bool) []byte {
	for part := range m.dirty.Pieces(sectorSize) {
		if isKept() {
			copy(to[part.Start:part.End], m.cache[part.Start:])
		}
	}
	return to
}

// fixture is a device with a complete log. Nothing retires its segments in the background.
type fixture struct {
	*Device
	t          *testing.T
	store, log *memoryDisk
	recovery   *Recovery
	failures   int // calls of Config.Failed
}

const testBlocks = 12

func smallShape() Shape {
	return Shape{SegmentSize: 10 * blockSize, LargeWrite: 2 * blockSize, HotSize: 4 * blockSize, MaxUnsynced: 6}
}

func newFixture(t *testing.T, shape Shape, blocks int) *fixture {
	mu := new(sync.Mutex)
	f := &fixture{t: t, store: newDisk(mu, make([]byte, blocks*blockSize)), log: newDisk(mu, make([]byte, shape.FileSize()))}
	f.create(shape)
	f.must(f.Start(t.Context(), f.log, func(uint64) error { return nil }))
	f.checkpoint()
	f.store.syncs, f.log.syncs = 0, 0
	return f
}

func (f *fixture) create(shape Shape) {
	f.Device = New(Config{
		Store: f.store, Shape: shape, Timeout: time.Second, Filled: doNothing, Failed: func() { f.failures++ },
		Violated: failAtEnd(f.t),
	})
}

// restart loads the log in a new process.
func (f *fixture) restart() *fixture {
	f.t.Helper()
	f.create(f.cfg.Shape)
	var err error
	f.recovery, err = f.Load(f.t.Context(), f.log, 0)
	f.must(err)
	return f
}

// afterPowerFailure returns another fixture, and leaves this one as it is.
func (f *fixture) afterPowerFailure(inStore, inLog func() bool) *fixture {
	mu := new(sync.Mutex)
	return (&fixture{Device: f.Device, t: f.t, store: newDisk(mu, f.store.image(inStore)), log: newDisk(mu, f.log.image(inLog))}).restart()
}

func never() bool   { return false }
func noSave() error { return nil }

func (f *fixture) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) checkpoint() { f.must(f.Checkpoint(f.t.Context(), noSave)) }
func (f *fixture) flush()      { f.must(f.Flush(f.t.Context())) }

func (f *fixture) put(value byte, first, blocks int) error {
	return f.Write(f.t.Context(), bytes.Repeat([]byte{value}, blocks*blockSize), int64(first)*blockSize)
}

func (f *fixture) contents() []byte {
	data := make([]byte, f.Size())
	f.must(f.Read(f.t.Context(), data, 0))
	return data
}

// expect checks the first blocks.
func (f *fixture) expect(values ...byte) {
	f.t.Helper()
	data := f.contents()
	for i, value := range values {
		if got := data[i*blockSize:][:blockSize]; bytes.Count(got, []byte{value}) != blockSize {
			f.t.Fatalf("block %d starts with %d, want only %d", i, got[0], value)
		}
	}
}
