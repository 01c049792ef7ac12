package schedule

import "time"

// Deprecated: Use [When.NextDue].
func (w When) After(last int64, now time.Time) time.Time { return w.NextDue(last, now) }
