package drivertest

import (
	"fmt"
	"testing"
)

func TestShardsDivideSweep(t *testing.T) {
	h := newFakeHarness(none)
	h.Every = 1
	t.Setenv("CAIRN_SHARD", "")
	whole := Sweep(t, h, 1)
	for _, count := range []int{3, 32} {
		t.Run(fmt.Sprint(count, " shards"), func(t *testing.T) {
			var points, runsWithoutFaults int
			for i := range count {
				t.Setenv("CAIRN_SHARD", fmt.Sprintf("%d/%d", i+1, count))
				part := Sweep(t, h, 1)
				points, runsWithoutFaults = points+part.Covered, runsWithoutFaults+part.Scenarios
			}
			if points != whole.Covered || points == 0 {
				t.Errorf("the shards cover %d points, want %d", points, whole.Covered)
			}
			if runsWithoutFaults > 2*whole.Scenarios {
				t.Errorf("the shards make %d runs without faults for %d scenarios", runsWithoutFaults, whole.Scenarios)
			}
		})
	}
}
