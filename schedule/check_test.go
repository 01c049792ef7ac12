package schedule

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
)

func TestCheckRejectsMisleadingSchedules(t *testing.T) {
	for _, c := range []struct{ when, keep, want string }{
		{"1d", "7x1d,4x1w,12x1mo", ""},
		{"1d", "7x1d,4x1w,12x1m", "for months write 12x1mo"},
		{"1d", "24x1h,7x1d", "24 to keep the newest 24"},
		{"1d", "3,7x24h", ""},
		{"1m", "60x1m", ""},
		{"1w", "7x1d", "shorter"},
		{"30d", "12x1mo", ""},
		{"1mo", "12x1mo,3x12mo", ""},
		{"1mo", "4x1w", "shorter"},
		{"2mo", "6x1mo", "shorter"},
		{"30 2 * * *", "12x1m", "12x1mo"},
		{"30 2 * * *", "14x1d", ""},
		{"0 9-17 * * 1-5", "24x1h,5x1d", ""},
		{"0 0,23 * * *", "24x1h", ""},
		{"0 3 * * sun", "7x1d", "shorter"},
		{"0 0 1 * *", "12x1mo", ""},
		{"0 0 29 2 *", "12x1mo", "shorter"},
		{"CRON_TZ=Europe/Berlin 30 2 * * *", "14x1d", ""},
		{"CRON_TZ=Europe/Berlin 30 2 * * *", "24x1h", "shorter"},
		{"CRON_TZ=Local 30 2 * * *", "3", "differ between nodes"},
	} {
		t.Run(c.when+" "+c.keep, func(t *testing.T) {
			s := cairn.Schedule{When: c.when, Keep: c.keep}
			if _, _, err := Parse(s); err != nil {
				t.Fatalf("Parse rejects a schedule that may already be stored: %v", err)
			}
			if err := Check(s); c.want == "" && err != nil || c.want != "" && (!errors.Is(err, cairn.ErrInvalid) || !strings.Contains(err.Error(), c.want)) {
				t.Errorf("got %v, want %q", err, c.want)
			}
			if got := UsesMonths(s); got != strings.Contains(c.when+c.keep, month) {
				t.Errorf("UsesMonths: %t", got)
			}
		})
	}
}

// TestNextIgnoresServerTimeZone checks that the location of the time passed to Next, which is the
// server's zone, does not affect the result.
func TestNextIgnoresServerTimeZone(t *testing.T) {
	last := mustParseTime(t, "2026-12-31 20:00").In(time.FixedZone("Tokyo", 9*60*60))
	for text, want := range map[string]string{
		"30 2 * * *": "2027-01-01 02:30", "0 0 * * fri": "2027-01-01 00:00", "CRON_TZ=Local 30 2 * * *": "2027-01-01 02:30",
		"CRON_TZ=Europe/Berlin 30 2 * * *": "2027-01-01 01:30", "1d": "2027-01-01 00:00", "1mo": "2027-01-01 00:00", "3mo": "2027-01-01 00:00",
	} {
		when, err := ParseWhen(text)
		if got := when.Next(last).UTC().Format(layout); err != nil || got != want {
			t.Errorf("%s: %s, %v; want %s", text, got, err, want)
		}
	}
}

func TestRetentionByCalendarMonth(t *testing.T) {
	var days []time.Time
	for d := mustParseTime(t, "2026-11-01 00:00"); d.Before(mustParseTime(t, "2028-03-11 00:00")); d = d.Add(day) {
		days = append(days, d)
	}
	for rules, want := range map[string]string{
		"4x1mo":  "2027-12-31 2028-01-31 2028-02-29 2028-03-10",
		"3x3mo":  "2027-09-30 2027-12-31 2028-03-10",
		"5x12mo": "2026-12-31 2027-12-31 2028-03-10",
	} {
		keep, err := ParseKeep(rules)
		if err != nil {
			t.Fatal(err)
		}
		expired := Expired(keep, days, time.Time.UnixNano)
		var kept []string
		for _, d := range days {
			if !slices.Contains(expired, d) {
				kept = append(kept, d.Format(time.DateOnly))
			}
		}
		if got := strings.Join(kept, " "); got != want {
			t.Errorf("%s keeps %s, want %s", rules, got, want)
		}
	}
}
