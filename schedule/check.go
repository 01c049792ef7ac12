package schedule

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/netresearch/go-cron"

	"github.com/cairn-storage/cairn"
)

// Check validates a new schedule. It is stricter than Parse, which must accept every schedule that
// is already stored.
func Check(s cairn.Schedule) error {
	when, keep, err := Parse(s)
	if err != nil {
		return err
	}
	if _, zone, named := strings.Cut(strings.Fields(s.When)[0], "TZ="); named && slices.Contains([]string{"Local", "localtime"}, strings.Trim(zone, `"'`)) {
		return fmt.Errorf("schedule %q: the local time zone can differ between nodes; name one, such as CRON_TZ=Europe/Berlin: %w", s.When, cairn.ErrInvalid)
	}
	return keep.CheckPeriodsFitSchedule(when)
}

// UsesMonths reports whether a valid schedule uses the unit "mo", which nodes of older releases
// cannot parse.
func UsesMonths(s cairn.Schedule) bool {
	when, keep, _ := Parse(s) // Ignore the parse error: an invalid schedule has no units, so the result is false.
	return when.every.unit == month || slices.ContainsFunc(keep, func(r rule) bool { return r.period.unit == month })
}

// CheckPeriodsFitSchedule rejects a retention rule whose period is shorter than the time between
// two runs of the schedule. Such a rule would retain only the newest snapshots, instead of covering
// the time span that it specifies.
func (k Keep) CheckPeriodsFitSchedule(w When) error {
	gap := w.shortestGap()
	for _, r := range k {
		if r.period.count == 0 || r.period.maxLength() >= gap {
			continue
		}
		advice := fmt.Sprintf("use a longer period, or %d to keep the newest %[1]d", r.count)
		if r.period.unit == minute {
			advice = "m is minutes; for months write " + r.formatAsMonths()
		}
		return fmt.Errorf("keep %dx%s: its period is shorter than the time between two runs of the schedule; %s: %w", r.count, r.period, advice, cairn.ErrInvalid)
	}
	return nil
}

// CheckMinutesNotMeantAsMonths rejects retention rules in which "m" (minutes) was probably meant as
// months, such as "7x1d,4x1w,12x1m". That is the case if a rule in minutes follows a rule in days
// or longer. Use it for rules that delete snapshots immediately, where there may be no schedule to
// compare with.
func (k Keep) CheckMinutesNotMeantAsMonths() error {
	for i, r := range k {
		if i > 0 && r.period.unit == minute && k[i-1].period.maxLength() >= day {
			return fmt.Errorf("keep %dx%s: m is minutes; for months write %s, or put the rule first if you mean minutes: %w", r.count, r.period, r.formatAsMonths(), cairn.ErrInvalid)
		}
	}
	return nil
}

func (r rule) formatAsMonths() string {
	return fmt.Sprintf("%dx%s", r.count, interval{r.period.count, month})
}

// shortestGap returns the shortest time between two runs, ignoring daylight saving time.
func (w When) shortestGap() time.Duration {
	if spec, ok := w.at.(*cron.SpecSchedule); ok {
		inUTC := *spec
		inUTC.Location = time.UTC
		w.at = &inUTC
	}
	// The calendar repeats after 28 years, so that range contains every gap of a sparse schedule. A
	// dense schedule shows its shortest gap within maxRuns runs.
	const maxRuns = 1500
	end := epochMonday.AddDate(28, 0, 0)
	gap, last := end.Sub(epochMonday), w.Next(epochMonday)
	for range maxRuns {
		next := w.Next(last)
		if next.IsZero() || last.After(end) {
			break
		}
		gap, last = min(gap, next.Sub(last)), next
	}
	return gap
}
