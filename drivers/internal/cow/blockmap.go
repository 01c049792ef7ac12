package cow

import (
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"github.com/cairn-storage/cairn/internal/block"
)

// maxScan is the span of the pages that one read of a map returns at most.
const maxScan = 128 * pageSpan

// blockMap is a set of blocks in a file. It reports only bits that are durable, and that its copy does
// not contradict.
type blockMap struct {
	v              *Volume
	layer          *layer
	path, copyPath string
	cache          *Cache
	id             uint64

	settling  sync.Mutex
	isSettled atomic.Bool
	summary   summary       // complete once the map is settled
	version   atomic.Uint64 // counts the changes

	// writing is held while the files change, and guards the next fields once the map is settled.
	writing sync.Mutex
	// added collects the new ranges during the layer's merge, and is otherwise nil.
	added    *[]Range
	seal     sealState
	isBusy   bool // The map has changed since the last storeChecksum.
	isFrozen bool // The paths may belong to another layer by now.

	// mu is held shared from reading a page until it is cached, and never during a sync. A change of the
	// next fields needs both locks.
	mu sync.RWMutex
	// pinned has the durable contents of the pages whose last write is not synced.
	pinned map[int64]*page
	// checksum covers the pages below summedEnd. The copy has all bits of these.
	checksum  uint64
	summedEnd int64
}

func (v *Volume) newBlockMap(l *layer, suffix string) *blockMap {
	path := l.path + suffix
	return &blockMap{v: v, layer: l, path: path, copyPath: v.copyPath(path), cache: v.cache, id: v.cache.maps.Add(1)}
}

func (v *Volume) copyPath(mapPath string) string {
	return filepath.Join(v.copyDir, filepath.Base(mapPath)+CopySuffix)
}

// open opens the files for reading.
func (m *blockMap) open() (mapFiles, error) {
	f, err := m.openFiles()
	if err != nil || m.isSettled.Load() {
		return f, err
	}
	m.settling.Lock()
	defer m.settling.Unlock()
	if m.isSettled.Load() {
		return f, nil
	}
	if err = m.settle(f.bits, 0); err == nil {
		if err = m.settle(f.copy, headerSize); err == nil {
			err = m.loadSeal(f.copy)
		}
		err = copyError(err)
	}
	if err != nil {
		f.close()
		return mapFiles{}, err
	}
	if m.seal == unsealed && len(m.summary.ranges(Range{End: math.MaxInt64}, 1)) == 0 {
		m.setChecksum(0, allPages)
	}
	m.isSettled.Store(true)
	return f, nil
}

// settle adds a file, whose pages begin at an offset, to the summary.
//
// An earlier process may have set bits and then died, or failed to sync them. A writer that trusted
// such a bit would overwrite a block whose copy a power failure can still make unreachable. So read only
// what the disk has.
func (m *blockMap) settle(f *os.File, offset int64) error {
	if f == nil {
		return nil
	}
	if err := errors.Join(fdatasync(f), evict(f)); err != nil {
		return err
	}
	file, err := newFile(f)
	if err != nil {
		return err
	}
	data, err := searchData(f, Range{Start: offset, End: file.Size()}, 0)
	for _, r := range data {
		m.summary.add(Range{Start: (r.Start - offset) * 8 * blockSize, End: (r.End - offset) * 8 * blockSize})
	}
	return err
}

// readBoth fills buffer with the durable pages from an index on, and returns those of the copy. The
// caller holds m.mu or m.writing.
func (m *blockMap) readBoth(f mapFiles, buffer []byte, first int64) (copies []byte, err error) {
	// The copy comes first, so that it is also the older one for a tool that reads beside a server.
	copies = make([]byte, len(buffer))
	if err := readSparse(f.copy, copies, headerSize+first*pageSize); err != nil {
		return nil, copyError(err)
	}
	if err := readSparse(f.bits, buffer, first*pageSize); err != nil {
		return nil, err
	}
	for i := range int64(len(buffer) / pageSize) {
		if p := m.pinned[first+i]; p != nil {
			copy(buffer[i*pageSize:], p[:])
			copy(copies[i*pageSize:], p[:])
		}
	}
	return copies, nil
}

// agree reports whether a page and its copy show no damage. The caller holds m.mu or m.writing.
func (m *blockMap) agree(p, other *page) bool {
	return *p == *other || m.summedEnd != allPages && p.contains(other)
}

// readPages is readBoth that returns errMismatch instead of a damaged page.
func (m *blockMap) readPages(f mapFiles, buffer []byte, first int64) error {
	copies, err := m.readBoth(f, buffer, first)
	if err != nil {
		return err
	}
	for at := 0; at < len(buffer); at += pageSize {
		if f.bits == nil || !m.agree((*page)(buffer[at:]), (*page)(copies[at:])) {
			return fmt.Errorf("%s: %w", m.path, errMismatch)
		}
	}
	return nil
}

// loadPage returns a page, which the caller must not modify. It repairs nothing.
func (m *blockMap) loadPage(index int64) (*page, error) {
	if p := m.cache.get(m.id, index); p != nil {
		return p, nil
	}
	f, err := m.open()
	if err != nil {
		return nil, err
	}
	defer f.close()
	m.mu.RLock()
	defer m.mu.RUnlock()
	p := new(page)
	if err := m.readPages(f, p[:], index); err != nil {
		return nil, err
	}
	m.cache.put(m.id, index, p)
	return p, nil
}

// hasCached reports whether the cache shows that the map has all of r.
func (m *blockMap) hasCached(r Range) bool {
	for part := range (block.Ranges{r}).Pieces(pageSpan) {
		if p := m.cache.get(m.id, part.Start/pageSpan); p == nil || p.runEnd(part, true) < part.End {
			return false
		}
	}
	return true
}

// split divides sorted ranges into the parts that the map has and those that it lacks.
func (m *blockMap) split(ranges block.Ranges) (has, lacks []Range, err error) {
	for _, r := range ranges {
		if m.isSettled.Load() && !m.summary.overlaps(r) {
			continue
		}
		if r.Len() > maxBatch {
			if has, err = m.scan(has, r); err != nil {
				return nil, nil, err
			}
			continue
		}
		for part := range (block.Ranges{r}).Pieces(pageSpan) {
			var p *page
			err := m.withRepair(func() (err error) {
				p, err = m.loadPage(part.Start / pageSpan)
				return err
			})
			if err != nil {
				return nil, nil, err
			}
			has = p.appendSet(has, part)
		}
	}
	if len(has) == 0 {
		return nil, ranges, nil
	}
	return has, ranges.Without(has), nil
}

// scan appends the parts of a large range that the map has. It skips the empty parts of the file, and
// does not displace cached pages.
func (m *blockMap) scan(has []Range, r Range) ([]Range, error) {
	var found []Range
	if err := m.withRepair(func() (err error) { found, err = m.scanOnce(r); return err }); err != nil {
		return nil, err
	}
	for _, part := range found {
		has = block.AppendRange(has, part)
	}
	return has, nil
}

func (m *blockMap) scanOnce(r Range) (has []Range, _ error) {
	f, err := m.open()
	if err != nil {
		return nil, err
	}
	defer f.close()
	used := block.Ranges(m.summary.ranges(r, math.MaxInt64))
	buffer := make([]byte, (min(maxScan, used.Total())/pageSpan+2)*pageSize)
	for piece := range used.Pieces(maxScan) {
		first, end := piece.Start/pageSpan, (piece.End+pageSpan-1)/pageSpan
		m.mu.RLock()
		err := m.readPages(f, buffer[:(end-first)*pageSize], first)
		m.mu.RUnlock()
		if err != nil {
			return nil, err
		}
		for i := first; i < end; i++ {
			p := (*page)(buffer[(i-first)*pageSize:])
			has = p.appendSet(has, Range{Start: max(r.Start, i*pageSpan), End: min(r.End, (i+1)*pageSpan)})
		}
	}
	return has, nil
}

// hasUnsyncedBits reports whether the disk may have bits that the map does not report.
func (m *blockMap) hasUnsyncedBits() bool {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return len(m.pinned) > 0
}

// add durably adds ranges to the map.
func (m *blockMap) add(ranges block.Ranges) error {
	return m.withRepair(func() error { return m.addOnce(ranges) })
}

func (m *blockMap) addOnce(ranges block.Ranges) error {
	m.writing.Lock()
	defer m.writing.Unlock()
	// Undo a failed attempt first, so that pinned pages do not accumulate on a failing disk.
	if len(m.pinned) > 0 {
		if err := m.replacePages(m.pinned); err != nil {
			return err
		}
	}
	if m.added != nil {
		*m.added = append(*m.added, ranges...)
	}
	old, changed := map[int64]*page{}, map[int64]*page{}
	for part := range ranges.Pieces(pageSpan) {
		m.summary.add(part)
		index := part.Start / pageSpan
		if old[index] == nil {
			p, err := m.loadPage(index)
			if err != nil {
				return err
			}
			clone := *p
			old[index], changed[index] = p, &clone
		}
		changed[index].add(part)
	}
	if err := m.unseal(); err != nil {
		return err
	}
	m.mu.Lock()
	m.pinned = old
	m.mu.Unlock()
	return m.replacePages(changed)
}

// replacePages durably replaces the pinned pages, and then publishes them.
func (m *blockMap) replacePages(pages map[int64]*page) error {
	if err := m.assertMapChange(pages); err != nil {
		return err
	}
	if err := m.writeDurably(pages); err != nil {
		return err
	}
	m.copyPages(pages)
	m.mu.Lock()
	defer m.mu.Unlock()
	for index, old := range m.pinned {
		if index < m.summedEnd {
			m.checksum += pages[index].checksum(index) - old.checksum(index)
		}
	}
	m.pinned = nil
	m.publish(pages)
	return nil
}

// publish gives readers changed pages. The caller holds both locks.
func (m *blockMap) publish(pages map[int64]*page) {
	for index, p := range pages {
		m.cache.put(m.id, index, p)
	}
	m.isBusy = true
	m.version.Add(1)
}

func (m *blockMap) writeDurably(pages map[int64]*page) error {
	f, err := os.OpenFile(m.path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := m.v.step("write map", func() error { return writePages(f, 0, pages) }); err != nil {
		return err
	}
	return m.v.sync("sync map", f)
}

func writePages(f *os.File, offset int64, pages map[int64]*page) error {
	for index, p := range pages {
		if _, err := f.WriteAt(p[:], offset+index*pageSize); err != nil {
			return err
		}
	}
	return nil
}
