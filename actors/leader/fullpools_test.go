package leader

import (
	"testing"
	"testing/synctest"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// fullPoolTest runs a test with the synchronous volume "a" on n1 and n2. used has the usage of each
// node's pool in percent.
func fullPoolTest(t *testing.T, used []int64, isWaiting bool, test func(*fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f, free := newUpgradedFixture(t, len(used)), make(map[cairn.PoolID]int64)
		for i, percent := range used {
			f.changePool(i+1, func(p *cairn.Pool) {
				p.Capabilities = []cairn.Capability{cairn.CapClone, cairn.CapReplicate, cairn.CapRevert, cairn.CapSnapshot}
				p.Protocols, free[p.ID] = []cairn.Protocol{cairn.ProtocolNBD}, p.Total/100*(100-percent)
			})
			f.mustApply(&fsm.ReportFill{Pool: cairn.MakePoolID(nodeID(i+1), "p"), Percent: usageLevel(percent, 0)})
		}
		f.mustApply(createPairCommand("a", cairn.MirroredType))
		f.syncPair("a")
		f.reportReplica("a", 1, func(h *cairn.ReplicaHave) { h.LacksSpace = isWaiting })
		f.free = func(id cairn.PoolID) int64 { return free[id] }
		defer f.startTerm(f.newLeader())()
		advanceTime(rebuildAfter / 2)
		f.wantProposedCommands()
		advanceTime(rebuildAfter / 2)
		test(f)
	})
}

func TestVolumeThatWaitsForSpaceLeavesFullPool(t *testing.T) {
	for name, c := range map[string]struct {
		used      []int64
		isWaiting bool
		want      []string
	}{
		"mirror":                   {[]int64{0, 97, 0}, true, []string{"move a-2 to n3/p"}},
		"primary":                  {[]int64{97, 0, 0}, true, []string{"move a-1 to n3/p"}},
		"mirror before primary":    {[]int64{97, 97, 0}, true, []string{"move a-2 to n3/p"}},
		"no write waits":           {[]int64{0, 97, 0}, false, nil},
		"target would be full too": {[]int64{0, 97, 96}, true, nil},
	} {
		t.Run(name, func(t *testing.T) {
			fullPoolTest(t, c.used, c.isWaiting, func(f *fixture) { f.wantProposedCommands(c.want...) })
		})
	}
}

func TestMoveOffFullPoolGetsAnotherTarget(t *testing.T) {
	fullPoolTest(t, []int64{0, 97, 0, 50}, true, func(f *fixture) {
		f.wantProposedCommands("move a-2 to n3/p")
		f.markNodeDown(3)
		advanceTime(2 * rebuildAfter)
		if move := f.View().Move("a"); !move.Running() || move.Target != "n4/p" {
			f.Errorf("move %+v, want a running one to n4/p", move)
		}
	})
}
