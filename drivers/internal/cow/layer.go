package cow

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/pooldir"
)

// A layer is two sparse files, named after its sequence number. It exists if its map does.
const (
	blocksSuffix = ".blocks" // the preserved blocks, at their offsets in the volume
	mapSuffix    = ".map"    // the bitmap of the preserved blocks
)

// layer keeps no file open, so the number of descriptors does not grow with the snapshots.
type layer struct {
	seq  uint64
	path string // without suffix
	// isPruned is set once no snapshot refers to the layer. Volume.reading guards it.
	isPruned bool

	mu   sync.RWMutex // never held during I/O
	bits bitmap       // only bits that are durable; nil until loaded
}

func newLayer(dir string, seq uint64) *layer {
	return &layer{seq: seq, path: filepath.Join(dir, strconv.FormatUint(seq, 10))}
}

// findLayer returns the index of a layer in a chain.
func findLayer(layers []*layer, seq uint64) (int, bool) {
	return slices.BinarySearchFunc(layers, seq, func(l *layer, seq uint64) int { return cmp.Compare(l.seq, seq) })
}

type layerFile struct {
	seq    uint64
	suffix string
}

// listLayerFiles returns the files of all layers, oldest first, and each map before its blocks.
func listLayerFiles(dir string) (files []layerFile, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, entry := range entries {
		suffix := filepath.Ext(entry.Name())
		seq, err := strconv.ParseUint(strings.TrimSuffix(entry.Name(), suffix), 10, 64)
		if err != nil || suffix != blocksSuffix && suffix != mapSuffix {
			return nil, fmt.Errorf("%s: is not part of a layer: %w", filepath.Join(dir, entry.Name()), cairn.ErrCorrupt)
		}
		files = append(files, layerFile{seq, suffix})
	}
	slices.SortFunc(files, func(a, b layerFile) int { return cmp.Or(cmp.Compare(a.seq, b.seq), cmp.Compare(b.suffix, a.suffix)) })
	return files, nil
}

// createLayer durably creates the files of an empty layer, the map last.
func (v *Volume) createLayer(l *layer) error {
	l.bits = bitmap{}
	return v.step("make layer", func() error {
		if v.Len() == 0 {
			if err := os.Mkdir(v.dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
				return err
			}
			if err := pooldir.Sync(filepath.Dir(v.dir)); err != nil {
				return err
			}
		}
		for _, suffix := range []string{blocksSuffix, mapSuffix} {
			f, err := os.OpenFile(l.path+suffix, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
			if err != nil {
				return err
			}
			if err := errors.Join(f.Sync(), f.Close(), pooldir.Sync(v.dir)); err != nil {
				return err
			}
		}
		return nil
	})
}

// load reads the layer's map, unless it is in memory.
func (l *layer) load() error {
	l.mu.RLock()
	isLoaded := l.bits != nil
	l.mu.RUnlock()
	if isLoaded {
		return nil
	}
	loaded, err := readMap(l.path + mapSuffix)
	if err != nil {
		return fmt.Errorf("layer %d: %w", l.seq, err)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.bits == nil {
		l.bits = loaded
	}
	return nil
}

func readMap(path string) (bitmap, error) {
	f, err := OpenFile(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	// An earlier process may have set bits and then died, or failed to sync them. A writer that
	// trusted such a bit would overwrite a block whose copy a power failure can still make
	// unreachable. So read only what the disk has.
	if err := errors.Join(fdatasync(f.File), evict(f.File)); err != nil {
		return nil, err
	}
	data, err := f.DataRanges(Range{End: f.Size()})
	if err != nil {
		return nil, err
	}
	loaded, buffer := bitmap{}, make([]byte, 128*pageSize)
	for piece := range pieces(data, int64(len(buffer))) {
		piece.Start -= piece.Start % pageSize
		if err := readPadded(f, buffer, piece.Start); err != nil {
			return nil, err
		}
		for at := int64(0); at < piece.Len(); at += pageSize {
			if p := (*page)(buffer[at:]); *p != (page{}) {
				loaded.addPage((piece.Start+at)/pageSize, p)
			}
		}
	}
	return loaded, nil
}

// openBlocks opens the layer's blocks to read sorted ranges that it has. A truncated file is an
// error, because its missing end would look like a hole.
func (l *layer) openBlocks(ranges []Range) (File, error) {
	f, err := OpenFile(l.path + blocksSuffix)
	if err == nil && f.Size() < ranges[len(ranges)-1].End {
		return File{}, errors.Join(fmt.Errorf("%s: is truncated: %w", f.Name(), cairn.ErrCorrupt), f.Close())
	}
	return f, err
}

// split is bitmap.split for a loaded layer.
func (l *layer) split(ranges []Range) (has, lacks []Range) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.bits.split(ranges)
}

// union returns the blocks that any of the layers has.
func union(layers ...*layer) ([]Range, error) {
	all := bitmap{}
	for _, l := range layers {
		if err := l.load(); err != nil {
			return nil, err
		}
		l.mu.RLock()
		for index, p := range l.bits {
			all.addPage(index, p)
		}
		l.mu.RUnlock()
	}
	return all.ranges(), nil
}

// store durably adds sorted ranges of whole blocks, which the layer lacks, from another file. Only
// one store may run on a layer at a time.
//
// The order protects the snapshots. A bit that reached the disk before its block would make them
// read garbage. A bit that writers saw before it reached the disk would let them overwrite the live
// block, which the snapshots would read again after a power failure. After an error no bit is set
// in memory, so the next attempt writes everything again and does not trust the page cache.
func (v *Volume) store(l *layer, from drivers.VolumeReader, ranges []Range) error {
	blocks, err := os.OpenFile(l.path+blocksSuffix, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer blocks.Close()
	if err := v.step("preserve blocks", func() error { return copyRanges(context.Background(), blocks, from, ranges) }); err != nil {
		return err
	}
	if err := v.sync("sync blocks", blocks); err != nil {
		return err
	}
	changed := bitmap{}
	for _, r := range ranges {
		changed.add(r)
	}
	l.mu.RLock()
	for index := range changed {
		changed.addPage(index, l.bits[index])
	}
	l.mu.RUnlock()
	if err := v.writeMap(l, changed); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for index, p := range changed {
		l.bits[index] = p
	}
	return nil
}

// writeMap durably replaces pages of a layer's map.
func (v *Volume) writeMap(l *layer, pages bitmap) error {
	f, err := os.OpenFile(l.path+mapSuffix, os.O_WRONLY, 0)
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
	return v.sync("sync map", f)
}
