package schedule

import (
	"strconv"
	"strings"
	"time"
)

const (
	day = 24 * time.Hour
	// minute and month are the unit suffixes that users easily confuse: "m" and "mo".
	minute = "m"
	month  = "mo"
)

// units maps each unit to its length. A month counts as 31 days.
var units = map[string]time.Duration{minute: time.Minute, "h": time.Hour, "d": day, "w": 7 * day, month: 31 * day}

// epochMonday is the origin from which intervals are counted, so that weeks start on Mondays.
var epochMonday = time.Date(1970, 1, 5, 0, 0, 0, 0, time.UTC)

// interval divides time into numbered periods, in UTC. Months are calendar months, counted from
// January. The zero value is no interval.
type interval struct {
	count int64
	unit  string
}

// parseInterval parses a positive number with a unit, such as "15m". ok is false for any other
// text, and for intervals longer than about ten years.
func parseInterval(text string) (i interval, ok bool) {
	unit := strings.TrimLeft(text, "0123456789")
	n, err := strconv.ParseUint(strings.TrimSuffix(text, unit), 10, 32)
	if err != nil || n == 0 || units[unit] == 0 || time.Duration(n) > 10*365*day/units[unit] {
		return interval{}, false
	}
	return interval{int64(n), unit}, true
}

func (i interval) String() string { return strconv.FormatInt(i.count, 10) + i.unit }

// maxLength returns the maximum length of a period. Only periods in months vary in length.
func (i interval) maxLength() time.Duration { return time.Duration(i.count) * units[i.unit] }

// periodIndex returns the number of the period that contains t.
func (i interval) periodIndex(t time.Time) int64 {
	if i.unit != month {
		return int64(t.Sub(epochMonday) / i.maxLength())
	}
	y, m, _ := t.UTC().Date()
	return (int64(y)*12 + int64(m-time.January)) / i.count
}

// periodStart returns the start time of the period with the given number.
func (i interval) periodStart(index int64) time.Time {
	if i.unit != month {
		return epochMonday.Add(time.Duration(index) * i.maxLength())
	}
	return time.Date(0, time.January+time.Month(index*i.count), 1, 0, 0, 0, 0, time.UTC)
}
