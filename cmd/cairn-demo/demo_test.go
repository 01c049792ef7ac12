package main

import (
	"context"
	"slices"
	"strings"
	"testing"
)

// TestSkippedStepDoesNotStopLaterSteps checks that a skipped step is not reported as ok, and that
// later steps still run.
func TestSkippedStepDoesNotStopLaterSteps(t *testing.T) {
	var out strings.Builder
	d := &demo{stage: stage{out: &out}}
	err := d.runSteps(t.Context(), []step{
		{"without restic", d.backUpAndRestore},
		{"next", func(context.Context) (string, error) { return "done", nil }},
	})
	if err != nil || !slices.Equal(d.skipped, []int{1}) {
		t.Fatalf("skipped %v, %v", d.skipped, err)
	}
	text := out.String()
	if !strings.Contains(text, "skipped: restic is not installed") || strings.Count(text, " ok, ") != 1 || !strings.Contains(text, "1 of 2 steps skipped") {
		t.Errorf("output:\n%s", text)
	}
}
