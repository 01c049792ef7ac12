package mirror

import (
	"encoding/binary"
	"fmt"
	"maps"
	"math/bits"
	"slices"
	"sync"

	"github.com/cairn-storage/cairn/drivers"
)

// Era numbers a part of a volume's history. Its high half is the term, so eras always increase.
type Era uint64

func firstEra(term uint64) Era { return Era(term << 32) }

func (e Era) term() uint64 { return uint64(e >> 32) }

const (
	// MetadataSize is the size of a replica's File. Its first half fits the stamps of any volume.
	MetadataSize = 4 << 20

	defaultRegionSize = 4 << 20
	// The first 2*regionsPerTier regions have the base size. Each further tier covers as much as all
	// earlier ones, with regions of twice the size. So a region never moves when the volume grows.
	tierBits       = 13
	regionsPerTier = 1 << tierBits

	pageSize      = 4096
	stampSize     = 8
	stampsPerPage = pageSize / stampSize
	stampsOffset  = pageSize // The first page has the header.
)

// geometry maps offsets to regions. Its value is the size of the smallest regions.
type geometry int64

func (g geometry) regionAt(offset int64) int {
	unit := uint64(offset / int64(g))
	tier := max(0, bits.Len64(unit)-tierBits-1)
	return tier*regionsPerTier + int(unit>>tier)
}

func (g geometry) regionStart(region int) int64 {
	tier := max(0, region/regionsPerTier-1)
	return int64(region-tier*regionsPerTier) << tier * int64(g)
}

// changedSince returns the ranges of a volume whose stamps are above an era.
func (g geometry) changedSince(stamps []Era, since Era, size int64) (changed []drivers.Range) {
	for region, stamp := range stamps {
		if stamp > since {
			changed = append(changed, drivers.Range{Start: g.regionStart(region), End: g.regionStart(region + 1)})
		}
	}
	return normalize(changed, size)
}

// stampTable stores an upper bound on the era of the last change to each region.
type stampTable struct {
	geometry
	file       File
	perPage    int         // stamps that are written together
	writing    semaphore   // held while the file is written
	layout     stampLayout // guarded by writing
	wasDamaged bool        // whether opening has repaired a copy

	mu      sync.Mutex
	durable []Era
	wanted  map[int]Era // stamps that the next write of the file must include
	// active has the regions that were changed in activeEra. They are likely to change again.
	active    map[int]struct{}
	activeEra Era
	misses    int // how many changes have waited for a stamp in activeEra
	isCoarse  bool
}

// openStampTable reads the stamps of a volume. Without a header, it stamps every region.
func openStampTable(file File, g geometry, size int64, h *header) (t *stampTable, err error) {
	t = &stampTable{geometry: g, file: file, perPage: stampsPerPage, writing: newSemaphore(), wanted: map[int]Era{}, active: map[int]struct{}{}}
	if h == nil {
		t.durable = slices.Repeat([]Era{1}, g.regionCount(size))
		return t, t.rewrite(plainStamps)
	}
	// A file that was truncated has stamps beyond its end.
	if t.durable, t.wasDamaged, err = readStamps(file, h, g.regionCount(max(size, h.Size))); err != nil {
		return nil, err
	}
	// An interrupted migration looks like damage. Its header may be only in the page cache, and the older
	// one on the disk would take scrambled stamps for plain ones.
	if t.wasDamaged {
		if err := writeHeader(file, *h); err != nil {
			return nil, err
		}
	}
	// An earlier process may have written stamps without syncing them.
	return t, t.rewrite(h.stampLayout())
}

func (g geometry) regionCount(size int64) int { return g.regionAt(max(size, 1)-1) + 1 }

// grow adds the regions up to size, which have only zeros.
func (t *stampTable) grow(size int64) {
	defer t.writing.lock()()
	t.mu.Lock()
	defer t.mu.Unlock()
	t.durable = append(t.durable, make([]Era, max(0, t.regionCount(size)-len(t.durable)))...)
}

// stamp returns once the regions of the ranges durably have at least the given era.
func (t *stampTable) stamp(era Era, ranges ...drivers.Range) error {
	for !t.want(era, ranges) {
		if err := t.writeWanted(); err != nil {
			return err
		}
	}
	return nil
}

// want requests the stamps that the ranges lack, and reports whether they lack none.
func (t *stampTable) want(era Era, ranges []drivers.Range) (isStamped bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if era > t.activeEra {
		// Stamp the busy regions ahead, so that they share one sync.
		for region := range t.active {
			t.wanted[region] = max(t.wanted[region], era)
		}
		t.active, t.activeEra, t.misses = map[int]struct{}{}, era, 0
	}
	isStamped = true
	for _, r := range ranges {
		if first := t.regionAt(r.Start); era == t.activeEra && max(t.durable[first], t.wanted[first]) < era {
			t.wantNeighbors(first)
		}
		for region, last := t.regionAt(r.Start), t.regionAt(r.End-1); region <= last; region++ {
			if era == t.activeEra {
				t.active[region] = struct{}{}
			}
			if t.durable[region] < era {
				t.wanted[region], isStamped = max(t.wanted[region], era), false
			}
		}
	}
	return isStamped
}

// After missesBeforeAhead changes of one era have waited, each stamps a group of regions. A catch-up
// then reads more, but a few scattered writes do not cause that.
const missesBeforeAhead, aheadRegions = 256, 32

// coarsen saves more syncs, for a replica whose write log tells what a crash leaves in doubt.
func (t *stampTable) coarsen() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.isCoarse = true
}

func (t *stampTable) wantNeighbors(region int) {
	misses, group := missesBeforeAhead, aheadRegions
	if t.isCoarse {
		misses, group = missesBeforeAhead/8, stampsPerPage
	}
	if t.misses++; t.misses <= misses {
		return
	}
	first := region - region%group
	for other := first; other < min(first+group, len(t.durable)); other++ {
		t.wanted[other] = max(t.wanted[other], t.activeEra)
	}
}

// merge durably raises each stamp to at least its counterpart in other.
func (t *stampTable) merge(other []Era) error {
	defer t.writing.lock()()
	raised := make(map[int]Era)
	for region, era := range other[:min(len(other), len(t.durable))] {
		raised[region] = era
	}
	return t.write(raised)
}

func (t *stampTable) writeWanted() error {
	defer t.writing.lock()()
	t.mu.Lock()
	wanted := t.wanted
	t.wanted = make(map[int]Era)
	t.mu.Unlock()
	return t.write(wanted)
}

// write stores stamps, and publishes them once they are durable. The caller holds t.writing, so
// only this call changes t.durable.
func (t *stampTable) write(stamps map[int]Era) error {
	pages := make(map[int][]Era)
	for region, era := range stamps {
		if era <= t.durable[region] {
			continue
		}
		first := region - region%t.perPage
		if pages[first] == nil {
			pages[first] = slices.Clone(t.durable[first:min(first+t.perPage, len(t.durable))])
		}
		pages[first][region-first] = era
	}
	if len(pages) == 0 {
		return nil
	}
	for _, first := range slices.Sorted(maps.Keys(pages)) {
		if err := t.layout.store(t.file, first, pages[first]); err != nil {
			return err
		}
	}
	if err := t.file.Sync(); err != nil {
		return fmt.Errorf("sync stamps: %w", err)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for first, page := range pages {
		copy(t.durable[first:], page)
	}
	return nil
}

// all returns a copy of the durable stamps.
func (t *stampTable) all() []Era {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(t.durable)
}

// lowest returns the lowest durable stamp of a range, which must not be empty.
func (t *stampTable) lowest(r drivers.Range) Era {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Min(t.durable[t.regionAt(r.Start) : t.regionAt(r.End-1)+1])
}

// newest returns the highest durable stamp.
func (t *stampTable) newest() Era {
	t.mu.Lock()
	defer t.mu.Unlock()
	var newest Era
	for _, era := range t.durable {
		newest = max(newest, era)
	}
	return newest
}

func appendStamps(b []byte, stamps []Era) []byte {
	for _, era := range stamps {
		b = binary.BigEndian.AppendUint64(b, uint64(era))
	}
	return b
}

func parseStamps(b []byte) []Era {
	stamps := make([]Era, len(b)/stampSize)
	for i := range stamps {
		stamps[i] = Era(binary.BigEndian.Uint64(b[i*stampSize:]))
	}
	return stamps
}

// semaphore is a mutex that is held across I/O. A synctest bubble counts its waiters as blocked.
type semaphore chan struct{}

func newSemaphore() semaphore { return make(semaphore, 1) }

func (s semaphore) lock() (unlock func()) {
	s <- struct{}{}
	return s.unlock
}

func (s semaphore) unlock() { <-s }
