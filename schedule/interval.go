package schedule

import (
	"strconv"
	"strings"
	"time"
)

const (
	day = 24 * time.Hour
	// minute and month are the two units that users confuse.
	minute = "m"
	month  = "mo"
)

// units maps each unit to its length; for months, to the longest one.
var units = map[string]time.Duration{minute: time.Minute, "h": time.Hour, "d": day, "w": 7 * day, month: 31 * day}

// monday is where intervals are counted from, so that weeks begin on one.
var monday = time.Date(1970, 1, 5, 0, 0, 0, 0, time.UTC)

// interval divides time into numbered periods, in UTC. Months are calendar months, counted from
// January. The zero value is no interval.
type interval struct {
	count int64
	unit  string
}

// parseInterval reads a number above 0 with a unit. ok is false for anything else, and for more
// than about ten years.
func parseInterval(text string) (i interval, ok bool) {
	unit := strings.TrimLeft(text, "0123456789")
	n, err := strconv.ParseUint(strings.TrimSuffix(text, unit), 10, 32)
	if err != nil || n == 0 || units[unit] == 0 || time.Duration(n) > 10*365*day/units[unit] {
		return interval{}, false
	}
	return interval{int64(n), unit}, true
}

func (i interval) String() string { return strconv.FormatInt(i.count, 10) + i.unit }

// longest is the length of the longest period.
func (i interval) longest() time.Duration { return time.Duration(i.count) * units[i.unit] }

// index returns the number of the period that contains t.
func (i interval) index(t time.Time) int64 {
	if i.unit != month {
		return int64(t.Sub(monday) / i.longest())
	}
	y, m, _ := t.UTC().Date()
	return (int64(y)*12 + int64(m-time.January)) / i.count
}

// start returns when a period starts.
func (i interval) start(index int64) time.Time {
	if i.unit != month {
		return monday.Add(time.Duration(index) * i.longest())
	}
	return time.Date(0, time.January+time.Month(index*i.count), 1, 0, 0, 0, 0, time.UTC)
}
