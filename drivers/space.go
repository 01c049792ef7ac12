package drivers

import (
	"fmt"

	"github.com/cairn-storage/cairn"
)

// ErrOverBudget reports that a copy was rejected, or cancelled before its commit point, because it
// would use the pool's Headroom. It wraps cairn.ErrNoSpace.
var ErrOverBudget = fmt.Errorf("%w", cairn.ErrNoSpace)

// Headroom returns how much free space Cairn's own copies must leave for clients' writes on a file
// system of total bytes: 10% up to 1 GiB, but at least 1%.
func Headroom(total int64) int64 { return max(min(total/10, 1<<30), total/100) }
