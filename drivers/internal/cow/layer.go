package cow

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/pooldir"
	"github.com/cairn-storage/cairn/internal/block"
)

// A layer is two or three sparse files, named after its sequence number. It exists if its map does,
// or if damage has left only its blocks and the copy of its map.
const (
	blocksSuffix = ".blocks" // the preserved blocks, at their offsets in the volume
	mapSuffix    = ".map"    // the bitmap of the preserved blocks
	lostSuffix   = ".lost"   // the bitmap of those among them that were unreadable; usually absent
)

// layer keeps no file open, so the number of descriptors does not grow with the snapshots.
type layer struct {
	seq  uint64
	path string // without suffix
	// isRetired is set once no snapshot refers to the layer. A reader that finds it clear may use the
	// layer for as long as it holds Volume.reading.
	isRetired atomic.Bool
	fullCopy  atomic.Pointer[string] // see Snapshot.Redirect
	overlap   atomic.Pointer[overlap]

	bits, lost *blockMap
	hasLost    atomic.Bool // whether the file of lost exists
	// syncedSize is the durable size of the blocks, or 0 if the file may have unsynced changes.
	syncedSize int64
}

func (v *Volume) newLayer(seq uint64) *layer {
	l := &layer{seq: seq, path: v.layerPath(seq)}
	l.bits, l.lost = v.newBlockMap(l, mapSuffix), v.newBlockMap(l, lostSuffix)
	return l
}

// freeze ends all repairs and checks of the layer's maps.
func (l *layer) freeze() {
	for _, m := range []*blockMap{l.bits, l.lost} {
		m.writing.Lock()
		m.isFrozen = true
		m.writing.Unlock()
	}
}

func (v *Volume) layerPath(seq uint64) string {
	return filepath.Join(v.dir, strconv.FormatUint(seq, 10))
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
func listLayerFiles(dir string) ([]layerFile, error) { return listLayerFilesWithSuffix(dir, "") }

// listLayerFilesWithSuffix is listLayerFiles for the names that end with an additional suffix.
func listLayerFilesWithSuffix(dir, additional string) (files []layerFile, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, entry := range entries {
		name, ok := strings.CutSuffix(entry.Name(), additional)
		if !ok {
			continue
		}
		suffix := filepath.Ext(name)
		seq, err := strconv.ParseUint(strings.TrimSuffix(name, suffix), 10, 64)
		if err != nil || suffix != blocksSuffix && suffix != mapSuffix && suffix != lostSuffix {
			return nil, fmt.Errorf("%s: is not part of a layer: %w", filepath.Join(dir, entry.Name()), cairn.ErrCorrupt)
		}
		files = append(files, layerFile{seq, suffix})
	}
	slices.SortFunc(files, func(a, b layerFile) int { return cmp.Or(cmp.Compare(a.seq, b.seq), cmp.Compare(b.suffix, a.suffix)) })
	return files, nil
}

// createLayer durably creates the files of an empty layer, the map last.
func (v *Volume) createLayer(l *layer) error {
	for _, m := range []*blockMap{l.bits, l.lost} {
		m.summedEnd = allPages
		m.isSettled.Store(true)
	}
	return v.step("make layer", func() error {
		if !v.hasDir {
			if err := os.Mkdir(v.dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
				return err
			}
			if err := pooldir.Sync(filepath.Dir(v.dir)); err != nil {
				return err
			}
			// The copies of an earlier layer with this number must not return. Check reports a missing
			// directory.
			if err := pooldir.Sync(v.copyDir); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
			v.hasDir = true
		}
		for _, suffix := range []string{blocksSuffix, mapSuffix} {
			if err := createFile(l.path+suffix, os.O_CREATE|os.O_EXCL); err != nil {
				return err
			}
		}
		return nil
	})
}

func createFile(path string, flags int) error {
	f, err := os.OpenFile(path, os.O_WRONLY|flags, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close(), pooldir.Sync(filepath.Dir(path)))
}

// openBlocks opens the layer's blocks to read sorted ranges that it has. A truncated file is an
// error, because its missing end would look like a hole.
func (l *layer) openBlocks(ranges []Range) (File, error) {
	f, err := OpenFile(l.path + blocksSuffix)
	if errors.Is(err, fs.ErrNotExist) {
		return File{}, fmt.Errorf("%w: %w", err, cairn.ErrCorrupt)
	}
	if err == nil && len(ranges) > 0 && f.Size() < ranges[len(ranges)-1].End {
		return File{}, errors.Join(fmt.Errorf("%s: is truncated: %w", f.Name(), cairn.ErrCorrupt), f.Close())
	}
	return f, err
}

// union returns the blocks that any of the layers has.
func union(layers ...*layer) (all []Range, err error) {
	for _, l := range layers {
		has, err := l.bits.scan(nil, Range{End: math.MaxInt64})
		if err != nil {
			return nil, err
		}
		all = block.Union(all, has)
	}
	return all, nil
}

// store durably adds sorted ranges of whole blocks, which the layer lacks, from another file. Those
// in lost are not read. Only one store may run on a layer at a time.
//
// The order protects the snapshots. A bit that reached the disk before its block would make them
// read garbage. A bit that writers saw before it reached the disk would let them overwrite the live
// block, which the snapshots would read again after a power failure. After an error no bit is set
// in memory, so the next attempt writes everything again and does not trust the page cache.
func (v *Volume) store(l *layer, from drivers.VolumeReader, ranges, lost []Range) error {
	if err := v.storeBlocks(l, from, ranges, lost); err != nil {
		return err
	}
	if err := v.recordLost(l, lost); err != nil {
		return err
	}
	return v.addToMap(l, ranges)
}

// addToMap durably sets the bits of sorted ranges that storeBlocks has stored.
func (v *Volume) addToMap(l *layer, ranges []Range) error {
	if err := v.assertBlocksAreDurable(l, ranges); err != nil {
		return err
	}
	return l.bits.add(ranges)
}

// storeBlocks durably copies blocks to a layer, without setting their bits.
func (v *Volume) storeBlocks(l *layer, from drivers.VolumeReader, ranges, lost []Range) error {
	f, err := os.OpenFile(l.path+blocksSuffix, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	blocks, err := newFile(f)
	if err != nil {
		return err
	}
	if err := v.recordTruncation(l, blocks.Size()); err != nil {
		return err
	}
	end := ranges[len(ranges)-1].End
	if end <= l.syncedSize {
		if isEqual, err := areHoles(ranges, from, blocks); err != nil || isEqual {
			return err
		}
	}
	l.syncedSize = 0
	// Grow the file once, so that later holes need no sync.
	size := max(end, blocks.Size(), from.Size())
	err = v.step("preserve blocks", func() error {
		if size > blocks.Size() {
			if err := f.Truncate(size); err != nil {
				return err
			}
		}
		// After a failed sync of the map, the disk may have bits for some of these blocks.
		if v.HasReflinks && !l.bits.hasUnsyncedBits() {
			return cloneRanges(context.Background(), f, from, block.Ranges(ranges).Without(lost))
		}
		prefetch(from, ranges)
		return copyRanges(context.Background(), f, from, block.Ranges(ranges).Without(lost))
	})
	if err != nil {
		return err
	}
	if err := v.sync("sync blocks", f); err != nil {
		return err
	}
	l.syncedSize = size
	return nil
}

// areHoles reports whether none of the volumes has data in the ranges.
func areHoles(ranges []Range, volumes ...drivers.VolumeReader) (bool, error) {
	for _, r := range ranges {
		if used, err := usedBlocks(r, volumes...); err != nil || len(used) > 0 {
			return false, err
		}
	}
	return true, nil
}
