package failover

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

const leaseExpiry = 2500 * time.Millisecond

// expiringLeases makes Withhold take as long as a lease lasts.
type expiringLeases struct{ *fixture }

func (l expiringLeases) Withhold(ctx context.Context, node cairn.NodeID) (func() bool, func(uint64), error) {
	holds, release, err := l.fixture.Withhold(ctx, node)
	<-time.After(leaseExpiry)
	return holds, release, err
}

func (f *fixture) upgradeNodes() {
	for node := range f.View().Nodes() {
		row := *node
		row.CommandVersion = fsm.CurrentVersion
		f.mustApply(&fsm.RegisterNode{Node: row})
	}
}

func (f *fixture) failDisk(node int) {
	row := newPool(nodeID(node))
	row.Fault = cairn.Fault{Code: cairn.FaultDisk, Message: "its disk returns errors"}
	f.mustApply(&fsm.RegisterPools{Node: row.Node, Pools: []cairn.Pool{row}})
}

func TestFailedPool(t *testing.T) {
	const withheld = "n1 withheld, commands 0"
	for name, test := range map[string]struct {
		kind           string
		isOld          bool
		before, during func(*fixture)
		active         int
		leases         []string
		reason         string
	}{
		"fails over":     {kind: "auto", active: 2, leases: []string{withheld, "n1 released at true, commands 1"}},
		"manual":         {kind: "manual", active: 1, reason: "leaves failover to an operator"},
		"older nodes":    {kind: "auto", isOld: true, active: 1, reason: "when all nodes are upgraded"},
		"standby failed": {kind: "auto", before: func(f *fixture) { f.failDisk(2) }, active: 1, reason: "n2/p: its disk returns errors"},
		"writes until the expiry exceed max_rpo": {
			kind: "strict", before: func(f *fixture) { f.setSyncPoint("a", 2, 1, 1, 29*time.Second) },
			active: 1, leases: []string{withheld, "n1 released at false, commands 0"}, reason: "type strict allows 30s",
		},
		"recovers meanwhile": {
			kind: "auto", during: func(f *fixture) { f.mustApply(&fsm.RegisterPools{Node: "n1", Pools: []cairn.Pool{newPool("n1")}}) },
			active: 1, leases: []string{withheld, "n1 released at false, commands 0"},
		},
		"other failovers do not wait": {
			kind: "auto", before: func(f *fixture) { f.addShare("b", "auto", 3, 2) },
			during: func(f *fixture) { f.markNodeDown(3); synctest.Wait(); f.wantShareActiveOnNode("b", 2) },
			active: 2, leases: []string{withheld, "n1 released at true, commands 2"},
		},
		"unknown outcome": {
			kind: "auto", active: 2, leases: []string{withheld, "n1 released at true, commands 3"},
			before: func(f *fixture) {
				lost := 0
				f.beforeApply = func(fsm.Command) (bool, error) {
					if lost++; lost > 2 {
						return true, nil
					}
					return true, cairn.ErrUnknownOutcome
				}
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t, 3)
				if !test.isOld {
					f.upgradeNodes()
				}
				f.addShare("a", test.kind, 1, 2)
				if test.before != nil {
					test.before(f)
				}
				c := f.newController()
				c.config.Leases = expiringLeases{f}
				defer f.startTerm(c)()
				f.failDisk(1)
				advanceTime(leaseExpiry - time.Millisecond)
				f.wantShareActiveOnNode("a", 1)
				if test.during != nil {
					test.during(f)
				}
				advanceTime(time.Minute)
				f.wantShareActiveOnNode("a", test.active)
				f.wantWaitReason(c, "a", test.reason)
				if !slices.Equal(f.leaseEvents, test.leases) {
					t.Errorf("lease events = %q, want %q", f.leaseEvents, test.leases)
				}
			})
		})
	}
}
