// Package checksum is the layer of a volume that stores a checksum for each block, and verifies it
// with each read. It knows nothing about other replicas. DESIGN.md has the format and the invariants.
package checksum

import (
	"encoding/binary"

	"github.com/cespare/xxhash/v2"

	"github.com/cairn-storage/cairn/drivers"
)

// BlockSize is the number of bytes that one sum covers.
const BlockSize = 4096

// Sum identifies the contents of a block by 31 bits. It is 0 for zeros.
type Sum uint32

const (
	// None is the sum of no block.
	None Sum = 1<<31 - 1
	// Lost is added to the stored sum of a block that is known to be damaged, so that it is not
	// mistaken for a recent write after a crash.
	Lost Sum = 1 << 31
	// SumSize is the number of bytes of an encoded sum.
	SumSize = 4

	hashOfZeros = 0xac869b6f32d8bbdb
)

// Of returns the sum of a block. A short one counts as padded with zeros, so that an extension of
// the volume changes no sum.
func Of(block []byte) Sum {
	if len(block) < BlockSize {
		block = append(make([]byte, 0, BlockSize), block...)[:BlockSize]
	}
	hash := xxhash.Sum64(block)
	if hash == hashOfZeros {
		return 0
	}
	return 1 + Sum(hash%uint64(None-1))
}

// AppendSums appends the encoding of sums.
func AppendSums(b []byte, sums ...Sum) []byte {
	for _, sum := range sums {
		b = binary.BigEndian.AppendUint32(b, uint32(sum))
	}
	return b
}

// ParseSums reverses AppendSums. It returns nil for no bytes.
func ParseSums(b []byte) []Sum {
	if len(b) == 0 {
		return nil
	}
	sums := make([]Sum, len(b)/SumSize)
	for i := range sums {
		sums[i] = Sum(binary.BigEndian.Uint32(b[i*SumSize:]))
	}
	return sums
}

// State is the result of checking a block. The values are part of the protocol between nodes.
type State uint8

// A stored sum is uncertain if it may be older or newer than its block, as after a crash.
const (
	Unreadable State = 0 // The disk has returned an error.
	Damaged    State = 1 // The block does not match its sum.
	Unknown    State = 2 // The block has no sum, or does not match an uncertain one.
	Plausible  State = 3 // The block matches an uncertain sum.
	Verified   State = 4 // The block matches its sum.
)

// Block describes one replica's copy of a block.
type Block struct {
	State State
	// Actual is the sum of the data, or None if that is unreadable. Expected is the stored sum, or
	// None if that is uncertain.
	Actual, Expected Sum
}

func newBlock(actual, stored Sum, isCertain bool) Block {
	b := Block{State: Unknown, Actual: actual, Expected: None}
	if isCertain || stored&Lost != 0 {
		b.State, b.Expected = Damaged, stored&^Lost
	}
	switch actual {
	case None:
		b.State = Unreadable
	case b.Expected:
		b.State = Verified
	case stored:
		b.State = Plausible
	}
	return b
}

// WholeBlocks extends a range to the boundaries of blocks.
func WholeBlocks(r drivers.Range) drivers.Range {
	return drivers.Range{Start: r.Start / BlockSize * BlockSize, End: (r.End + BlockSize - 1) / BlockSize * BlockSize}
}

func span(offset int64, length int) drivers.Range {
	return drivers.Range{Start: offset, End: offset + int64(length)}
}
