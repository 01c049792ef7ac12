package schedule

import (
	"errors"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
)

const layout = "2006-01-02 15:04"

func mustParseTime(t *testing.T, text string) time.Time {
	t.Helper()
	when, err := time.Parse(layout, text)
	if err != nil {
		t.Fatal(err)
	}
	return when
}

func TestNextScheduledTime(t *testing.T) {
	for _, c := range []struct{ when, after, want string }{
		{"15m", "2026-12-22 01:20", "2026-12-22 01:30"},
		{"15m", "2026-12-22 01:30", "2026-12-22 01:45"},
		{"1h", "2026-12-22 23:59", "2026-12-23 00:00"},
		{"1d", "2026-12-22 00:00", "2026-12-23 00:00"},
		{"1w", "2026-12-22 01:20", "2026-12-28 00:00"}, // Weeks start on Monday.
		{"30 2 * * *", "2026-12-22 02:30", "2026-12-23 02:30"},
		{"0 3 * * sun", "2026-12-22 01:20", "2026-12-27 03:00"},
		{"0 0 13 * 5", "2026-12-22 01:20", "2026-12-25 00:00"}, // Matches the 13th and every Friday.
		{"CRON_TZ=Europe/Berlin 30 2 * * *", "2026-07-01 12:00", "2026-07-02 00:30"},
		{"CRON_TZ=Europe/Berlin 30 2 * * *", "2026-12-22 12:00", "2026-12-23 01:30"},
	} {
		when, err := ParseWhen(c.when)
		if err != nil {
			t.Errorf("%s: %v", c.when, err)
			continue
		}
		if got := when.Next(mustParseTime(t, c.after)).UTC().Format(layout); got != c.want {
			t.Errorf("%s after %s: %s, want %s", c.when, c.after, got, c.want)
		}
	}
}

// TestSnapshotIsDueDespiteDaylightSavingGap checks that a snapshot is still due on the day when
// daylight saving time skips the scheduled time.
func TestSnapshotIsDueDespiteDaylightSavingGap(t *testing.T) {
	when, err := ParseWhen("CRON_TZ=Europe/Berlin 30 2 * * *")
	if err != nil {
		t.Fatal(err)
	}
	if got := when.Next(mustParseTime(t, "2026-03-28 12:00")); got.Sub(mustParseTime(t, "2026-03-28 12:00")) > 24*time.Hour {
		t.Errorf("Next() = %s", got)
	}
}

func TestNextDueAfterLastSnapshot(t *testing.T) {
	when, err := ParseWhen("1h")
	if err != nil {
		t.Fatal(err)
	}
	now := mustParseTime(t, "2026-12-22 01:20")
	for name, c := range map[string]struct {
		last int64
		want string
	}{
		"no previous snapshot": {0, "2026-12-22 01:20"},
		"on time":              {mustParseTime(t, "2026-12-22 01:00").UnixNano(), "2026-12-22 02:00"},
		// The due time is in the past, so one snapshot is taken immediately.
		"missed for days":                      {mustParseTime(t, "2026-12-01 01:00").UnixNano(), "2026-12-01 02:00"},
		"last snapshot slightly in the future": {mustParseTime(t, "2026-12-22 01:21").UnixNano(), "2026-12-22 02:00"},
		"last snapshot far in the future":      {mustParseTime(t, "2036-12-22 01:00").UnixNano(), "2026-12-22 01:20"},
		"a moment before a full hour":          {mustParseTime(t, "2026-12-22 01:00").UnixNano() - 1, "2026-12-22 01:00"},
	} {
		if got := when.NextDue(c.last, now).UTC().Format(layout); got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}

func TestParseRejectsInvalidText(t *testing.T) {
	for _, text := range []string{"", "h", "0h", "1s", "30s", "-1h", "1.5h", "1y", "99999w", "@daily", "@every 1h", "* * * *", "0 0 30 2 *", "61 * * * *", "CRON_TZ=Nowhere/City 0 0 * * *", "täglich"} {
		if _, err := ParseWhen(text); !errors.Is(err, cairn.ErrInvalid) || strings.Contains(err.Error(), "\n") {
			t.Errorf("times %q: %v", text, err)
		}
	}
	for _, text := range []string{"", "0", "-1", "0x1h", "24x", "x1h", "24x0h", "24x1y", "1h", "24x1h,", "10001", "24 x 1h"} {
		if _, err := ParseKeep(text); !errors.Is(err, cairn.ErrInvalid) {
			t.Errorf("keep %q: %v", text, err)
		}
	}
}

// TestRetentionKeepsExpectedSnapshotsOver100Days takes a snapshot every six hours for 100 days, and
// deletes the expired snapshots after each one, as the cluster does.
func TestRetentionKeepsExpectedSnapshotsOver100Days(t *testing.T) {
	for rules, want := range map[string][]string{
		"3":         {"04-10 06:00", "04-10 12:00", "04-10 18:00"},
		"2x1d":      {"04-09 18:00", "04-10 18:00"},
		"2x6h,3x1d": {"04-08 18:00", "04-09 18:00", "04-10 12:00", "04-10 18:00"},
		// Retains the snapshots of two Sundays and of the current week.
		"1, 3x1w":    {"03-29 18:00", "04-05 18:00", "04-10 18:00"},
		"2x1d,2x30d": {"03-11 18:00", "04-09 18:00", "04-10 18:00"},
	} {
		keep, err := ParseKeep(rules)
		if err != nil {
			t.Fatal(err)
		}
		var existing []*cairn.Snapshot
		for n := range 400 {
			takenAt := mustParseTime(t, "2026-01-01 00:00").Add(time.Duration(n) * 6 * time.Hour)
			existing = append(existing, &cairn.Snapshot{ID: cairn.SnapshotID(takenAt.Format("01-02 15:04")), CreatedAt: takenAt.UnixNano(), Order: uint64(n)})
			for _, expired := range Expired(keep, existing, snapshotTime) {
				existing = removeSnapshot(existing, expired)
			}
		}
		var got []string
		for _, s := range existing {
			got = append(got, string(s.ID))
		}
		if strings.Join(got, ", ") != strings.Join(want, ", ") {
			t.Errorf("%s: %v, want %v", rules, got, want)
		}
		if more := Expired(keep, existing[:len(existing)-1], snapshotTime); len(more) > 0 {
			t.Errorf("%s: without a new snapshot %d old ones expire", rules, len(more))
		}
	}
}

func snapshotTime(s *cairn.Snapshot) int64 { return s.CreatedAt }

func removeSnapshot(all []*cairn.Snapshot, expired *cairn.Snapshot) (rest []*cairn.Snapshot) {
	for _, s := range all {
		if s.CreatedAt != expired.CreatedAt {
			rest = append(rest, s)
		}
	}
	return rest
}

func TestSpreadSeparatesOwnersWithinScheduledMinute(t *testing.T) {
	when, err := ParseWhen("1m")
	if err != nil {
		t.Fatal(err)
	}
	now, seconds := mustParseTime(t, "2026-12-22 01:20"), map[int]bool{}
	for id := range 100 {
		spread := when.Spread(strconv.Itoa(id))
		first := spread.NextDue(0, now)
		second := spread.NextDue(first.UnixNano(), first)
		third := spread.NextDue(second.UnixNano(), second)
		if !first.Equal(now) || second.UTC().Format(layout) != "2026-12-22 01:21" || third.Sub(second) != time.Minute {
			t.Errorf("owner %d is due at %s, %s and %s", id, first, second, third)
		}
		seconds[second.Second()] = true
	}
	if len(seconds) < 30 {
		t.Errorf("100 owners share %d seconds", len(seconds))
	}
}
