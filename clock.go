package cairn

import "time"

// MaxClockGap is the largest distance from the recorded time that does not count as a jump.
const MaxClockGap = time.Hour

// ClockRecord is the last reading of the leader's wall clock. The leader renews it several times
// within MaxClockGap, so a longer gap means that a clock has jumped or that the cluster was off.
// The two cannot be told apart, and neither counts towards the time in the recycle bin, or that
// of a lock.
type ClockRecord struct {
	At       int64 // time of the reading in Unix nanoseconds, or 0 if there was none
	Jump     int64 // length of the last jump in nanoseconds; negative if the clock went back
	JumpedAt int64 // first reading after that jump
}

// IsJump reports whether a time in Unix nanoseconds is too far from the record to be trusted.
func (c ClockRecord) IsJump(at int64) bool {
	return c.At != 0 && time.Duration(at-c.At).Abs() > MaxClockGap
}
