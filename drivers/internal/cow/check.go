package cow

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"

	"github.com/cairn-storage/cairn/internal/block"
)

// Check protects the maps that a crash or an older release has left without a checksum, and stores the
// checksums of those that have not changed since the previous call. Call it periodically.
func (v *Volume) Check(ctx context.Context) error {
	return v.forEachMap(func(m *blockMap) error {
		if err := m.completeChecksum(ctx); err != nil {
			return err
		}
		return m.storeChecksum(true)
	})
}

// Seal stores the checksums of all maps that have one, for the next process.
func (v *Volume) Seal() error {
	return v.forEachMap(func(m *blockMap) error { return m.storeChecksum(false) })
}

func (v *Volume) forEachMap(visit func(*blockMap) error) error {
	layers, err := v.chain()
	for _, l := range layers {
		err = errors.Join(err, visit(l.bits))
		if l.hasLost.Load() {
			err = errors.Join(err, visit(l.lost))
		}
	}
	return err
}

// CheckLayer returns an error if the snapshot's own layer has lost blocks, or a part of its files.
// Older snapshots may need these too. It reads no data, and of an intact layer usually no map.
func (s *Snapshot) CheckLayer() error {
	s.v.reading.RLock()
	defer s.v.reading.RUnlock()
	l := s.layer
	if l.isRetired.Load() {
		return nil
	}
	blocks, err := l.openBlocks(nil)
	if err != nil {
		return err
	}
	defer blocks.Close()
	if blocks.Size() < s.size {
		beyond, err := l.bits.scan(nil, Range{Start: blocks.Size() / blockSize * blockSize, End: math.MaxInt64})
		if err == nil && len(beyond) > 0 { // A writer may have grown the file since, so open it again.
			err = l.visitBlocks(beyond, func(*os.File, Range) error { return nil })
		}
		if err != nil {
			return err
		}
	}
	lost, err := l.findLost([]Range{{End: s.size}})
	if len(lost) == 0 {
		return err
	}
	return fmt.Errorf("a total of %d bytes %w", block.Ranges(lost).Total(), ErrLost)
}
