package cow

import (
	"math/bits"
	"sync"

	"github.com/cairn-storage/cairn/internal/block"
)

// summarySpan is the number of a volume's bytes that 4 KiB of a map cover.
const summarySpan = 8 * pageSpan

// summary has a bit for each summarySpan in which a map may have blocks, which takes 1 KiB per TiB. It
// lets readers pass a layer without I/O where that has no changes.
type summary struct {
	mu    sync.RWMutex
	words []uint64
}

func (s *summary) add(r Range) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for n := r.Start / summarySpan; n*summarySpan < r.End; n++ {
		if missing := int(n/64) + 1 - len(s.words); missing > 0 {
			s.words = append(s.words, make([]uint64, missing)...)
		}
		s.words[n/64] |= 1 << (n % 64)
	}
}

func (s *summary) overlaps(r Range) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for n := r.Start / summarySpan; n/64 < int64(len(s.words)) && n*summarySpan < r.End; n += 64 - n%64 {
		if word := s.words[n/64] >> (n % 64); word != 0 {
			return (n+int64(bits.TrailingZeros64(word)))*summarySpan < r.End
		}
	}
	return false
}

// ranges returns the parts of r in which the map may have blocks, until they have limit bytes.
func (s *summary) ranges(r Range, limit int64) (found []Range) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for n := r.Start / summarySpan; n/64 < int64(len(s.words)) && n*summarySpan < r.End && limit > 0; n++ {
		if s.words[n/64]>>(n%64)&1 != 0 {
			found = block.AppendRange(found, Range{Start: max(r.Start, n*summarySpan), End: min(r.End, (n+1)*summarySpan)})
			limit -= summarySpan
		}
	}
	return found
}
