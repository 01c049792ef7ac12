package cairn

// Schedule specifies when snapshots are taken and which of them are retained. Package schedule
// parses both fields.
type Schedule struct {
	When string // An interval, a cron expression, or Never.
	Keep string
}

// Never is the value of When that opts out of an inherited schedule of snapshots or backups.
const Never = "never"
