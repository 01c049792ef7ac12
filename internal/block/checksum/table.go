package checksum

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"sync"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

// table caches the pages of a file of sums.
type table struct {
	data, file block.Reader
	writer     block.Device // the file, or nil for a snapshot
	cache      *Cache
	logger     *slog.Logger
	// These semaphores are held while the file is written, and while it is synced.
	writing, syncing chan struct{}

	mu sync.Mutex // never held during I/O
	record
	clean, dirty map[int64]*page
	loading      map[int64]chan struct{}
	unsynced     block.Ranges // of the volume; their pages were written since the last sync
	failedSyncs  int
	isClosed     bool
}

type page struct {
	sums []Sum
	// isFresh has a bit for each sum that was set since it became uncertain.
	isFresh [sumsPerPage / 64]uint64
	version uint64 // counts the changes
}

func newTable(cfg Config, data, file block.Reader, writer block.Device, r record) *table {
	r.uncertain = r.uncertain.Within(WholeBlocks(drivers.Range{End: data.Size()}))
	t := &table{
		data: data, file: file, writer: writer, cache: cfg.Cache, logger: cfg.Logger, record: r,
		writing: make(chan struct{}, 1), syncing: make(chan struct{}, 1),
		clean: make(map[int64]*page), dirty: make(map[int64]*page), loading: make(map[int64]chan struct{}),
	}
	t.cache.add(t)
	return t
}

func slotOf(offset int64) int64 { return offset % pageSpan / BlockSize }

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
	slot := slotOf(offset)
	return p.isFresh[slot/64]&(1<<(slot%64)) != 0 || !t.uncertain.Contains(offset)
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
			for part := range added.Within(pageRange(index)).Pieces(BlockSize) {
				p.isFresh[slotOf(part.Start)/64] &^= 1 << (slotOf(part.Start) % 64)
			}
		}
	}
}

// visit calls f, with t.mu held, for each page of a range of whole blocks.
func (t *table) visit(ctx context.Context, r drivers.Range, f func(p *page, part drivers.Range)) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	for part := range (block.Ranges{r}).Pieces(pageSpan) {
		p, err := t.load(ctx, part.Start/pageSpan)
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
		t.logger.Error("checksum: a range has lost its checksums", "offset", index*pageSpan, "bytes", pageSpan, "error", err)
		t.distrust(pageRange(index))
		sums = make([]Sum, sumsPerPage)
	case err != nil:
		return nil, err
	}
	p := &page{sums: sums}
	t.clean[index] = p
	t.cache.pages.Add(1)
	if needsRewrite && t.writer != nil {
		t.markDirty(index, p)
	}
	return p, nil
}

var errNoCopy = errors.New("neither copy is readable")

// readPage reads both copies of a page. Where they differ, the block decides which sum is right.
func (t *table) readPage(ctx context.Context, index int64, uncertain block.Ranges) (sums []Sum, needsRewrite bool, err error) {
	var found [][]Sum
	buf := make([]byte, pageSize)
	for i := range copies {
		if err = t.file.Read(ctx, buf, pageOffset(index, i)); err == nil {
			found = append(found, ParseSums(buf))
		}
	}
	if len(found) == 0 {
		return nil, false, fmt.Errorf("%w: %w", errNoCopy, err)
	}
	sums, needsRewrite = found[0], len(found) < copies
	isDamaged := needsRewrite
	for slot, other := range found[len(found)-1] {
		if other == sums[slot] {
			continue
		}
		offset, actual := index*pageSpan+int64(slot)*BlockSize, None
		if ReadPadded(ctx, t.data, buf, offset) == nil {
			actual = Of(buf)
		}
		isUncertain := uncertain.Contains(offset)
		switch {
		case actual != None && (actual == sums[slot]&^Lost || actual == other&^Lost), offset >= t.data.Size():
			sums[slot] = actual
		case other&^Lost == sums[slot]&^Lost:
			sums[slot] &^= Lost
		case isUncertain: // A crash can separate the two writes.
			sums[slot] = None
		case actual == None:
			// The error may pass, so retain a sum that the block can match. It is a guess, and
			// must neither outvote other replicas nor cause a rewrite of the other copy.
			sums[slot], isDamaged = max(sums[slot], other), true
			t.mu.Lock()
			t.distrust(drivers.Range{Start: offset, End: offset + BlockSize})
			t.mu.Unlock()
			continue
		default:
			sums[slot] = None | Lost
		}
		needsRewrite, isDamaged = true, isDamaged || !isUncertain
	}
	if isDamaged {
		t.logger.Warn("checksum: one copy of a page of checksums is damaged; using the other", "offset", index*pageSpan)
	}
	return sums, needsRewrite, nil
}

// get returns the stored sums of whole blocks.
func (t *table) get(ctx context.Context, r drivers.Range) ([]Sum, error) {
	sums := make([]Sum, 0, r.Len()/BlockSize)
	err := t.visit(ctx, r, func(p *page, part drivers.Range) {
		sums = append(sums, p.sums[slotOf(part.Start):][:part.Len()/BlockSize]...)
	})
	return sums, err
}

// isCached reports whether the pages of a range are in memory, and have no Lost sum in it.
func (t *table) isCached(r drivers.Range) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for at := r.Start; at < r.End; at += BlockSize {
		if p := t.lookup(at / pageSpan); p == nil || p.sums[slotOf(at)]&Lost != 0 {
			return false
		}
	}
	return true
}

// matchesCached reports whether a sum is in memory and has a value.
func (t *table) matchesCached(offset int64, sum Sum) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	p := t.lookup(offset / pageSpan)
	return p != nil && p.sums[slotOf(offset)] == sum
}

// set stores the sums of whole blocks, or zeros if sums is nil.
func (t *table) set(ctx context.Context, r drivers.Range, sums []Sum) error {
	var urgent []int64
	err := t.visit(ctx, r, func(p *page, part drivers.Range) {
		isChanged, flags := false, Sum(0)
		for at := part.Start; at < part.End; at += BlockSize {
			slot, sum := slotOf(at), Sum(0)
			if sums != nil {
				sum = sums[(at-r.Start)/BlockSize]
			}
			if p.sums[slot] != sum {
				flags |= p.sums[slot] | sum
			}
			// After a failed sync, an uncertain page may differ from the disk.
			if p.sums[slot] != sum || !t.isCertain(p, at) {
				isChanged = true
			}
			p.sums[slot] = sum
			p.isFresh[slot/64] |= 1 << (slot % 64)
		}
		if isChanged {
			t.markDirty(part.Start/pageSpan, p)
		}
		if flags&Lost != 0 {
			urgent = append(urgent, part.Start/pageSpan)
		}
	})
	if err != nil {
		return err
	}
	if len(urgent) == 0 {
		return t.limitDirtyPages(ctx)
	}
	// A Lost sum stays certain after a crash, so it must never be older than a flushed write.
	if err := t.writePages(ctx, urgent); err != nil {
		return err
	}
	return t.sync(ctx)
}

// extents returns the blocks in a range whose sums are not 0. It skips the holes of the file.
func (t *table) extents(ctx context.Context, r drivers.Range) (found block.Ranges, err error) {
	pages, err := t.usedPages(ctx, r)
	if err != nil {
		return nil, err
	}
	for _, used := range pages {
		if err := t.visit(ctx, used, func(p *page, part drivers.Range) {
			for at := part.Start; at < part.End; at += BlockSize {
				if p.sums[slotOf(at)] != 0 {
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
	first, last := r.Start/pageSpan, (r.End-1)/pageSpan
	// Check the cache first, because a page leaves it only after the file has it.
	var used block.Ranges
	t.mu.Lock()
	for index := first; index <= last; index++ {
		if t.lookup(index) != nil {
			used = block.AppendRange(used, pageRange(index))
		}
	}
	t.mu.Unlock()
	if used = used.Within(r); used.Total() == r.Len() {
		return used, nil
	}
	stored, err := t.file.Extents(ctx, drivers.Range{Start: pageOffset(first, 0), End: pageOffset(last, copies-1) + pageSize})
	if err != nil {
		return nil, fmt.Errorf("read checksums: %w", err)
	}
	for part := range block.Ranges(stored).Pieces(pageSize) {
		used = append(used, pageRange(pageAt(part.Start)))
	}
	return block.Union(used).Within(r), nil
}

// setZeros is like set for zeros, but leaves the holes of the file alone.
func (t *table) setZeros(ctx context.Context, r drivers.Range) error {
	used, err := t.usedPages(ctx, r)
	if err != nil {
		return err
	}
	for part := range used.Pieces(stripeSpan) {
		if err := t.set(ctx, part, nil); err != nil {
			return err
		}
	}
	return nil
}
