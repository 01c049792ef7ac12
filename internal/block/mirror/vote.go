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
	best, bestScore, isTied := checksum.None, 0, false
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
			best, bestScore, isTied = candidate.Expected, score, false
		} else if score == bestScore && candidate.Expected != best {
			isTied = true
		}
	}
	if best != checksum.None {
		// Witnesses may have different versions that are both valid, but none votes on a verified block.
		return verdict{sum: best, isDisputed: isTied && copies[0].State == checksum.Verified}
	}
	isAlone, hasMark := len(copies) == 1, slices.ContainsFunc(copies, hasLostDataAndSum)
	copies = slices.DeleteFunc(slices.Clone(copies), func(b checksum.Block) bool { return b.State < checksum.Unknown })
	if len(copies) == 0 {
		return verdict{sum: checksum.None}
	}
	counts := make(map[checksum.Sum]int)
	for _, b := range copies {
		if counts[b.Actual]++; counts[b.Actual] > max(1, len(copies)/2) {
			// A majority that matches no stored sum may have lost its marks with them.
			hasSum := b.Actual != 0 && slices.Contains(copies, checksum.Block{State: checksum.Plausible, Actual: b.Actual, Expected: checksum.None})
			return verdict{sum: b.Actual, isGuess: hasMark && !hasSum}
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

// hasLostDataAndSum reports whether a replica knows only that its copy is wrong.
func hasLostDataAndSum(b checksum.Block) bool {
	return b.State == checksum.Damaged && b.Expected == checksum.None
}

// isAloneAgainstMarks reports whether the first copy matches no sum, and all others are lost.
func isAloneAgainstMarks(copies []checksum.Block) bool {
	isUsable := func(b checksum.Block) bool { return b.State >= checksum.Unknown }
	return copies[0].State == checksum.Unknown && slices.ContainsFunc(copies, hasLostDataAndSum) && !slices.ContainsFunc(copies[1:], isUsable)
}
