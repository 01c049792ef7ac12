package cairn

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

// Bin is the recycle bin state of a soft-deleted share. At is the deletion time and Until is the
// time when the share is purged, both in Unix nanoseconds. The zero value means that the share is
// not in the recycle bin.
type Bin struct {
	At, Until int64
	// Closed is true once all nodes have stopped exporting the deleted share.
	Closed bool
	// Opened is true if the share was restored from the recycle bin but is not exported yet.
	Opened bool
	// HasLocks is true while the share has locked snapshots. It cannot be purged then, and so it
	// counts against quotas and capacity.
	HasLocks bool `json:",omitempty" since:"11"`
}

// SpecBin is the extra spec that sets how long deleted shares of a type stay restorable: a duration
// such as 72h or 30d, or "off".
const SpecBin = "recycle_bin"

const (
	recycleOff              = "off"
	defaultRecycleRetention = 7 * 24 * time.Hour
	maxRecycleRetention     = 10 * 365 * 24 * time.Hour
)

// RecycleRetention returns how long deleted shares stay restorable, given the extra specs of their
// type. It is 0 for types that zero data on deletion.
func RecycleRetention(specs map[string]string) (time.Duration, error) {
	text, set := specs[SpecBin]
	switch {
	case specs[SpecClear] == ClearZero || text == recycleOff:
		return 0, nil
	case !set:
		return defaultRecycleRetention, nil
	}
	retention, err := time.ParseDuration(text)
	if days, isDays := strings.CutSuffix(text, "d"); isDays {
		var n int
		n, err = strconv.Atoi(days)
		retention = time.Duration(min(n, int(maxRecycleRetention/(24*time.Hour))+1)) * 24 * time.Hour
	}
	if err != nil || retention <= 0 || retention > maxRecycleRetention {
		return 0, fmt.Errorf("extra spec %s: %.40q: want a duration such as 72h or 30d, or off: %w", SpecBin, text, ErrInvalid)
	}
	return retention, nil
}
