package main

import (
	"slices"
	"strings"
	"testing"
	"time"
)

// TestLossOutsideReportedWindowIsDetected checks that any loss outside the window that the failover
// reported is detected.
func TestLossOutsideReportedWindowIsDetected(t *testing.T) {
	second := func(n int) time.Time { return time.Unix(int64(n), 0) }
	// The last two records were acknowledged after the failover.
	acks := []time.Time{second(0), second(1), second(2), second(5), second(6)}
	cases := map[string]struct {
		oldest time.Time
		gone   []int
		want   string
	}{
		"nothing lost":                        {second(3), nil, ""},
		"last records lost within the window": {second(1), []int{1, 2}, ""},
		"loss exceeds the window":             {second(2), []int{1, 2}, "record 1 is missing, and was acknowledged 1s before the shown window"},
		"gap in the records":                  {second(0), []int{1}, "record 2 is there, and record 1"},
		"record lost after the failover":      {second(0), []int{2, 4}, "record 4 is missing, and was acknowledged after the failover"},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			got, err := findLostRecords(acks, second(4), c.oldest, func(n int) bool { return !slices.Contains(c.gone, n) })
			if c.want != "" {
				if err == nil || !strings.Contains(err.Error(), c.want) {
					t.Errorf("error = %v, want %q", err, c.want)
				}
				return
			}
			if err != nil || !slices.Equal(got.records, c.gone) {
				t.Errorf("lost %v (%v), want %v", got.records, err, c.gone)
			}
			if len(c.gone) > 0 && !got.earliest.Equal(acks[c.gone[0]]) {
				t.Errorf("earliest lost record was acknowledged at %v, want the time of the first missing record", got.earliest)
			}
		})
	}
}
