package cairn

// Schedule specifies when snapshots are taken and which of them are retained. Package schedule
// parses both fields.
type Schedule struct {
	When string // An interval, a cron expression, or Never.
	Keep string
}

// Never is the Schedule.When value with which a share opts out of its type's snapshot schedule.
const Never = "never"
