// Package schedule says when the next snapshot of a share is due, and which of those that are there are kept.
//
// It is pure: it knows neither the clock nor the cluster's state. Times are text, as users write it and as the state keeps it.
package schedule

import (
	"fmt"
	"strings"
	"time"

	"github.com/netresearch/go-cron"

	"github.com/cairn-storage/cairn"
)

// When is a series of times.
type When struct {
	every interval
	at    cron.Schedule
}

// ParseWhen reads an interval, such as 15m, 1h, 1d, 1w or 1mo, or a line as of crontab(5), such as "30 2 * * *", which may begin with a time zone:
// "CRON_TZ=Europe/Berlin 30 2 * * *". Without one the line is in UTC.
func ParseWhen(text string) (When, error) {
	if every, ok := parseInterval(text); ok {
		return When{every: every}, nil
	}
	if strings.HasPrefix(text, "@") || !strings.Contains(text, " ") {
		return When{}, fmt.Errorf("schedule %q: want an interval of minutes or longer, such as 15m, 1h, 1d, 1w or 1mo, or a cron expression such as \"30 2 * * *\": %w", text, cairn.ErrInvalid)
	}
	at, err := cron.MustNewParser(cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow | cron.DowOrDom).Parse(text)
	if err != nil {
		return When{}, fmt.Errorf("schedule %q: %w: %w", text, err, cairn.ErrInvalid)
	}
	if at.Next(time.Unix(0, 0).UTC()).IsZero() {
		return When{}, fmt.Errorf("schedule %q: there is no such day: %w", text, cairn.ErrInvalid)
	}
	return When{at: at}, nil
}

// Next returns the first time after t. Intervals begin at full hours and midnight, UTC: their times do not depend on when somebody has
// asked for them.
func (w When) Next(t time.Time) time.Time {
	if w.at != nil {
		return w.at.Next(t.UTC()) // a line without a time zone uses that of the argument
	}
	return w.every.start(w.every.index(t) + 1)
}

// Parse reads both texts of a schedule.
func Parse(s cairn.Schedule) (When, Keep, error) {
	when, err := ParseWhen(s.When)
	if err != nil {
		return When{}, nil, err
	}
	keep, err := ParseKeep(s.Keep)
	return when, keep, err
}

// Retry is how long to wait after the cluster has refused a snapshot, such as one beyond the quota: the reason seldom goes away within a minute.
const Retry = 5 * time.Minute

// clockError is how far in the future the last snapshot may be. One from a later time is from a clock that was wrong, and would put off the
// next one until then.
const clockError = time.Hour

// After returns when the next snapshot is due, if the last one was cut at last, in Unix nanoseconds, or never. One that was missed is made up for
// once, and the first one is due at once. The zero time is never.
func (w When) After(last int64, now time.Time) time.Time {
	at := time.Unix(0, last)
	if last == 0 || at.After(now.Add(clockError)) {
		return now
	}
	return w.Next(at)
}
