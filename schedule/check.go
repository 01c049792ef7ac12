package schedule

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/netresearch/go-cron"

	"github.com/cairn-storage/cairn"
)

// Check validates a new schedule. It is stricter than Parse, which must accept what earlier
// versions have stored.
func Check(s cairn.Schedule) error {
	when, keep, err := Parse(s)
	if err != nil {
		return err
	}
	if _, zone, named := strings.Cut(strings.Fields(s.When)[0], "TZ="); named && slices.Contains([]string{"Local", "localtime"}, strings.Trim(zone, `"'`)) {
		return fmt.Errorf("schedule %q: the local time zone can differ between nodes; name one, such as CRON_TZ=Europe/Berlin: %w", s.When, cairn.ErrInvalid)
	}
	return keep.CheckPeriod(when)
}

// UsesMonths reports whether a valid schedule has the unit mo, which earlier versions cannot parse.
func UsesMonths(s cairn.Schedule) bool {
	when, keep, _ := Parse(s) // an invalid one has no units
	return when.every.unit == month || slices.ContainsFunc(keep, func(r rule) bool { return r.period.unit == month })
}

// CheckPeriod rejects a rule whose period is shorter than the time between two runs of the
// schedule. Such a rule keeps only the newest snapshots, not the span of time that it names.
func (k Keep) CheckPeriod(w When) error {
	gap := w.shortestGap()
	for _, r := range k {
		if r.period.count == 0 || r.period.longest() >= gap {
			continue
		}
		advice := fmt.Sprintf("use a longer period, or %d to keep the newest %[1]d", r.count)
		if r.period.unit == minute {
			advice = "m is minutes; for months write " + r.inMonths()
		}
		return fmt.Errorf("keep %dx%s: its period is shorter than the time between two runs of the schedule; %s: %w", r.count, r.period, advice, cairn.ErrInvalid)
	}
	return nil
}

// CheckUnits rejects minutes that follow days or longer, as in "7x1d,4x1w,12x1m", where the user
// means months. It is for rules that delete immediately, perhaps without a schedule to compare to.
func (k Keep) CheckUnits() error {
	for i, r := range k {
		if i > 0 && r.period.unit == minute && k[i-1].period.longest() >= day {
			return fmt.Errorf("keep %dx%s: m is minutes; for months write %s, or put the rule first if you mean minutes: %w", r.count, r.period, r.inMonths(), cairn.ErrInvalid)
		}
	}
	return nil
}

func (r rule) inMonths() string {
	return fmt.Sprintf("%dx%s", r.count, interval{r.period.count, month})
}

// shortestGap returns the shortest time between two runs, ignoring daylight saving time.
func (w When) shortestGap() time.Duration {
	if spec, ok := w.at.(*cron.SpecSchedule); ok {
		inUTC := *spec
		inUTC.Location = time.UTC
		w.at = &inUTC
	}
	// A sparse schedule shows every gap within 28 years, when the calendar repeats; a dense one
	// shows its shortest gap within the first runs.
	const maxRuns = 1500
	end := monday.AddDate(28, 0, 0)
	gap, last := end.Sub(monday), w.Next(monday)
	for range maxRuns {
		next := w.Next(last)
		if next.IsZero() || last.After(end) {
			break
		}
		gap, last = min(gap, next.Sub(last)), next
	}
	return gap
}
