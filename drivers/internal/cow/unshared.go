package cow

import (
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

// Unshared returns the parts of some ranges that the layers between two snapshots have. These include
// equal blocks, as after copying ahead or a revert. Anything but a Snapshot stands for the live volume.
func (s *Snapshot) Unshared(other drivers.VolumeReader, ranges block.Ranges) (block.Ranges, error) {
	s.v.reading.RLock()
	defer s.v.reading.RUnlock()
	layers, err := s.v.chain()
	if err != nil {
		return nil, err
	}
	own, _ := findLayer(layers, s.layer.seq)
	theirs := len(layers)
	if snapshot, ok := other.(*Snapshot); ok {
		theirs, _ = findLayer(layers, snapshot.layer.seq)
	}
	shared := ranges
	for _, l := range layers[min(own, theirs):max(own, theirs)] {
		if _, shared, err = l.bits.split(shared); err != nil {
			return nil, err
		}
	}
	return ranges.Without(shared), nil
}
