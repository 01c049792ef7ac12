package cluster

import (
	"testing"
	"time"
)

// TestLateLeaseRenewalIsReportedThenForgotten checks that a late renewal is remembered for at least
// half a minute, so that a metrics scrape sees it, and is then forgotten.
func TestLateLeaseRenewalIsReportedThenForgotten(t *testing.T) {
	var m leaseMargin
	for _, renewal := range []struct{ at, left, want time.Duration }{
		{1, 3000, 3000}, {2, 200, 200}, {3, 2500, 200}, {31, 2600, 200}, {40, 2800, 200}, {62, 2700, 2600}, {200, 2900, 2900},
	} {
		m.recordRenewal(renewal.at*time.Second, renewal.left*time.Millisecond)
		if got := m.minRemaining(renewal.at * time.Second); got != renewal.want*time.Millisecond {
			t.Errorf("at %ds the minimum is %s, want %s", renewal.at, got, renewal.want*time.Millisecond)
		}
	}
}
