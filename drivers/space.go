package drivers

import (
	"fmt"

	"github.com/cairn-storage/cairn"
)

// ErrOverBudget is a cairn.ErrNoSpace: a copy was rejected or cancelled before its commit point,
// because it would use the pool's Headroom.
var ErrOverBudget = fmt.Errorf("%w", cairn.ErrNoSpace)

// Headroom is the free space that Cairn's own copies leave for clients' writes on a file system of
// that size: a tenth of it up to 1 GiB, and at least a hundredth.
func Headroom(total int64) int64 { return max(min(total/10, 1<<30), total/100) }
