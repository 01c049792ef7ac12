package cow

import (
	"errors"
	"os"
	"sync"
	"sync/atomic"

	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
)

// blockMap is a set of blocks in a file. It reports only bits that are durable.
type blockMap struct {
	path  string
	cache *Cache
	id    uint64

	settling  sync.Mutex
	isSettled atomic.Bool
	summary   summary       // complete once the map is settled
	version   atomic.Uint64 // counts the changes

	// added collects the new ranges during the layer's merge, and is otherwise nil. Volume.copying guards it.
	added *[]Range

	// mu is held shared from reading a page until it is cached, and never during a sync.
	mu sync.RWMutex
	// pinned has the durable contents of the pages whose last write is not synced.
	pinned map[int64]*page
}

func newBlockMap(path string, cache *Cache) *blockMap {
	return &blockMap{path: path, cache: cache, id: cache.maps.Add(1)}
}

// open opens the file for reading.
func (m *blockMap) open() (File, error) {
	f, err := OpenFile(m.path)
	if err != nil || m.isSettled.Load() {
		return f, err
	}
	m.settling.Lock()
	defer m.settling.Unlock()
	if m.isSettled.Load() {
		return f, nil
	}
	// An earlier process may have set bits and then died, or failed to sync them. A writer that
	// trusted such a bit would overwrite a block whose copy a power failure can still make
	// unreachable. So read only what the disk has.
	if err := errors.Join(fdatasync(f.File), evict(f.File)); err != nil {
		return File{}, errors.Join(err, f.Close())
	}
	data, err := blockfile.DataRanges(f.File, Range{End: f.Size()}, 0)
	if err != nil {
		return File{}, errors.Join(err, f.Close())
	}
	for _, r := range data {
		m.summary.add(Range{Start: r.Start * 8 * blockSize, End: r.End * 8 * blockSize})
	}
	m.isSettled.Store(true)
	return f, nil
}

// readPages fills buffer with the durable pages from an index on. m.mu is held.
func (m *blockMap) readPages(f File, buffer []byte, first int64) error {
	// The file may have grown since it was opened.
	f, err := newFile(f.File)
	if err != nil {
		return err
	}
	if err := readPadded(f, buffer, first*pageSize); err != nil {
		return err
	}
	for i := range int64(len(buffer) / pageSize) {
		if p := m.pinned[first+i]; p != nil {
			copy(buffer[i*pageSize:], p[:])
		}
	}
	return nil
}

// loadPage returns a page, which the caller must not modify.
func (m *blockMap) loadPage(index int64) (*page, error) {
	if p := m.cache.get(m.id, index); p != nil {
		return p, nil
	}
	f, err := m.open()
	if err != nil {
		return nil, err
	}
	defer f.Close()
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
			p, err := m.loadPage(part.Start / pageSpan)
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

// scan appends the parts of a large range that the map has. It skips the holes of the file, and
// does not displace cached pages.
func (m *blockMap) scan(has []Range, r Range) ([]Range, error) {
	f, err := m.open()
	if err != nil {
		return nil, err
	}
	defer f.Close()
	data, err := f.DataRanges(Range{Start: r.Start / pageSpan * pageSize, End: (r.End/pageSpan + 1) * pageSize})
	if err != nil {
		return nil, err
	}
	const maxRead = 128 * pageSize
	buffer := make([]byte, min(maxRead, block.Ranges(data).Total()+2*pageSize))
	for piece := range block.Ranges(data).Pieces(maxRead) {
		first, end := piece.Start/pageSize, (piece.End+pageSize-1)/pageSize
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

// addToMap durably adds ranges to a map. Only one call may run on a map at a time.
func (v *Volume) addToMap(m *blockMap, ranges block.Ranges) error {
	// Undo a failed attempt first, so that pinned pages do not accumulate on a failing disk.
	if len(m.pinned) > 0 {
		if err := v.writeMap(m, m.pinned); err != nil {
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
	m.mu.Lock()
	m.pinned = old
	m.mu.Unlock()
	return v.writeMap(m, changed)
}

// writeMap durably replaces the pinned pages of a map, and then publishes them.
func (v *Volume) writeMap(m *blockMap, pages map[int64]*page) error {
	f, err := os.OpenFile(m.path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	err = v.step("write map", func() error {
		for index, p := range pages {
			if _, err := f.WriteAt(p[:], index*pageSize); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	if err := v.sync("sync map", f); err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for index, p := range pages {
		m.cache.put(m.id, index, p)
	}
	m.pinned = nil
	m.version.Add(1)
	return nil
}
