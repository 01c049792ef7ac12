package cairn

import (
	"cmp"
	"strconv"
	"strings"
	"time"
)

// The limits of the time for which one snapshot can be locked, in total.
const (
	// DefaultMaxLock applies until an administrator sets Cluster.MaxLock.
	DefaultMaxLock = 30 * 24 * time.Hour
	// HighestMaxLock bounds how long a stolen login can occupy the pools.
	HighestMaxLock = 366 * 24 * time.Hour
)

// IsLocked reports whether the snapshot has a lock. The cluster removes a lock when it ends, so the
// result does not depend on the caller's clock.
func (s *Snapshot) IsLocked() bool { return s.LockedUntil != 0 }

// LockLimit returns the total time for which one snapshot can be locked. The cluster may be nil.
func (c *Cluster) LockLimit() time.Duration {
	if c == nil {
		return DefaultMaxLock
	}
	return cmp.Or(c.MaxLock, DefaultMaxLock)
}

// IsCharged reports whether the share counts against quotas and the capacity of its pools.
func (s *Share) IsCharged() bool { return s.Bin.At == 0 || s.Bin.HasLocks }

// FormatDuration is the inverse of ParseDuration. It uses days for a whole number of them.
func FormatDuration(d time.Duration) string {
	const day = 24 * time.Hour
	if d > 0 && d%day == 0 {
		return strconv.FormatInt(int64(d/day), 10) + "d"
	}
	text := d.String()
	if strings.HasSuffix(text, "m0s") {
		text = strings.TrimSuffix(text, "0s")
	}
	if strings.HasSuffix(text, "h0m") {
		text = strings.TrimSuffix(text, "0m")
	}
	return text
}
