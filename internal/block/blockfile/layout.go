package blockfile

import (
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
)

// HidesHoles reports whether Extents returns holes as data.
func (d *Device) HidesHoles() bool { return !d.File.hasHoles }

// Unshared returns the parts of some ranges that the pool is known to store apart from those of another
// snapshot or, if that is nil, of the live volume.
func (s PoolSnapshot) Unshared(other block.Snapshot, ranges block.Ranges) (block.Ranges, error) {
	layered, ok := s.VolumeReader.(interface {
		Unshared(drivers.VolumeReader, block.Ranges) (block.Ranges, error)
	})
	if !ok {
		return nil, nil
	}
	theirs, _ := other.(PoolSnapshot)
	return layered.Unshared(theirs.VolumeReader, ranges)
}

// Lost returns the parts of some ranges that the pool is known to lack. It cannot clone the snapshot
// or revert to it then.
func (s PoolSnapshot) Lost(ranges block.Ranges) (block.Ranges, error) {
	layered, ok := s.VolumeReader.(interface {
		Lost(block.Ranges) (block.Ranges, error)
	})
	if !ok {
		return nil, nil
	}
	return layered.Lost(ranges)
}
