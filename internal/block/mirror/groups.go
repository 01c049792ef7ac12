package mirror

import (
	"context"
	"fmt"
	"slices"

	"github.com/cairn-storage/cairn/drivers"
)

// A stamp covers a whole region, of which few blocks may have changed. So a comparison first
// exchanges one hash for each group of blocks, and fetches the blocks' hashes only where that differs.

const groupSize = 16 * blockSize

// hashGroups returns a hash for each group of a range, given the hashes of its blocks.
func hashGroups(blockHashes []byte) (hashes []byte) {
	for group := range slices.Chunk(blockHashes, groupSize/blockSize*hashSize) {
		hash := hashBlock(group)
		hashes = append(hashes, hash[:]...)
	}
	return hashes
}

// summarizeRanges is like hashRanges, but returns a hash for each group.
func (f *follower) summarizeRanges(ctx context.Context, ranges []drivers.Range) (hashes []byte, err error) {
	blockHashes, err := f.hashRanges(ctx, ranges)
	if len(blockHashes) == 0 {
		return nil, err
	}
	for _, r := range ranges {
		size := blockCount(r) * hashSize
		hashes, blockHashes = append(hashes, hashGroups(blockHashes[:size])...), blockHashes[size:]
	}
	return hashes, nil
}

// requestGroups starts to compare the groups of a batch.
func (c *comparison) requestGroups(batch []drivers.Range) {
	c.enqueueStep(kindGroups, batch, func(hashes []byte) error {
		if len(hashes) == 0 { // The mirror has only zeros, so its blocks' hashes are known.
			return c.copyBatch(batch, nil)
		}
		c.record(0, int64(len(hashes)))
		var different []drivers.Range
		for _, r := range batch {
			own, err := c.hashOwnGroups(r)
			if err != nil {
				return err
			} else if len(hashes) < len(own) {
				return protocolError("the mirror sent too few hashes")
			}
			for start := r.Start; start < r.End; start, own, hashes = start+groupSize, own[hashSize:], hashes[hashSize:] {
				if group := (drivers.Range{Start: start, End: min(r.End, start+groupSize)}); blockHash(own) == blockHash(hashes) {
					c.record(group.Len(), 0)
				} else {
					different = append(different, group)
				}
			}
		}
		if len(different) > 0 {
			c.requestBlocks(normalize(different, batch[len(batch)-1].End))
		} else {
			c.pace()
		}
		return nil
	})
}

func (c *comparison) hashOwnGroups(r drivers.Range) ([]byte, error) {
	o := &op{kind: opCopy, Range: r, isInternal: true}
	if err := c.p.begin(c.ctx, o, nil); err != nil {
		return nil, err
	}
	isHole, err := c.readSource(r)
	if c.p.release(o); err != nil {
		return nil, fmt.Errorf("%w at offset %d: %w", errUnreadable, r.Start, err)
	}
	return hashGroups(appendBlockHashes(nil, c.data, isHole)), nil
}
