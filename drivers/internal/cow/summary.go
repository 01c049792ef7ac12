package cow

import (
	"math/bits"
	"sync"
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
