package cairn

import "time"

// Schedule specifies when snapshots are taken and which of them are retained. Package schedule
// parses When and Keep.
type Schedule struct {
	When string // An interval, a cron expression, or Never.
	Keep string
	// Lock is how long each new snapshot is locked, or 0.
	Lock time.Duration `json:",omitempty" since:"11"`
}

// Never is the value of When that opts out of an inherited schedule of snapshots or backups.
const Never = "never"
