package leader

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
)

// setLatencies sets the state of the disks of n1, n2 and so on.
func (f *fixture) setLatencies(disks ...string) {
	states := map[string]cairn.DiskLatency{
		"fast":    {Typical: 10 * time.Millisecond, Sustained: 10 * time.Millisecond},
		"hdd":     {Typical: 100 * time.Millisecond, Sustained: 100 * time.Millisecond},
		"slow":    {Typical: 400 * time.Millisecond, Sustained: 400 * time.Millisecond},
		"busy":    {Typical: time.Second},
		"unknown": {},
	}
	f.withLock(func() {
		f.latencies = make(map[cairn.PoolID]cairn.DiskLatency)
		for i, disk := range disks {
			f.latencies[cairn.MakePoolID(nodeID(i+1), "p")] = states[disk]
		}
	})
}

func (f *fixture) latency(id cairn.PoolID) (l cairn.DiskLatency) {
	f.withLock(func() { l = f.latencies[id] })
	return l
}

func TestSlowPool(t *testing.T) {
	const report = "*fsm.ReportSlowPool"
	for name, test := range map[string]struct {
		kind        string
		replicas    []int
		disks, want []string
	}{
		"one slow disk":        {"auto", []int{1, 2, 3}, []string{"slow", "fast", "fast"}, []string{report, "promote a-2"}},
		"one standby is busy":  {"auto", []int{1, 2, 3}, []string{"slow", "busy", "fast", "fast"}, []string{report, "promote a-3"}},
		"unmeasured standby":   {"auto", []int{1, 2}, []string{"slow", "unknown", "fast"}, []string{report}},
		"only copy":            {"auto", []int{1}, []string{"slow", "fast"}, []string{report}},
		"manual":               {"manual", []int{1, 2}, []string{"slow", "fast"}, []string{report}},
		"busy":                 {"auto", []int{1, 2}, []string{"busy", "fast", "fast"}, nil},
		"hard disk among SSDs": {"auto", []int{1, 2}, []string{"hdd", "fast", "fast"}, nil},
		"all are slow":         {"auto", []int{1, 2}, []string{"slow", "slow", "slow"}, nil},
		"most are slow":        {"auto", []int{1, 2}, []string{"slow", "fast", "slow"}, nil},
		"others are close":     {"auto", []int{1, 2}, []string{"slow", "hdd", "hdd"}, nil},
		"others are unknown":   {"auto", []int{1, 2}, []string{"slow", "unknown"}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newUpgradedFixture(t, len(test.disks))
				f.addShare("a", test.kind, test.replicas...)
				f.setLatencies(test.disks...)
				defer f.startTerm(f.newLeader())()
				advanceTime(policy.ConfirmTime + 3*interval)
				f.wantProposedCommands(test.want...)
				f.setLatencies("unknown")
				advanceTime(2 * interval)
				f.wantProposedCommands()
				f.setLatencies("fast")
				advanceTime(2 * interval)
				if f.View().Pool("n1/p").IsSlow() {
					t.Error("the pool is still slow after its recovery")
				}
			})
		})
	}
}

func TestStandbyInSlowPool(t *testing.T) {
	for name, test := range map[string]struct {
		nodes    int
		slow     cairn.PoolID
		isInSync bool
		want     []string
	}{
		"falls behind":        {3, "n2/p", false, []string{"move a-2 to n3/p"}},
		"keeps up":            {3, "n2/p", true, nil},
		"has no faster pool":  {2, "n2/p", false, nil},
		"follows a slow pool": {3, "n1/p", false, nil},
	} {
		t.Run(name, func(t *testing.T) {
			repairTest(t, test.nodes, func(f *fixture, start func() *Leader) {
				f.addShare("a", healing, 1, 2)
				f.mustApply(&fsm.ReportSlowPool{Pool: test.slow, IsSlow: true})
				f.reportReplica("a", 2, func(h *cairn.ReplicaHave) { h.InSync = test.isInSync })
				start()
				advanceTime(rebuildAfter)
				f.wantProposedCommands(test.want...)
			})
		})
	}
}

func TestSlowPoolIsSourceOfRebuild(t *testing.T) {
	repairTest(t, 3, func(f *fixture, start func() *Leader) {
		f.addShare("a", healing, 1, 2)
		f.mustApply(&fsm.ReportSlowPool{Pool: "n1/p", IsSlow: true})
		f.markNodeDown(2)
		start()
		advanceTime(rebuildAfter)
		f.wantProposedCommands("move a-2 to n3/p")
	})
}
