// Package writelog is the layer of a replica that appends small writes to a log, and announces all
// other changes there. A flush then needs one sync, and a crash leaves little in doubt. DESIGN.md has
// the ordering rules and the format.
package writelog

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

// File stores a log. It has FileSize bytes, and is not part of any snapshot.
type File interface {
	block.Device
	// DropCache makes reads return what the disk has.
	DropCache() error
}

// Store is the layer below.
type Store interface {
	block.Device
	IsPrepared(offset, length int64) bool
	PrepareRanges([]drivers.Range) error
	ReadDisk(p []byte, offset int64) error
}

// Config configures a Device. Only Store is required for one that gets no changes.
type Config struct {
	Store  Store
	Budget *Budget // may be nil
	Logger *slog.Logger
	// Filled asks the owner to call Advance. It must not block.
	Filled func()
	// Failed is called after a call other than Flush has met a failed sync. It may call Flush.
	Failed func()
	// Violated receives the broken invariants. It may be nil.
	Violated block.ViolationHandler
	// Timeout is how long a checkpoint should take. A change waits up to five times as long for room.
	Timeout time.Duration
	Shape
}

// Shape has the sizes that simulations reduce. Zero stands for the default.
type Shape struct {
	// SegmentSize must be a multiple of 4 KiB, and leave room for a write of 2*LargeWrite.
	SegmentSize int64
	// LargeWrite is the size from which writes go to the store.
	LargeWrite int64
	// HotSize limits the bytes that one segment announces for such writes.
	HotSize int64
	// MaxUnsynced is the number of records after which a write syncs the log.
	MaxUnsynced uint64
}

// FileSize returns the size of a log with this shape.
func (s Shape) FileSize() int64 { return 2 * (blockSize + s.withDefaults().SegmentSize) }

func (s Shape) withDefaults() Shape {
	return Shape{
		SegmentSize: cmp.Or(s.SegmentSize, FileSize/2-blockSize), LargeWrite: cmp.Or(s.LargeWrite, 128<<10),
		HotSize: cmp.Or(s.HotSize, 32<<20), MaxUnsynced: cmp.Or(s.MaxUnsynced, 512),
	}
}

// Device is a store with its log. Until it has one, all requests pass through. The caller must not
// change a block twice at the same time. Start, Load, Reload, Advance, Checkpoint and Close must not
// overlap each other.
type Device struct {
	cfg             Config
	buffers         sync.Pool // of *[]byte
	positionWarning rate.Sometimes
	// draining is held while logged blocks are written to the store, or overwritten there. appending is
	// held while the file is written, and is taken second.
	draining, appending semaphore
	logSync, storeSync  syncer
	erasures            atomic.Int64 // how many more times Erase overwrites the retired records

	// These change only under both appending and mu.
	file            File
	super           superblock
	current, sealed *segment        // sealed is nil unless a segment waits for its checkpoint
	index           map[int64]int64 // from the offset of a logged block to that of its data in the file
	needsResume     bool            // whether the file may differ from super, or have records that do not count
	allocated       [2]int64        // the bytes of each segment that have been written
	storedPosition  Position

	mu       sync.Mutex // never held during I/O
	failure  error      // of a sync; it stays until Reload
	reuses   uint64     // counts the times that places in the file have become free
	notes    []record   // for the next append
	position Position
	// lastDirect is the count of storeSync that a flush must reach.
	lastDirect uint64
	streams    streams
	admission
}

var _ block.Device = (*Device)(nil)

// segment is the part of the log that one checkpoint retires.
type segment struct {
	slot       int
	first      uint64 // the number of its first record
	size       int64
	shortLimit int64 // 0 unless it began during Shorten
	hot        [directKinds]block.Ranges
	lastIntent uint64
	// isIncomplete is set if something has changed in its time that it does not name.
	isIncomplete bool
	// isDrained is cleared if a failed change may have undone a part of the drain.
	isDrained bool
	changes   sync.WaitGroup // those that have not ended

	// Only assertions read these: the number of those changes, and the count of storeSync for the drain.
	openChanges atomic.Int32
	lastInStore uint64
}

// New returns a device without a log.
func New(cfg Config) *Device {
	cfg.Shape, cfg.Budget = cfg.withDefaults(), cmp.Or(cfg.Budget, NewBudget(0))
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	d := &Device{cfg: cfg, draining: newSemaphore(), appending: newSemaphore(), index: make(map[int64]int64)}
	d.logSync.running, d.storeSync.running = newSemaphore(), newSemaphore()
	d.positionWarning.Interval = time.Minute
	d.current = &segment{first: 1, isIncomplete: true}
	d.admission = admission{capacity: initialCapacity, checkpointed: make(chan struct{})}
	d.countDirectChange() // An earlier process may have left some.
	return d
}

func (d *Device) lock() (unlock func()) {
	d.mu.Lock()
	return d.mu.Unlock
}

func (d *Device) startOf(slot int) int64 {
	return int64(slot)*(blockSize+d.cfg.SegmentSize) + blockSize
}

// Status describes a log.
type Status struct {
	IsEnabled, IsBypassed bool
	// First is at most the oldest record that counts on the disk. It is 0 without a log.
	First uint64
	// Blocks is the number of blocks that the store may lack.
	Blocks   int
	Position Position
	// LastDirect numbers the latest change that has only an intent, or is 0 if the current segment has none.
	LastDirect uint64
}

// Status returns the state of the log.
func (d *Device) Status() Status {
	defer d.lock()()
	s := Status{IsEnabled: d.file != nil, IsBypassed: d.isBypassed(), First: d.super.First, Blocks: len(d.index), Position: d.position}
	if s.IsEnabled && len(d.current.hot[directWrite])+len(d.current.hot[directZero]) > 0 {
		s.LastDirect = d.lastDirect
	}
	if d.needsResume { // The superblock may be only in the page cache.
		s.First = 1
	}
	return s
}

// location relates a logged block to its data.
type location struct{ offset, inFile int64 }

func (l location) block() drivers.Range { return span(l.offset, blockSize) }

func span(offset int64, length int) drivers.Range {
	return drivers.Range{Start: offset, End: offset + int64(length)}
}

// locate returns the logged blocks that a range touches, in order. d.mu is held.
func (d *Device) locate(r drivers.Range) (found []location) {
	r = checksum.WholeBlocks(r)
	if r.Len()/blockSize <= int64(len(d.index)) {
		for offset := r.Start; offset < r.End; offset += blockSize {
			if inFile, ok := d.index[offset]; ok {
				found = append(found, location{offset, inFile})
			}
		}
		return found
	}
	for offset, inFile := range d.index {
		if r.Start <= offset && offset < r.End {
			found = append(found, location{offset, inFile})
		}
	}
	slices.SortFunc(found, func(a, b location) int { return cmp.Compare(a.offset, b.offset) })
	return found
}

// lookUp is locate for a caller without d.mu. The locations are valid while d.reuses is unchanged.
func (d *Device) lookUp(r drivers.Range) (found []location, reuses uint64) {
	defer d.lock()()
	return d.locate(r), d.reuses
}

func rangesOf(logged []location) (ranges block.Ranges) {
	for _, l := range logged {
		ranges = block.AppendRange(ranges, l.block())
	}
	return ranges
}

// Size implements block.Reader.
func (d *Device) Size() int64 { return d.cfg.Store.Size() }

// Read implements block.Reader.
func (d *Device) Read(ctx context.Context, p []byte, offset int64) error {
	return d.read(ctx, p, offset, func(p []byte, offset int64) error { return d.cfg.Store.Read(ctx, p, offset) })
}

// ReadDisk is like Read, but uses the store's ReadDisk.
func (d *Device) ReadDisk(p []byte, offset int64) error {
	return d.read(context.Background(), p, offset, d.cfg.Store.ReadDisk)
}

func (d *Device) read(ctx context.Context, p []byte, offset int64, fromStore func([]byte, int64) error) error {
	r := span(offset, len(p))
	for {
		logged, before := d.lookUp(r)
		if len(logged) == 0 {
			return fromStore(p, offset)
		}
		for _, gap := range (block.Ranges{r}).Without(rangesOf(logged)) {
			if err := fromStore(p[gap.Start-offset:gap.End-offset], gap.Start); err != nil {
				return err
			}
		}
		err := d.readLogged(ctx, p, offset, logged)
		if _, after := d.lookUp(drivers.Range{}); after == before {
			return err
		}
	}
}

// readLogged fills the parts of p that some logged blocks cover.
func (d *Device) readLogged(ctx context.Context, p []byte, offset int64, logged []location) error {
	for len(logged) > 0 {
		first, n := logged[0], int64(1)
		for n < int64(len(logged)) && logged[n] == (location{first.offset + n*blockSize, first.inFile + n*blockSize}) {
			n++
		}
		start, end := max(first.offset, offset), min(first.offset+n*blockSize, offset+int64(len(p)))
		if err := d.file.Read(ctx, p[start-offset:end-offset], first.inFile+start-first.offset); err != nil {
			return wrap(err)
		}
		logged = logged[n:]
	}
	return nil
}

// TryRead implements block.CachedReader.
func (d *Device) TryRead(p []byte, offset int64) bool {
	logged, before := d.lookUp(span(offset, len(p)))
	if len(logged) == 0 {
		cached, ok := d.cfg.Store.(block.CachedReader)
		return ok && cached.TryRead(p, offset)
	}
	cached, ok := d.file.(block.CachedReader)
	ok = ok && logged[0].block() == span(offset, len(p)) && cached.TryRead(p, logged[0].inFile)
	_, after := d.lookUp(drivers.Range{})
	return ok && after == before
}

// Extents implements block.Reader.
func (d *Device) Extents(ctx context.Context, r drivers.Range) ([]drivers.Range, error) {
	logged, _ := d.lookUp(r) // A block leaves the log only after the store has it.
	stored, err := d.cfg.Store.Extents(ctx, r)
	if err != nil || len(logged) == 0 {
		return stored, err
	}
	return block.Union(stored, rangesOf(logged).Within(r)), nil
}
