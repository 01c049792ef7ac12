package rows

import (
	"slices"

	"github.com/cairn-storage/cairn"
)

type holder struct{ share *cairn.Share }

func compare(a, b *cairn.Share, all []*cairn.Share, h holder) {
	_ = a == nil || a.ID == b.ID || h == (holder{})
	_ = a != b                  // want "compared"
	_ = holder{a} == h          // want "compared"
	_ = slices.Contains(all, a) // want "compared"
	_ = map[*cairn.Share]bool{} // want "compared"
	switch a {                  // want "compared"
	case b:
	}
}
