package cow

import (
	"fmt"
	"io"
	"io/fs"
	"os"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

// Snapshot reads the volume as it was when a layer started.
type Snapshot struct {
	v     *Volume
	layer *layer
	size  int64
}

var _ drivers.VolumeReader = (*Snapshot)(nil)

// Snapshot returns the first size bytes of the volume as of the Cut that returned seq. The volume
// must have had only zeros beyond them. Reads fail once the layer is retired, unless it is redirected.
func (v *Volume) Snapshot(seq uint64, size int64) (*Snapshot, error) {
	layers, err := v.chain()
	if err != nil {
		return nil, err
	}
	at, ok := findLayer(layers, seq)
	if !ok {
		if l := v.findRedirected(seq); l != nil {
			return &Snapshot{v, l, size}, nil
		}
		return nil, fmt.Errorf("layer %d: is missing from %s: %w", seq, v.dir, cairn.ErrCorrupt)
	}
	return &Snapshot{v, layers[at], size}, nil
}

// Size implements drivers.VolumeReader.
func (s *Snapshot) Size() int64 { return s.size }

// Close does nothing, because a Snapshot keeps no file open.
func (s *Snapshot) Close() error { return nil }

// ReadAt implements io.ReaderAt.
func (s *Snapshot) ReadAt(p []byte, offset int64) (int, error) {
	if offset < 0 {
		return 0, fmt.Errorf("offset %d: %w", offset, fs.ErrInvalid)
	}
	n := max(0, min(int64(len(p)), s.size-offset))
	err := s.locate(Range{Start: offset, End: offset + n}, func(f *os.File, r Range) error {
		if f == nil {
			return fmt.Errorf("bytes %d to %d of the snapshot: %w", r.Start, r.End, ErrLost)
		}
		if err := readFull(f, p[r.Start-offset:r.End-offset], r.Start); err != nil {
			return fmt.Errorf("%s: %w", f.Name(), err)
		}
		return nil
	})
	switch {
	case err != nil:
		return 0, err
	case n < int64(len(p)):
		return int(n), io.EOF
	}
	return int(n), nil
}

// DataRanges implements drivers.VolumeReader.
func (s *Snapshot) DataRanges(r Range) ([]Range, error) {
	var all []Range
	err := s.locate(Range{Start: r.Start, End: min(r.End, s.size)}, func(f *os.File, r Range) error {
		if f == nil { // A hole would pass for zeros.
			all = append(all, r)
			return nil
		}
		found, err := dataRanges(f, r)
		all = append(all, found...)
		return err
	})
	return block.Union(all), err
}

// locate calls visit for each part of r with the file that has it, or nil if it is lost.
//
// Writers do not wait for readers, so a part may be overwritten while it is read from the live
// file. But its bit is set before that. So locate checks the layers again afterwards, and visits
// such a part a second time, with the copy.
func (s *Snapshot) locate(r Range, visit func(*os.File, Range) error) error {
	s.v.reading.RLock()
	defer s.v.reading.RUnlock()
	if s.layer.isRetired.Load() {
		return s.withFullCopy(func(f *os.File) error {
			if r.Len() <= 0 {
				return nil
			}
			return visit(f, r)
		})
	}
	shared, err := s.visitLayers(block.AppendRange(nil, r), visit)
	if err != nil {
		return err
	}
	for _, part := range shared {
		if err := visit(s.v.live, part); err != nil {
			return err
		}
	}
	if shared, err = s.visitLayers(shared, visit); err != nil || len(shared) == 0 {
		return err
	}
	return s.checkLiveSize()
}

// checkLiveSize detects a truncation, which a search for data would take for a hole.
func (s *Snapshot) checkLiveSize() error {
	live, err := newFile(s.v.live)
	if err == nil && live.size < s.size {
		return fmt.Errorf("%s: is truncated, and the snapshot shares its blocks: %w", live.Name(), cairn.ErrCorrupt)
	}
	return err
}

// visitLayers visits the parts of the ranges that are preserved, and returns the others.
func (s *Snapshot) visitLayers(ranges []Range, visit func(*os.File, Range) error) ([]Range, error) {
	layers, err := s.layers()
	if err != nil {
		return nil, err
	}
	for i := 0; i < len(layers) && len(ranges) > 0; i++ {
		var has []Range
		if has, ranges, err = layers[i].bits.split(ranges); err != nil {
			return nil, err
		} else if len(has) > 0 {
			if err := layers[i].visitBlocks(has, visit); err != nil {
				return nil, err
			}
		}
	}
	return ranges, nil
}

func (l *layer) visitBlocks(ranges block.Ranges, visit func(*os.File, Range) error) error {
	lost, err := l.findLost(ranges)
	if err != nil {
		return err
	}
	f, err := l.openBlocks(ranges.Without(lost))
	if err != nil {
		return err
	}
	defer f.Close()
	for _, r := range lost {
		if err := visit(nil, r); err != nil {
			return err
		}
	}
	for _, r := range ranges.Without(lost) {
		if err := visit(f.File, r); err != nil {
			return err
		}
	}
	return nil
}

// layers returns the snapshot's layer and all later ones. The caller must have held Volume.reading
// since it found that the layer is not retired.
func (s *Snapshot) layers() ([]*layer, error) {
	layers, err := s.v.chain()
	at, _ := findLayer(layers, s.layer.seq)
	return layers[at:], err
}

// written returns the sorted ranges outside of which the snapshot equals another one of the same
// volume, or the live volume if other is nil.
func (s *Snapshot) written(other *Snapshot) ([]Range, error) {
	if other != nil && other.layer.seq < s.layer.seq {
		return other.written(s)
	}
	s.v.reading.RLock()
	defer s.v.reading.RUnlock()
	if s.layer.isRetired.Load() || other != nil && other.layer.isRetired.Load() {
		return nil, errRetired
	}
	layers, err := s.layers()
	if err != nil {
		return nil, err
	}
	if other != nil {
		end, _ := findLayer(layers, other.layer.seq)
		layers = layers[:end]
	}
	return union(layers...)
}

// Exclusive returns an upper bound of the bytes that pruning the snapshot's layer frees. These are
// the blocks that the previous layer has too, or all if there is none. The bound is exact unless
// some of them are holes.
func (s *Snapshot) Exclusive() (int64, error) {
	s.v.reading.RLock()
	defer s.v.reading.RUnlock()
	layers, err := s.v.chain()
	if err != nil {
		return 0, err
	}
	allocated, err := allocatedBytes(s.layer.path + blocksSuffix)
	at, _ := findLayer(layers, s.layer.seq)
	if err != nil || at == 0 {
		return allocated, err
	}
	previous := layers[at-1]
	key := [3]uint64{s.layer.bits.version.Load(), previous.seq, previous.bits.version.Load()}
	known := s.layer.overlap.Load()
	if known == nil || known.key != key {
		both, _, err := splitByLayer(s.layer, previous)
		if err != nil {
			return 0, err
		}
		known = &overlap{key, block.Ranges(both).Total()}
		s.layer.overlap.Store(known)
	}
	return min(allocated, known.bytes), nil
}

// overlap caches how much of a layer the previous one has too, until either changes.
type overlap struct {
	key   [3]uint64
	bytes int64
}
