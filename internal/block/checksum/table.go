package checksum

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"math"
	"sync"
	"sync/atomic"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/changes"
)

// table caches the pages of a file of sums.
type table struct {
	data, file block.Reader
	writer     block.Device // the file, or nil for a snapshot
	cache      *Cache
	logger     *slog.Logger
	violated   block.ViolationHandler
	pageSpan   int64
	changes    atomic.Pointer[changes.Record] // nil while there is none
	// These semaphores are held while pages are written, while the file is synced, and while the superblock
	// is replaced.
	writing, syncing, recording chan struct{}

	mu sync.Mutex // never held during I/O
	superblock
	clean, dirty map[int64]*page
	loading      map[int64]chan struct{}
	unsynced     block.Ranges // of the volume; their pages were written since the last sync
	unsaved      block.Ranges // their sync has failed, so a hole may hide older sums on the disk
	stale        block.Ranges // their sync has failed, and the uncertain sums may predate any number of writes
	hiding       block.Ranges // their pages may have marks on the disk that they lack in memory
	failedSyncs  int
	losses       int    // counts the failed syncs and the unreadable pages
	syncedIn     uint64 // the checkpoint at the start of the last successful sync, for assertions
	isClosed     bool

	stored superblock // the last one that was written
	// These have the guesses since the last checkpoint began, and those that no durable superblock has.
	guessed, unrecorded block.Ranges
}

type page struct {
	sums []Sum
	// isFresh has a bit for each sum that was set since it became uncertain.
	isFresh [sumsPerPage / 64]uint64
	version uint64 // counts the changes
	// writtenIn is the checkpoint at the last read or write of the page, for assertions.
	writtenIn uint64
	// wasUnsynced is set if the page was read when the kernel might have lost its last write.
	wasUnsynced bool
}

func newTable(cfg Config, data, file block.Reader, writer block.Device, r superblock) *table {
	r.uncertain = r.uncertain.Within(WholeBlocks(drivers.Range{End: data.Size()}))
	t := &table{
		data: data, file: file, writer: writer, cache: cfg.Cache, logger: cfg.Logger, violated: cfg.Violated, superblock: r, stored: r,
		pageSpan: cmp.Or(int64(cfg.SumsPerPage)*BlockSize, pageSpan),
		writing:  make(chan struct{}, 1), syncing: make(chan struct{}, 1), recording: make(chan struct{}, 1),
		clean: make(map[int64]*page), dirty: make(map[int64]*page), loading: make(map[int64]chan struct{}),
	}
	t.cache.add(t)
	return t
}

func (t *table) slotOf(offset int64) int64 { return offset % t.pageSpan / BlockSize }

func (t *table) pageRange(index int64) drivers.Range { return span(index*t.pageSpan, int(t.pageSpan)) }

// lookup returns a cached page, or nil. t.mu is held.
func (t *table) lookup(index int64) *page {
	if p := t.dirty[index]; p != nil {
		return p
	}
	return t.clean[index]
}

// markDirty records a change of a page. t.mu is held.
func (t *table) markDirty(index int64, p *page) {
	delete(t.clean, index)
	t.dirty[index] = p
	p.version++
}

// isCertain reports whether the sum of the block at an offset is certain. t.mu is held.
func (t *table) isCertain(p *page, offset int64) bool {
	slot := t.slotOf(offset)
	return p.isFresh[slot/64]&(1<<(slot%64)) != 0 || !t.uncertain.Contains(offset)
}

// sumToMatch returns a block's sum, or None if a match would not make the block plausible: a sum that
// was never stored describes zeros, and a stale one describes a dropped write. t.mu is held.
func (t *table) sumToMatch(p *page, offset int64) Sum {
	sum := p.sums[t.slotOf(offset)]
	isUnset := sum == 0 && t.isBuilding && t.writer != nil
	if (isUnset || sum&Lost == 0 && t.stale.Contains(offset)) && !t.isCertain(p, offset) {
		return None
	}
	return sum
}

// distrust makes the sums of the blocks that the ranges touch uncertain. t.mu is held.
func (t *table) distrust(ranges ...drivers.Range) {
	var added block.Ranges
	for _, r := range block.Union(ranges) {
		added = block.AppendRange(added, WholeBlocks(r))
	}
	added = added.Within(WholeBlocks(drivers.Range{End: t.data.Size()}))
	t.uncertain = block.Union(t.uncertain, added)
	for _, pages := range []map[int64]*page{t.clean, t.dirty} {
		for index, p := range pages {
			for part := range added.Within(t.pageRange(index)).Pieces(BlockSize) {
				p.isFresh[t.slotOf(part.Start)/64] &^= 1 << (t.slotOf(part.Start) % 64)
			}
		}
	}
}

// distrustGuesses is distrust for sums that could not be read. Their blocks have not changed, so
// after a crash only the superblock can tell that they are uncertain. t.mu is held.
func (t *table) distrustGuesses(ranges ...drivers.Range) {
	t.distrust(ranges...)
	t.guessed, t.unrecorded = block.Union(t.guessed, ranges), block.Union(t.unrecorded, ranges)
}

// visit calls f, with t.mu held, for each page of a range of whole blocks.
func (t *table) visit(ctx context.Context, r drivers.Range, f func(p *page, part drivers.Range)) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	for part := range (block.Ranges{r}).Pieces(t.pageSpan) {
		p, err := t.load(ctx, part.Start/t.pageSpan)
		if err != nil {
			return fmt.Errorf("read checksums: %w", err)
		}
		f(p, part)
	}
	return nil
}

// load returns a page. t.mu is held, but released while the call waits.
func (t *table) load(ctx context.Context, index int64) (*page, error) {
	for loaded := t.loading[index]; loaded != nil; loaded = t.loading[index] {
		t.mu.Unlock()
		<-loaded
		t.mu.Lock()
	}
	if p := t.lookup(index); p != nil {
		return p, nil
	}
	loaded, uncertain := make(chan struct{}), t.uncertain
	t.loading[index] = loaded
	wasUnsynced := t.unsynced.Contains(index*t.pageSpan) || len(t.syncing) > 0
	t.mu.Unlock()
	t.cache.makeRoom()
	sums, needsRewrite, err := t.readPage(context.WithoutCancel(ctx), index, uncertain)
	t.mu.Lock()
	delete(t.loading, index)
	close(loaded)
	switch {
	case t.isClosed:
		return nil, fs.ErrClosed
	case errors.Is(err, errNoCopy) && !errors.Is(err, cairn.ErrNotFound): // A deleted snapshot is no loss.
		// An error would make these blocks unwritable for as long as the two sectors are bad.
		t.logger.Error("checksum: a range has lost its checksums", "offset", index*t.pageSpan, "bytes", t.pageSpan, "error", err)
		t.distrustGuesses(t.pageRange(index))
		t.hiding = block.Union(t.hiding, block.Ranges{t.pageRange(index)})
		t.losses++
		sums = make([]Sum, t.pageSpan/BlockSize)
		for part := range t.uncertain.Within(t.pageRange(index)).Pieces(BlockSize) {
			sums[t.slotOf(part.Start)] = None // With 0, a hole in place of data would be plausible.
		}
	case err != nil:
		return nil, err
	}
	p := &page{sums: sums, writtenIn: t.checkpoint, wasUnsynced: wasUnsynced}
	t.clean[index] = p
	t.cache.pages.Add(1)
	if needsRewrite && t.writer != nil {
		t.markDirty(index, p)
	}
	return p, nil
}

// get returns the stored sums of whole blocks.
func (t *table) get(ctx context.Context, r drivers.Range) ([]Sum, error) {
	sums := make([]Sum, 0, r.Len()/BlockSize)
	err := t.visit(ctx, r, func(p *page, part drivers.Range) {
		sums = append(sums, p.sums[t.slotOf(part.Start):][:part.Len()/BlockSize]...)
	})
	return sums, err
}

// isCached reports whether the pages of a range are in memory, and have no Lost sum in it.
func (t *table) isCached(r drivers.Range) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for at := r.Start; at < r.End; at += BlockSize {
		if p := t.lookup(at / t.pageSpan); p == nil || p.sums[t.slotOf(at)]&Lost != 0 || t.hiding.Contains(at) {
			return false
		}
	}
	return true
}

// matchesCached reports whether a sum is in memory and has a value.
func (t *table) matchesCached(offset int64, sum Sum) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.lookup(offset / t.pageSpan)
	return p != nil && t.sumToMatch(p, offset) == sum
}

type setMode int

const (
	replacing  setMode = iota
	confirming         // The data is unchanged, so a lost block keeps its mark.
)

// set stores the sums of whole blocks, or zeros if sums is nil.
func (t *table) set(ctx context.Context, r drivers.Range, sums []Sum, mode setMode) error {
	var urgent []int64
	var cleared []mark
	var hiding block.Ranges
	failedSyncs := math.MaxInt
	err := t.visit(ctx, r, func(p *page, part drivers.Range) {
		failedSyncs = min(failedSyncs, t.failedSyncs)
		isChanged, flags := false, Sum(0)
		for at := part.Start; at < part.End; at += BlockSize {
			slot, sum := t.slotOf(at), Sum(0)
			if sums != nil {
				sum = sums[(at-r.Start)/BlockSize]
			}
			if mode == confirming && sum&^Lost == None && t.isCertain(p, at) {
				sum = p.sums[slot] // Another replica's loss says nothing against a block that was just written.
			} else if mode == confirming {
				sum |= p.sums[slot] & Lost
			}
			// An unchanged mark may need a sync too, because an earlier call has failed.
			if p.sums[slot] != sum || sum&Lost != 0 && (t.dirty[at/t.pageSpan] != nil || t.unsynced.Contains(at)) {
				flags |= p.sums[slot] | sum
			}
			if p.sums[slot]&^sum&Lost != 0 {
				cleared = append(cleared, mark{at, p.sums[slot]})
			}
			// After a failed sync, an uncertain page may differ from the disk.
			if p.sums[slot] != sum || !t.isCertain(p, at) {
				isChanged = true
			}
			p.sums[slot] = sum
			p.isFresh[slot/64] |= 1 << (slot % 64)
		}
		if t.hiding.Contains(part.Start) {
			isChanged, flags, hiding = true, Lost, block.AppendRange(hiding, t.pageRange(part.Start/t.pageSpan))
		}
		if isChanged {
			t.markDirty(part.Start/t.pageSpan, p)
		}
		if flags&Lost != 0 {
			urgent = append(urgent, part.Start/t.pageSpan)
		}
	})
	if len(urgent) == 0 && err == nil {
		return t.limitDirtyPages(ctx)
	}
	// A Lost sum stays certain after a crash, so it must never be older than a flushed write.
	if err == nil {
		err = t.storePages(ctx, urgent, failedSyncs)
	}
	if err != nil {
		return errors.Join(err, t.restoreMarks(ctx, cleared))
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.hiding = t.hiding.Without(hiding)
	return nil
}

// extents returns the blocks in a range whose sums are not 0. It skips the holes of the file.
func (t *table) extents(ctx context.Context, r drivers.Range) (block.Ranges, error) {
	return t.find(ctx, r, ^Sum(0))
}

// find returns the blocks in a range whose sums have any bit of a mask.
func (t *table) find(ctx context.Context, r drivers.Range, mask Sum) (block.Ranges, error) {
	pages, err := t.usedPages(ctx, r)
	if err != nil {
		return nil, err
	}
	return t.scan(ctx, pages, mask)
}

// scan is like find, but reads all pages of some whole blocks.
func (t *table) scan(ctx context.Context, blocks block.Ranges, mask Sum) (found block.Ranges, _ error) {
	for _, r := range blocks {
		if err := t.visit(ctx, r, func(p *page, part drivers.Range) {
			for at := part.Start; at < part.End; at += BlockSize {
				if p.sums[t.slotOf(at)]&mask != 0 {
					found = block.AppendRange(found, span(at, BlockSize))
				}
			}
		}); err != nil {
			return nil, err
		}
	}
	return found, nil
}

// usedPages returns the blocks in a range whose pages may have a sum other than 0.
func (t *table) usedPages(ctx context.Context, r drivers.Range) (block.Ranges, error) {
	r = WholeBlocks(r)
	first, last := r.Start/t.pageSpan, (r.End-1)/t.pageSpan
	// Check the cache first, because a page leaves it only after the file has it.
	var used block.Ranges
	t.mu.Lock()
	for index := first; index <= last; index++ {
		if t.lookup(index) != nil || t.unsaved.Contains(index*t.pageSpan) {
			used = block.AppendRange(used, t.pageRange(index))
		}
	}
	t.mu.Unlock()
	if used = used.Within(r); used.Total() == r.Len() {
		return used, nil
	}
	l := t.currentLayout()
	stored, err := t.file.Extents(ctx, drivers.Range{Start: l.pageOffset(first, 0), End: l.pageOffset(last, copies-1) + pageSize})
	if err != nil {
		return nil, fmt.Errorf("read checksums: %w", err)
	}
	for part := range block.Ranges(stored).Pieces(pageSize) {
		if index, ok := l.pageAt(part.Start); ok {
			used = append(used, t.pageRange(index))
		}
	}
	return block.Union(used).Within(r), nil
}

// setZeros is like set for zeros, but leaves the holes of the file alone.
func (t *table) setZeros(ctx context.Context, r drivers.Range, mode setMode) error {
	used, err := t.usedPages(ctx, r)
	if err != nil {
		return err
	}
	for part := range used.Pieces(stripePages * t.pageSpan) {
		if err := t.set(ctx, part, nil, mode); err != nil {
			return err
		}
	}
	return nil
}
