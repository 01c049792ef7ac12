package cluster

import (
	"testing"
	"time"
)

func TestStepdownsBackOff(t *testing.T) {
	var b stepdownBackoff
	var now time.Duration
	expectPauses := func(pauses ...time.Duration) {
		t.Helper()
		for _, want := range pauses {
			start := now
			for !b.isDue(now, 1) {
				now++
			}
			if now-start != want {
				t.Fatalf("a stepdown waited for %d units, want %d", now-start, want)
			}
			b.record(now, 1)
		}
	}
	expectPauses(0, 0, 1, 3, 7, 15, 31, 63, 127, 255, 255)
	now += 513
	expectPauses(0, 0, 1)
}
