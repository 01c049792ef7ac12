package failover

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

func TestHandoverFromSlowPool(t *testing.T) {
	fast, slow := cairn.DiskLatency{Typical: time.Millisecond}, cairn.DiskLatency{Typical: time.Second, Sustained: time.Second}
	for name, test := range map[string]struct {
		kind                   string
		from, to               cairn.DiskLatency
		isByOperator, isSealed bool
		active                 int
	}{
		"share is stuck":         {kind: "auto", from: slow, to: fast, active: 2},
		"volume is stuck":        {kind: "sync", from: slow, to: fast, active: 2},
		"disk has done its part": {kind: "auto", from: slow, to: fast, isSealed: true, active: 1},
		"operator's promotion":   {kind: "auto", from: slow, to: fast, isByOperator: true, active: 1},
		"disk is busy":           {kind: "auto", from: cairn.DiskLatency{Typical: time.Second}, to: fast, active: 1},
		"standby is slow too":    {kind: "auto", from: slow, to: slow, active: 1},
		"max_rpo":                {kind: "strict", from: slow, to: fast, active: 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f, timeout := newFixture(t, 2), 20*time.Second
				if test.kind == "sync" {
					f, timeout = newMirroredFixture(t, cairn.FailoverAuto, "2"), 5*time.Second
				} else {
					f.upgradeNodes()
					f.addShare("v", test.kind, 1, 2)
					f.setSyncPoint("v", 2, 1, 1, time.Minute)
				}
				c := f.newController()
				c.config.Leases = expiringLeases{f}
				c.config.Latency = func(id cairn.PoolID) cairn.DiskLatency {
					return map[cairn.PoolID]cairn.DiskLatency{"n1/p": test.from, "n2/p": test.to}[id]
				}
				defer f.startTerm(c)()
				promotion := &fsm.PromoteShare{Share: "v", Replica: "v-2", Task: "t"}
				f.mustApply(&fsm.ReportSlowPool{Pool: "n1/p", IsSlow: true})
				if f.mustApply(promotion); !test.isByOperator {
					c.WatchHandover(promotion)
				}
				if test.isSealed {
					f.reportReplica("v", 1, func(h *cairn.ReplicaHave) { h.Sealed = "last" })
				}
				advanceTime(timeout + leaseExpiry - time.Millisecond)
				f.wantShareActiveOnNode("v", 1)
				advanceTime(5 * time.Second)
				f.wantShareActiveOnNode("v", test.active)
			})
		})
	}
}
