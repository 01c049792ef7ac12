package leader

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/share"
	"github.com/cairn-storage/cairn/fsm"
)

const (
	rebuildAfter = cairn.DefaultRebuildAfter + 2*interval
	healing      = cairn.DefaultType
)

// repairTest runs a test in virtual time, on an upgraded cluster. start starts the leader.
func repairTest(t *testing.T, nodes int, test func(f *fixture, start func() *Leader)) {
	synctest.Test(t, func(t *testing.T) {
		f := newUpgradedFixture(t, nodes)
		for i := range nodes {
			f.changePool(i+1, func(p *cairn.Pool) {
				p.Capabilities = []cairn.Capability{cairn.CapClone, cairn.CapReplicate, cairn.CapRevert, cairn.CapSnapshot}
			})
		}
		stop := func() {}
		defer func() { stop() }()
		test(f, func() *Leader {
			l := f.newLeader()
			stop = f.startTerm(l)
			return l
		})
	})
}

func (f *fixture) changePool(node int, change func(*cairn.Pool)) {
	pool := *f.View().Pool(cairn.MakePoolID(nodeID(node), "p"))
	change(&pool)
	f.mustApply(&fsm.RegisterPools{Node: pool.Node, Pools: []cairn.Pool{pool}})
}

// finishMove reports the new replica as in sync, and takes the move's last step.
func (f *fixture) finishMove(id cairn.ShareID) {
	f.Helper()
	move := f.View().Move(id)
	f.reportReplicaRow(f.View().Replica(move.To), func(h *cairn.ReplicaHave) { h.InSync = true })
	f.mustApply(&fsm.AdvanceMove{Node: f.View().Replica(f.View().Share(id).Active).Node, Share: id, Move: move.ID})
}

func (f *fixture) wantHealth(id cairn.ShareID, want cairn.Health) {
	f.Helper()
	if all := f.View().ShareConditions(f.View().Share(id)); cairn.HealthOf(all) != want {
		f.Errorf("conditions %+v, want health %s", all, want)
	}
}

func TestReplicaOfRemovedNodeIsReplacedAtOnce(t *testing.T) {
	repairTest(t, 3, func(f *fixture, start func() *Leader) {
		f.addShare("a", "manual", 1, 2)
		f.mustApply(&fsm.ChangeQuota{Project: cairn.DefaultProject, Bytes: new(int64(1))}, &fsm.FreezePool{Pool: "n3/p", Frozen: true})
		l := start()
		f.mustApply(&fsm.RemoveNode{Node: "n2", Force: true})
		advanceTime(interval)
		f.wantWaitReason(l, "a", "it lacks a replica, and no pool fits")
		f.wantHealth("a", cairn.HealthAtRisk)
		f.mustApply(&fsm.FreezePool{Pool: "n3/p"})
		advanceTime(interval)
		f.wantProposedCommands("add a to n3/p")
		f.reportReplicaRow(f.View().StandbysBeingFilled()[0], func(h *cairn.ReplicaHave) { h.InSync = true })
		advanceTime(time.Minute)
		f.wantProposedCommands()
		f.wantHealth("a", cairn.HealthHealthy)
	})
}

func TestLostStandbyIsRebuilt(t *testing.T) {
	report := func(code cairn.FaultCode) func(*fixture) {
		return func(f *fixture) {
			f.reportReplica("a", 2, func(h *cairn.ReplicaHave) { h.Fault = cairn.Fault{Code: code, Message: "bad"} })
		}
	}
	down := func(f *fixture) { f.markNodeDown(2) }
	cut := func(peers ...cairn.NodeID) func(*fixture) {
		return func(f *fixture) { f.mustApply(&fsm.SetNetworkFault{Node: "n1", Peers: peers}) }
	}
	fill := func(isInSync bool) func(*fixture) {
		return func(f *fixture) {
			f.mustApply(&fsm.ReportFill{Pool: "n2/p", Percent: 95})
			f.reportReplica("a", 2, func(h *cairn.ReplicaHave) { h.InSync = isInSync })
		}
	}
	for name, c := range map[string]struct {
		nodes int
		kind  string
		fault func(*fixture)
		want  []string
	}{
		"node is down":           {3, healing, down, []string{"move a-2 to n3/p"}},
		"type without a time":    {3, "manual", down, nil},
		"data is missing":        {3, healing, report(cairn.FaultMissing), []string{"move a-2 to n3/p"}},
		"there is no other node": {2, healing, report(cairn.FaultMissing), []string{"move a-2 to n2/p"}},
		"data differs":           {3, healing, report(cairn.FaultCorrupt), nil},
		"its link is broken":     {3, healing, cut("n2"), []string{"move a-2 to n3/p"}},
		"all links are broken":   {3, healing, cut("n2", "n3"), nil},
		"another link is broken": {3, healing, cut("n3"), nil},
		"behind in a full pool":  {3, healing, fill(false), []string{"move a-2 to n3/p"}},
		"in sync in a full pool": {3, healing, fill(true), nil},
		"pool has failed": {3, healing, func(f *fixture) {
			f.changePool(2, func(p *cairn.Pool) { p.Fault = cairn.Fault{Code: cairn.FaultPool, Message: "gone"} })
		}, []string{"move a-2 to n3/p"}},
	} {
		t.Run(name, func(t *testing.T) {
			repairTest(t, c.nodes, func(f *fixture, start func() *Leader) {
				f.addShare("a", c.kind, 1, 2)
				start()
				c.fault(f)
				advanceTime(cairn.DefaultRebuildAfter - interval)
				f.wantProposedCommands()
				advanceTime(3 * interval)
				f.wantProposedCommands(c.want...)
				if c.want != nil {
					f.finishMove("a")
					advanceTime(rebuildAfter)
					f.wantProposedCommands()
					f.wantHealth("a", cairn.HealthHealthy)
				}
			})
		})
	}
}

func TestRebuildSurvivesTheLossOfItsTarget(t *testing.T) {
	repairTest(t, 6, func(f *fixture, start func() *Leader) {
		f.addShare("a", healing, 1, 2)
		start()
		f.markNodeDown(2)
		advanceTime(rebuildAfter)
		f.wantProposedCommands("move a-2 to n3/p")
		f.markNodeDown(3)
		advanceTime(rebuildAfter)
		f.wantProposedCommands("cancel a", "move a-2 to n4/p")
		f.reportReplicaRow(f.View().Replica(f.View().Move("a").To), func(h *cairn.ReplicaHave) { h.Fault.Code, h.Fault.Message = cairn.FaultNoSpace, "full" })
		advanceTime(rebuildAfter)
		f.wantProposedCommands("cancel a", "move a-2 to n5/p")
		f.finishMove("a")
		f.wantHealth("a", cairn.HealthHealthy)
	})
}

func TestMostEndangeredShareIsRebuiltFirst(t *testing.T) {
	repairTest(t, 4, func(f *fixture, start func() *Leader) {
		f.addShare("a", healing, 1, 2, 3)
		f.addShare("b", healing, 1, 2, 3)
		f.addShare("c", healing, 1, 2)
		l := start()
		f.markNodeDown(2)
		advanceTime(rebuildAfter)
		f.wantWaitReason(l, "c", "it is moving")
		f.wantWaitReason(l, "b", "waiting for a free slot")
	})
}

func TestLargeOutageRebuildsOnlySharesWithOneCopy(t *testing.T) {
	repairTest(t, 5, func(f *fixture, start func() *Leader) {
		f.addShare("a", healing, 1, 2, 3)
		f.addShare("b", healing, 1, 2)
		l := start()
		f.markNodeDown(2)
		f.markNodeDown(5)
		advanceTime(rebuildAfter)
		f.wantWaitReason(l, "a", "2 of 5 nodes are down")
		f.wantWaitReason(l, "b", "it is moving")
	})
}

func TestMaintenanceSuspendsRebuildUntilItExpires(t *testing.T) {
	repairTest(t, 3, func(f *fixture, start func() *Leader) {
		f.addShare("a", healing, 1, 2)
		l := start()
		f.mustApply(&fsm.SetMaintenance{Node: "n2", Duration: int64(time.Hour)})
		f.markNodeDown(2)
		advanceTime(time.Hour - interval)
		f.wantProposedCommands()
		f.wantWaitReason(l, "a", "the node is in maintenance")
		advanceTime(3 * interval)
		f.wantProposedCommands("*fsm.SetMaintenance", "move a-2 to n3/p")
	})
}

func TestRepairRespectsConstraintsAndReserves(t *testing.T) {
	repairTest(t, 6, func(f *fixture, start func() *Leader) {
		for node, zone := range []string{"east", "west", "east", "east", "east", "east"} {
			row := *f.View().Node(nodeID(node + 1))
			row.Zone = zone
			f.mustApply(&fsm.RegisterNode{Node: row})
		}
		f.free = func(id cairn.PoolID) int64 {
			if id == "n6/p" {
				return 1 << 29
			}
			return 1 << 27
		}
		f.used = func(context.Context, *fsm.View, []*cairn.Replica) (map[cairn.ReplicaID]int64, error) {
			return map[cairn.ReplicaID]int64{"a-1": 1 << 28}, nil
		}
		f.addShare("other", healing, 6)
		create := createShareCommand("a", healing, 1)
		create.Share.DesiredReplicas, create.Share.Zones, create.Share.ApartFrom = 2, []string{"east"}, []cairn.ShareID{"other"}
		f.mustApply(create)
		l := start()
		advanceTime(interval)
		f.wantWaitReason(l, "a", "")
		f.reportReplica("a", 1, func(*cairn.ReplicaHave) {})
		advanceTime(interval)
		for _, want := range []string{"n2/p: zone", "n3/p: free space", "n6/p: anti-affinity"} {
			f.wantWaitReason(l, "a", want)
		}
		f.mustApply(&fsm.DeleteShare{ID: "other"})
		advanceTime(retryInterval)
		if added := f.View().StandbysBeingFilled(); len(added) != 1 || added[0].Pool != "n6/p" {
			f.Errorf("added %+v, want one standby in pool n6/p", added)
		}
	})
}

func TestRetainedReplicaIsRemovedOnceItHasNoUniqueData(t *testing.T) {
	repairTest(t, 3, func(f *fixture, start func() *Leader) {
		f.addShare("a", cairn.ReplicatedType, 1, 2)
		start()
		f.markNodeDown(1)
		advanceTime(time.Minute)
		for range 2 {
			f.reportReplica("a", 2, func(*cairn.ReplicaHave) {})
		}
		advanceTime(rebuildAfter)
		f.finishMove("a")
		f.mustApply(&fsm.SetNodeState{Node: "n1", State: cairn.NodeUp})
		if r := f.View().SurplusStandby(f.View().Share("a")); r != nil {
			f.Fatalf("%s is surplus before it has reported", r.ID)
		}
		f.reportReplica("a", 1, func(h *cairn.ReplicaHave) { h.Kept = f.View().Replica("a-1").Want.Keep.Snapshot })
		plan := share.Plan(f.View(), f.View().Share("a"), share.Input{Node: "n2"})
		if len(plan.Steps) != 1 || len(f.View().Survivors(plan.Steps[0].Command)) != 2 {
			f.Fatalf("steps %+v, want one that both other replicas confirm", plan.Steps)
		}
		f.mustApply(plan.Steps[0].Command)
		if s := f.View().Share("a"); f.View().Replica("a-1").Want.Presence != cairn.Absent || s.DesiredReplicas != 2 {
			f.Errorf("the old replica remains, or %d replicas are desired", s.DesiredReplicas)
		}
	})
}
