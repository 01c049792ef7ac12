package mirror

import (
	"slices"

	"github.com/cairn-storage/cairn/internal/block/checksum"
)

// verdict is what a block should contain.
type verdict struct {
	sum checksum.Sum // None if no replica knows
	// isGuess is set if nothing confirms the sum, and isDisputed if another copy is as good.
	isGuess, isDisputed bool
}

// vote decides among copies that should be equal. The first one is the primary's, and wins ties.
func vote(copies []checksum.Block, wasWritten bool) verdict {
	// Sums that the disk has erased also describe zeros. So where hosts have written, they
	// overwrite no data unless a copy agrees.
	hasZeros := !wasWritten || slices.ContainsFunc(copies, func(b checksum.Block) bool { return b.Actual == 0 })
	// A certain sum counts most, so one good copy prevails against any number of equal bad ones.
	best, bestScore := checksum.None, 0
	for _, candidate := range copies {
		score := 0
		for _, b := range copies {
			mayBeErased := b.State == checksum.Damaged && b.Expected == 0 && !hasZeros
			if b.Expected != checksum.None && b.Expected == candidate.Expected && !mayBeErased {
				if score += 2; b.State == checksum.Verified {
					score++
				}
			}
		}
		if score > bestScore {
			best, bestScore = candidate.Expected, score
		}
	}
	if best != checksum.None {
		return verdict{sum: best}
	}
	isAlone := len(copies) == 1
	copies = slices.DeleteFunc(slices.Clone(copies), func(b checksum.Block) bool { return b.State < checksum.Unknown })
	if len(copies) == 0 {
		return verdict{sum: checksum.None}
	}
	counts := make(map[checksum.Sum]int)
	for _, b := range copies {
		if counts[b.Actual]++; counts[b.Actual] > max(1, len(copies)/2) {
			return verdict{sum: b.Actual}
		}
	}
	// Zeros also match a sum that was never stored, so they prove nothing against another copy.
	for _, b := range copies {
		if b.State == checksum.Plausible && (b.Actual != 0 || isAlone) {
			return verdict{sum: b.Actual, isGuess: !isAlone} // It may have dropped a write.
		}
	}
	return verdict{sum: copies[0].Actual, isGuess: true, isDisputed: len(copies) > 1}
}
