package leader

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
	"github.com/cairn-storage/cairn/internal/testkit/networktest"
)

const (
	steadyTime   = policy.BudgetWindow
	planInterval = steadyTime / plansPerWindow
	startCommand = "*fsm.StartRebalance"
)

func volumeID(i int) cairn.ShareID { return cairn.ShareID(fmt.Sprintf("v%05d", i)) }

// newDisplacedFixture returns a pair of nodes and a third without a pool. The volumes have failed over
// from n1 to n2, and n1 is back.
func newDisplacedFixture(t *testing.T, volumes int) *fixture {
	f := newUpgradedFixture(t, 3)
	f.mustApply(&fsm.RegisterPools{Node: "n3"})
	for node := 1; node <= 2; node++ {
		f.changePool(node, func(p *cairn.Pool) { p.Protocols = []cairn.Protocol{cairn.ProtocolNBD} })
	}
	f.mustApply(&fsm.CreateType{Type: cairn.ShareType{
		Name: "two", Format: cairn.FormatBlock, Replication: cairn.ReplicationSync, Failover: cairn.FailoverAuto, Snapshots: true,
		Specs: map[string]string{cairn.SpecMinCopies: "1"},
	}})
	failovers := &fsm.FailoverShares{}
	for i := range volumes {
		create := createShareCommand(string(volumeID(i)), "two", 1, 2)
		create.Share.Format, create.Share.Protocol = cairn.FormatBlock, cairn.ProtocolNBD
		f.mustApply(create)
		networktest.SettleMirrors(f.View, f.mustApply, volumeID(i))
		to := f.View().Replica(replicaID(string(volumeID(i)), 2))
		failovers.Failovers = append(failovers.Failovers, fsm.Failover{Share: to.Share, Replica: to.ID, Epoch: to.Epoch})
	}
	f.markNodeDown(1)
	f.mustApply(failovers, &fsm.SetNodeState{Node: "n1", State: cairn.NodeUp})
	for i := range volumes {
		networktest.SettleMirrors(f.View, f.mustApply, volumeID(i))
	}
	return f
}

// finishPromotions plays the actors of the volumes, until their promotions have ended.
func (f *fixture) finishPromotions(volumes ...int) {
	for _, i := range volumes {
		for f.View().RunningPromotion(volumeID(i)) != nil {
			f.settleMirrors(volumeID(i))
		}
	}
}

// shifts returns the commands that return the volumes to n1.
func shifts(volumes ...int) (commands []string) {
	for _, i := range volumes {
		commands = append(commands, "shift "+string(replicaID(string(volumeID(i)), 1)))
	}
	return commands
}

// wantFirstShifts checks that a rebalance has started with the volumes.
func (f *fixture) wantFirstShifts(volumes ...int) {
	f.Helper()
	f.wantProposedCommands(slices.Concat([]string{startCommand}, shifts(volumes...))...)
}

func TestRolesReturnFewAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newDisplacedFixture(t, 10)
		defer f.startTerm(f.newLeader())()
		advanceTime(steadyTime - interval)
		f.wantProposedCommands()
		advanceTime(interval)
		f.wantFirstShifts(0, 1, 2, 3)
		f.finishPromotions(0)
		f.wantProposedCommands(shifts(4)...)
		f.finishPromotions(1, 2, 3, 4)
		f.wantProposedCommands("finish")
		advanceTime(2 * steadyTime)
		f.wantProposedCommands()
		if load := policy.CountRoles(f.View()); load["n1"] != 5 || load["n2"] != 5 {
			t.Errorf("the nodes serve %v, want 5 each", load)
		}
		if !slices.ContainsFunc(slices.Collect(f.View().Events(0)), func(e *cairn.Event) bool { return e.Kind == "cluster.rebalancing" }) {
			t.Error("no event reports the rebalance")
		}
	})
}

func TestRolesWaitForSteadyNode(t *testing.T) {
	restart := func(node int) func(*fixture) {
		return func(f *fixture) { f.mustApply(&fsm.RegisterNode{Node: *f.View().Node(nodeID(node))}) }
	}
	briefly := func(start, end fsm.Command) func(*fixture) {
		return func(f *fixture) {
			f.mustApply(start)
			synctest.Wait()
			f.mustApply(end)
			for i := range 2 {
				f.settleMirrors(volumeID(i))
			}
		}
	}
	for name, test := range map[string]struct {
		disturb   func(*fixture)
		isIgnored bool
	}{
		"it restarts":    {disturb: restart(1)},
		"it is down":     {disturb: briefly(&fsm.SetNodeState{Node: "n1", State: cairn.NodeDown}, &fsm.SetNodeState{Node: "n1", State: cairn.NodeUp})},
		"it is drained":  {disturb: briefly(&fsm.DrainNode{Node: "n1", Draining: true}, &fsm.DrainNode{Node: "n1"})},
		"its link fails": {disturb: briefly(&fsm.SetNetworkFault{Node: "n3", Peers: []cairn.NodeID{"n1"}}, &fsm.SetNetworkFault{Node: "n3"})},

		"the node without a pool restarts": {disturb: restart(3), isIgnored: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newDisplacedFixture(t, 2)
				defer f.startTerm(f.newLeader())()
				advanceTime(steadyTime - planInterval)
				test.disturb(f)
				if !test.isIgnored {
					advanceTime(steadyTime - planInterval)
					f.wantProposedCommands()
				}
				advanceTime(planInterval + 10*interval)
				f.wantFirstShifts(0)
			})
		})
	}
}

func TestAutomaticRebalanceFollowsChanges(t *testing.T) {
	for name, test := range map[string]struct {
		meanwhile func(*fixture)
		want      []string
	}{
		"a volume joins a group": {func(f *fixture) {
			f.mustApply(&fsm.CreateGroup{Group: cairn.Group{ID: "g", Project: cairn.DefaultProject, Name: "g"}, Members: []cairn.ShareID{volumeID(4)}})
		}, shifts(5)},
		"an operator turns it off": {func(f *fixture) {
			row := *f.View().Type("two")
			row.Specs = map[string]string{cairn.SpecMinCopies: "1", cairn.SpecRebalance: cairn.RebalanceManual}
			f.mustApply(&fsm.UpdateType{ID: row.ID(), Type: row})
		}, []string{"finish"}},
		"the node restarts": {func(f *fixture) { f.mustApply(&fsm.RegisterNode{Node: *f.View().Node("n1")}) }, []string{"finish"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newDisplacedFixture(t, 10)
				defer f.startTerm(f.newLeader())()
				advanceTime(steadyTime + interval)
				f.wantFirstShifts(0, 1, 2, 3)
				test.meanwhile(f)
				f.finishPromotions(0, 1, 2, 3)
				advanceTime(interval)
				f.wantProposedCommands(test.want...)
			})
		})
	}
}

// The cooldown is in the replicated state, so it outlasts the leader.
func TestFailedPromotionDelaysAutomaticRebalance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newDisplacedFixture(t, 2)
		stop := f.startTerm(f.newLeader())
		advanceTime(steadyTime + interval)
		f.wantFirstShifts(0)
		first := volumeID(0)
		f.mustApply(&fsm.StopTask{Share: first, Task: f.View().Task(first).ID, Overdue: 1})
		f.wantProposedCommands("finish")
		f.settleMirrors(volumeID(0))
		stop()
		defer f.startTerm(f.newLeader())()
		advanceTime(time.Hour - interval)
		f.wantProposedCommands()
		advanceTime(10 * interval)
		f.wantFirstShifts(1)
	})
}

// TestPlanOfManyDisplacedVolumes also logs the time that the plan takes.
func TestPlanOfManyDisplacedVolumes(t *testing.T) {
	const volumes = 1000
	f := newDisplacedFixture(t, volumes)
	view := f.View()
	l := &limiter{job: f.newLeader().newJob("limiter", nil)}
	l.Timing.Rest = time.Nanosecond
	l.steadiness.observe(view)
	start := time.Now()
	plan := l.planAutomaticRebalance(view)
	t.Logf("%d volumes were planned in %s", volumes, time.Since(start))
	if len(plan) != volumes/2 {
		t.Errorf("%d volumes return, want %d", len(plan), volumes/2)
	}
}
