// Package schedule computes when the next scheduled snapshot or backup is due, and which existing
// ones have expired.
//
// The package is pure: it reads neither the clock nor the cluster state. It parses schedules from
// the text that users write and the state machine stores.
package schedule

import (
	"fmt"
	"hash/crc32"
	"strings"
	"time"

	"github.com/netresearch/go-cron"

	"github.com/cairn-storage/cairn"
)

// When is a parsed schedule: a fixed interval or a cron expression.
type When struct {
	every interval
	at    cron.Schedule
	delay time.Duration // see Spread
}

// ParseWhen parses an interval, such as 15m, 1h, 1d, 1w or 1mo, or a crontab(5) expression, such as
// "30 2 * * *". An expression is in UTC unless it starts with a time zone, as in
// "CRON_TZ=Europe/Berlin 30 2 * * *".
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

// Next returns the first scheduled time after t. Intervals are aligned to full hours and midnight
// in UTC, so the times do not depend on when the schedule was set.
func (w When) Next(t time.Time) time.Time {
	if w.at != nil {
		return w.at.Next(t.UTC()) // An expression without a time zone uses the argument's zone.
	}
	return w.every.periodStart(w.every.periodIndex(t) + 1)
}

// Parse parses the When and Keep fields of a schedule.
func Parse(s cairn.Schedule) (When, Keep, error) {
	when, err := ParseWhen(s.When)
	if err != nil {
		return When{}, nil, err
	}
	keep, err := ParseKeep(s.Keep)
	return when, keep, err
}

// Retry is the delay before retrying a scheduled snapshot that the cluster rejected, for example
// because of a quota. Such causes rarely clear within a minute.
const Retry = 5 * time.Minute

// maxClockSkew is how far in the future the last snapshot's time may be. A later time must come
// from a wrong clock, and is ignored so that it does not postpone the next snapshot.
const maxClockSkew = time.Hour

// NextDue returns when the next snapshot is due. last is the time of the previous snapshot in Unix
// nanoseconds, or 0 if there was none. The first snapshot is due immediately, and any number of
// missed runs causes a single snapshot. A zero result means that no snapshot is ever due.
func (w When) NextDue(last int64, now time.Time) time.Time {
	at := time.Unix(0, last)
	if last == 0 || IsFuture(last, now) {
		return now
	}
	if next := w.Next(at); !next.IsZero() {
		return next.Add(w.delay)
	}
	return time.Time{}
}

// IsFuture reports whether a time in Unix nanoseconds is further ahead than correct clocks differ.
func IsFuture(at int64, now time.Time) bool { return time.Unix(0, at).After(now.Add(maxClockSkew)) }

// maxSpread keeps a delayed snapshot within its scheduled minute, on which its name and retention depend.
const maxSpread = 45 * time.Second

// Spread returns a schedule whose NextDue is delayed by a time that depends only on the ID of its owner,
// so that the snapshots of many owners do not compete for the disks.
func (w When) Spread(id string) When {
	w.delay = time.Duration(crc32.ChecksumIEEE([]byte(id))) * time.Millisecond % maxSpread
	return w
}
