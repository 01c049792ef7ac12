package cow

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/pooldir"
)

// minBatch is the size of a merge's batches on a full disk, and so the free space that it needs.
const minBatch = 256 << 10

// Prune removes the layers that no snapshot refers to. isUsed must be false for a layer only if its
// snapshot is durably gone. Writers and readers of other snapshots may continue. After an error all
// snapshots are intact, and the next Prune continues.
func (v *Volume) Prune(ctx context.Context, isUsed func(seq uint64) bool) error {
	layers, err := v.chain()
	if err != nil {
		return err
	}
	v.reading.Lock()
	for _, l := range layers {
		l.isPruned = l.isPruned || !isUsed(l.seq)
	}
	v.reading.Unlock()
	// Go from the oldest layer to the newest, and stop at an error. A partly merged layer has holes
	// in place of the blocks that it gave away, so nothing may ever skip the layer that took them.
	var previous *layer
	for _, l := range layers {
		if !l.isPruned {
			previous = l
			continue
		}
		if err := v.unlinkLayer(ctx, l, previous); err != nil {
			return fmt.Errorf("merge layer %d: %w", l.seq, err)
		}
		if err := v.removeUnlinkedFiles(); err != nil {
			return err
		}
	}
	return v.removeUnlinkedFiles()
}

// unlinkLayer takes a layer out of the chain. Older snapshots read through it, so it first gives
// its blocks to the previous layer, if there is one.
func (v *Volume) unlinkLayer(ctx context.Context, l, previous *layer) error {
	if previous != nil {
		err := v.merge(ctx, l, previous, maxBatch)
		if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) {
			err = v.mergeOnFullDisk(ctx, l, previous)
		}
		if err != nil {
			return err
		}
	}
	v.copying.Lock()
	defer v.copying.Unlock()
	if previous != nil {
		// If l is the head, writers have added blocks meanwhile. Now they wait. Each range that
		// was prepared stays prepared, because the new head has all blocks of the old one.
		_, rest, err := splitByLayer(l, previous)
		if err == nil {
			err = v.moveBlocks(l, previous, rest)
		}
		if err != nil {
			return err
		}
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	v.layers = slices.DeleteFunc(slices.Clone(v.layers), func(other *layer) bool { return other == l })
	return nil
}

// splitByLayer divides the blocks of l into those that another layer has and those that it lacks.
func splitByLayer(l, other *layer) (has, lacks []Range, err error) {
	all, err := union(l)
	if err != nil {
		return nil, nil, err
	}
	return other.bits.split(all)
}

// merge gives the previous layer the blocks of l that it lacks. It frees each batch before it
// copies the next, so it needs space for only one.
func (v *Volume) merge(ctx context.Context, l, previous *layer, batchSize int64) error {
	_, lacks, err := splitByLayer(l, previous)
	if err != nil {
		return err
	}
	var moved []Range
	for _, group := range batches(lacks, batchSize) {
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := v.freeBlocks(l, moved); err != nil {
			return err
		}
		if err := v.moveBlocks(l, previous, group); err != nil {
			return err
		}
		moved = group
	}
	return nil
}

func (v *Volume) mergeOnFullDisk(ctx context.Context, l, previous *layer) error {
	unneeded, _, err := splitByLayer(l, previous)
	if err == nil {
		err = v.freeBlocks(l, unneeded)
	}
	if err != nil {
		return err
	}
	return v.merge(ctx, l, previous, minBatch)
}

func (v *Volume) moveBlocks(from, to *layer, ranges []Range) error {
	if len(ranges) == 0 {
		return nil
	}
	blocks, err := from.openBlocks(ranges)
	if err != nil {
		return err
	}
	defer blocks.Close()
	lost, err := from.findLost(ranges)
	if err != nil {
		return err
	}
	return v.store(to, blocks, ranges, lost)
}

// freeBlocks deallocates blocks of a pruned layer that the previous layer durably has.
func (v *Volume) freeBlocks(l *layer, ranges []Range) error {
	if len(ranges) == 0 {
		return nil
	}
	v.waitForReads()
	return v.dropBlocks(l, ranges)
}

func (v *Volume) dropBlocks(l *layer, ranges []Range) error {
	return v.step("drop blocks", func() error {
		f, err := os.OpenFile(l.path+blocksSuffix, os.O_RDWR, 0)
		if err != nil {
			return err
		}
		defer f.Close()
		for _, r := range ranges {
			if err := zero(f, r); err != nil {
				return err
			}
		}
		return nil
	})
}

// waitForReads returns when the reads that are in progress have ended.
func (v *Volume) waitForReads() {
	v.reading.Lock()
	defer v.reading.Unlock()
}

// removeUnlinkedFiles removes the files of layers that are not in the chain, each map first.
func (v *Volume) removeUnlinkedFiles() error {
	files, err := listLayerFiles(v.dir)
	if err != nil {
		return err
	}
	layers, err := v.chain()
	if err != nil {
		return err
	}
	for _, file := range files {
		if _, ok := findLayer(layers, file.seq); ok {
			continue
		}
		v.waitForReads()
		err := v.step("remove layer file", func() error {
			if err := os.Remove(v.layerPath(file.seq) + file.suffix); err != nil {
				return err
			}
			return pooldir.Sync(v.dir)
		})
		if err != nil {
			return err
		}
	}
	return nil
}
