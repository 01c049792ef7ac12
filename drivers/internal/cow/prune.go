package cow

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/pooldir"
	"github.com/cairn-storage/cairn/internal/block"
)

const (
	// mergeBatch is the size of a merge's batches. The syncs of hosts may have to wait for one.
	mergeBatch = 1 << 20
	// minBatch is that size on a full disk, and so the free space that a merge needs.
	minBatch = 256 << 10
	// maxLastRanges limits the last batch of the head's merge, during which writers wait.
	maxLastRanges = 128
	// These limit the bytes in a brief prune. The size of the maps shows how scattered the blocks are.
	maxBriefBlocks = 4 << 20
	maxBriefMaps   = 64 << 10
)

// ErrSlowPrune means that PruneBriefly has left work for Prune.
var ErrSlowPrune = errors.New("the layers are too large or too busy to be pruned briefly")

// Retire marks the layers that no snapshot refers to, for Prune to remove. isUsed must be false for a
// layer only if that is durably so. Retire does no I/O.
func (v *Volume) Retire(isUsed func(seq uint64) bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.retiredSeq = v.lastSeq
	for _, l := range v.layers {
		if !isUsed(l.seq) {
			l.isRetired.Store(true)
		}
	}
}

// Prune removes the retired layers. After an error all snapshots are intact, and the next Prune continues.
func (v *Volume) Prune(ctx context.Context) error { return v.prune(ctx, false) }

// PruneBriefly is Prune if that takes only a few batches, and otherwise returns ErrSlowPrune.
func (v *Volume) PruneBriefly(ctx context.Context) error {
	if err := v.CheckPruneIsBrief(); err != nil {
		return err
	}
	return v.prune(ctx, true)
}

// CheckPruneIsBrief returns ErrSlowPrune if Prune has much to remove, or would wait for a reader.
func (v *Volume) CheckPruneIsBrief() error {
	if !v.reading.TryLock() {
		return ErrSlowPrune
	}
	defer v.reading.Unlock()
	files, layers, err := v.listFilesAndChain()
	sizes := map[string]int64{}
	for _, file := range files {
		if at, ok := findLayer(layers, file.seq); !ok || layers[at].isRetired.Load() {
			size, err := allocatedBytes(v.layerPath(file.seq) + file.suffix)
			if err != nil {
				return err
			}
			sizes[file.suffix] += size
		}
	}
	if sizes[blocksSuffix] > maxBriefBlocks || sizes[mapSuffix] > maxBriefMaps {
		return ErrSlowPrune
	}
	return err
}

func (v *Volume) prune(ctx context.Context, isBrief bool) error {
	// Take the oldest retired layer each time, and stop at an error. A partly merged layer has holes
	// in place of the blocks that it gave away, so nothing may ever skip the layer that took them.
	for {
		if err := v.removeUnlinkedFiles(); err != nil {
			return err
		}
		layers, err := v.chain()
		at := slices.IndexFunc(layers, func(l *layer) bool { return l.isRetired.Load() })
		if at < 0 {
			return err
		}
		v.waitForReads()
		if at == 0 {
			v.copying.Lock()
			layers[0].freeze()
			v.unlinkLayer(layers[0])
			v.copying.Unlock()
		} else if err := v.mergeLayer(ctx, layers[at], layers[at-1], isBrief); err != nil {
			return fmt.Errorf("merge layer %d: %w", layers[at].seq, err)
		}
	}
}

// unlinkLayer takes a layer out of the chain. The caller must hold v.copying.
func (v *Volume) unlinkLayer(l *layer) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.layers = slices.DeleteFunc(slices.Clone(v.layers), func(other *layer) bool { return other == l })
}

// mergeLayer gives the blocks of l to the previous layer, because older snapshots read through it, and
// unlinks it. If l is the head, each round takes what writers have added during the previous one.
func (v *Volume) mergeLayer(ctx context.Context, l, previous *layer, isBrief bool) error {
	track := func(added *[]Range) {
		l.bits.writing.Lock()
		defer l.bits.writing.Unlock()
		l.bits.added = added
	}
	track(new([]Range))
	defer track(nil)
	ranges, err := union(l)
	if err != nil {
		return err
	}
	for {
		err = v.merge(ctx, l, previous, ranges, mergeBatch)
		if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) {
			err = v.mergeOnFullDisk(ctx, l, previous, ranges)
		}
		if err != nil {
			return err
		}
		if ranges, err = v.finishMerge(l, previous); len(ranges) == 0 {
			return err
		} else if isBrief {
			return ErrSlowPrune
		}
	}
}

// finishMerge moves the blocks that writers have added to l, and unlinks it. Writers wait meanwhile, so
// if the blocks are many, it returns them instead. Each range that was prepared stays prepared, because
// the new head has all blocks of the old one.
func (v *Volume) finishMerge(l, previous *layer) (rest []Range, err error) {
	v.copying.Lock()
	defer v.copying.Unlock()
	for {
		added := l.bits.takeAddedOrFreeze()
		if len(added) == 0 {
			l.freeze()
			v.unlinkLayer(l)
			return nil, nil
		} else if len(added) > maxLastRanges || block.Ranges(added).Total() > mergeBatch {
			return added, nil
		}
		lacks, err := findUnmerged(l, previous, added)
		if err == nil {
			err = v.moveBlocks(l, previous, lacks)
		}
		if err != nil {
			return nil, err
		}
	}
}

// takeAddedOrFreeze returns the ranges that were added since the last call. If there are none, it ends
// repairs in the same step, because a repair can add ranges although writers wait.
func (m *blockMap) takeAddedOrFreeze() (added []Range) {
	m.writing.Lock()
	defer m.writing.Unlock()
	added, *m.added = *m.added, nil
	m.isFrozen = m.isFrozen || len(added) == 0
	return added
}

// findUnmerged returns the blocks among the ranges that l has, and the previous layer lacks. The ranges
// may include blocks that a writer has failed to add.
func findUnmerged(l, previous *layer, ranges []Range) ([]Range, error) {
	has, _, err := l.bits.split(block.Union(ranges))
	if err != nil {
		return nil, err
	}
	_, lacks, err := previous.bits.split(has)
	return lacks, err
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
func (v *Volume) merge(ctx context.Context, l, previous *layer, ranges []Range, batchSize int64) error {
	lacks, err := findUnmerged(l, previous, ranges)
	if err != nil {
		return err
	}
	var moved []Range
	var took time.Duration
	for _, group := range batches(lacks, batchSize) {
		// Leave the disk to hosts and failovers for half of the time, unless that would let layers pile up.
		if v.countRetired() > 1 {
			took = 0
		}
		select {
		case <-time.After(took):
		case <-ctx.Done():
		}
		// Each call makes progress, however long it has taken to read the maps.
		if err := ctx.Err(); err != nil && (moved != nil || !errors.Is(err, context.DeadlineExceeded)) {
			return err
		}
		startedAt := time.Now()
		if err := v.freeBlocks(l, previous, moved); err != nil {
			return err
		}
		if err := v.moveBlocks(l, previous, group); err != nil {
			return err
		}
		moved, took = group, time.Since(startedAt)
	}
	return nil
}

func (v *Volume) countRetired() (n int) {
	v.mu.RLock()
	defer v.mu.RUnlock()
	for _, l := range v.layers {
		if l.isRetired.Load() {
			n++
		}
	}
	return n
}

func (v *Volume) mergeOnFullDisk(ctx context.Context, l, previous *layer, ranges []Range) error {
	unneeded, _, err := splitByLayer(l, previous)
	if err == nil {
		err = v.freeBlocks(l, previous, unneeded)
	}
	if err != nil {
		return err
	}
	return v.merge(ctx, l, previous, ranges, minBatch)
}

func (v *Volume) moveBlocks(from, to *layer, ranges []Range) error {
	if len(ranges) == 0 {
		return nil
	}
	lost, err := from.findLost(ranges)
	if err != nil {
		return err
	}
	blocks, err := from.openBlocks(nil)
	if err != nil {
		return err
	}
	defer blocks.Close()
	// The end of a truncated file must not keep the layer from ever being pruned.
	lost = block.Union(lost, block.Ranges(ranges).Without(block.AppendRange(nil, Range{End: blocks.Size() / blockSize * blockSize})))
	return v.store(to, blocks, ranges, lost)
}

// freeBlocks deallocates blocks of a retired layer that the previous layer durably has.
func (v *Volume) freeBlocks(l, previous *layer, ranges []Range) error {
	if len(ranges) == 0 {
		return nil
	}
	if err := errors.Join(v.assertRetired(l), v.assertHas(previous, ranges, "freed")); err != nil {
		return err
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

// listFilesAndChain omits the files of layers that were created after the last Retire.
func (v *Volume) listFilesAndChain() (files []layerFile, layers []*layer, err error) {
	v.mu.RLock()
	last := v.retiredSeq
	v.mu.RUnlock()
	if layers, err = v.chain(); err != nil {
		return nil, nil, err
	}
	files, err = listLayerFiles(v.dir)
	return slices.DeleteFunc(files, func(f layerFile) bool { return f.seq > last }), layers, err
}

// removeUnlinkedFiles removes the files of layers that are not in the chain, each map first.
func (v *Volume) removeUnlinkedFiles() error {
	files, layers, err := v.listFilesAndChain()
	if err != nil {
		return err
	}
	for _, file := range files {
		if _, ok := findLayer(layers, file.seq); ok {
			continue
		}
		v.waitForReads()
		err := v.step("remove layer file", func() error {
			// A copy without its map would count as damage.
			for _, suffix := range []string{mapSuffix, lostSuffix} {
				if err := removeIfExists(v.copyPath(v.layerPath(file.seq) + suffix)); err != nil {
					return err
				}
			}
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
