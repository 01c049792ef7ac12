package placement

import (
	"fmt"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn/fsm"
)

func TestSlowPoolIsLastChoice(t *testing.T) {
	slow := newCandidate("n1", "slow", func(c *Candidate) { c.Pool.SlowAt = 1 })
	for want, provisioned := range map[string]int64{"fast": 80 * gib, "slow": 100 * gib} {
		fast := newCandidate("n2", "fast", func(c *Candidate) { c.Provisioned = provisioned })
		if got, err := Place(newRequest(), []Candidate{slow, fast}); err != nil || got.Name != want {
			t.Errorf("got %v, %v; want pool %s", got, err, want)
		}
	}
}

func TestRebalanceAvoidsSlowPool(t *testing.T) {
	f := newTestCluster(t, 2)
	for i := range 2 {
		f.createShare(t, fmt.Sprint("single", i), 20*gib, 1)
		f.createShare(t, fmt.Sprint("pair", i), gib, 1, 2)
	}
	f.markStandbysInSync(t)
	for _, node := range slices.Collect(f.machine.View().Nodes()) {
		row := *node
		row.CommandVersion = fsm.CurrentVersion
		f.mustApply(t, &fsm.RegisterNode{Node: row})
	}
	f.mustApply(t, &fsm.ReportSlowPool{Pool: "n2/data", IsSlow: true})
	if shifts, roles := Balance(f.machine.View(), f.candidates()), BalanceRoles(f.machine.View()); len(shifts)+len(roles) > 0 {
		t.Errorf("planned %d moves and %d promotions to the slow pool", len(shifts), len(roles))
	}
}
