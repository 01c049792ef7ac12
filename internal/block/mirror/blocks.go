package mirror

import (
	"bytes"
	"context"
	"crypto/sha256"
	"iter"
	"slices"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/checksum"
)

const (
	// blockSize is the unit in which replicas are compared.
	blockSize = checksum.BlockSize
	hashSize  = 16
	// maxCompareSize limits the bytes that one hash request covers.
	maxCompareSize = 1 << 20
)

// blockHash identifies a block's contents. It is zero for a block of zeros. The hash is
// cryptographic because hosts choose the data.
type blockHash [hashSize]byte

func hashBlock(block []byte) blockHash {
	if block[0] == 0 && bytes.Equal(block[1:], block[:len(block)-1]) {
		return blockHash{}
	}
	sum := sha256.Sum256(block)
	return blockHash(sum[:hashSize])
}

// appendBlockHashes appends a hash for each block of data. The contents of a hole are not read.
func appendBlockHashes(hashes, data []byte, isHole bool) []byte {
	for block := range slices.Chunk(data, blockSize) {
		var hash blockHash
		if !isHole {
			hash = hashBlock(block)
		}
		hashes = append(hashes, hash[:]...)
	}
	return hashes
}

func blockCount(r drivers.Range) int { return int((r.Len() + blockSize - 1) / blockSize) }

// hasNoData reports whether a range of whole blocks has no data. The volume has none beyond its end.
func hasNoData(ctx context.Context, volume block.Reader, r drivers.Range) bool {
	return leadingHole(ctx, volume, r) == r
}

// normalize extends ranges to whole blocks, clips them to size, and sorts and merges them.
func normalize(ranges []drivers.Range, size int64) []drivers.Range {
	blocks := make([]drivers.Range, len(ranges))
	for i, r := range ranges {
		r = checksum.WholeBlocks(r)
		blocks[i] = drivers.Range{Start: max(0, r.Start), End: min(size, r.End)}
	}
	return block.Union(blocks)
}

// batches splits normalized ranges into lists that each cover at most size bytes.
func batches(ranges []drivers.Range, size int64) iter.Seq[[]drivers.Range] {
	return func(yield func([]drivers.Range) bool) {
		var batch []drivers.Range
		free := size
		for _, r := range ranges {
			for r.Len() > 0 {
				part := drivers.Range{Start: r.Start, End: min(r.End, r.Start+free)}
				batch, r.Start = append(batch, part), part.End
				if free -= int64(blockCount(part)) * blockSize; free > 0 {
					continue
				}
				if !yield(batch) {
					return
				}
				batch, free = nil, size
			}
		}
		if len(batch) > 0 {
			yield(batch)
		}
	}
}

// maxBlockSetWords limits a blockSet to a few MiB. That is at least 512 MiB of changed blocks.
const maxBlockSetWords = 1 << 17

// blockSet is a set of blocks.
type blockSet struct{ words map[int64]uint64 }

// add records a range, and reports whether the set is still within its limit.
func (s *blockSet) add(r drivers.Range) bool {
	for block := r.Start / blockSize; block*blockSize < r.End; block++ {
		s.words[block/64] |= 1 << (block % 64)
	}
	return len(s.words) <= maxBlockSetWords
}

func (s *blockSet) contains(offset int64) bool {
	return s.words[offset/blockSize/64]&(1<<(offset/blockSize%64)) != 0
}
