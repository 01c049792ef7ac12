package failover

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/policy"
)

// TestFreshestStandbyIsPromoted checks that shares fail over immediately to the standby with the
// newest sync point, regardless of the reported ages, and only if their active node is down.
func TestFreshestStandbyIsPromoted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 4)
		f.addShare("a", "auto", 1, 2, 3)
		f.addShare("b", "auto", 1, 2, 3)
		f.addShare("c", "auto", 1, 2, 3)
		f.addShare("elsewhere", "auto", 4, 1, 2)
		f.setSyncPoint("a", 2, 1, 7, 9*time.Second)
		f.setSyncPoint("a", 3, 1, 8, 12*time.Second)
		f.setSyncPoint("b", 2, 2, 1, 5*time.Second)
		// This sync point is from an earlier epoch, so it came from an active replica that was
		// since replaced.
		f.setSyncPoint("b", 3, 1, 9, time.Second)
		f.setSyncPoint("c", 2, 1, 9, time.Second)
		f.setSyncPoint("c", 3, 2, 1, 5*time.Second)
		c := f.newController()
		defer f.startTerm(c)()
		f.wantProposedCommands()
		began := time.Now()
		f.markNodeDown(1)
		f.wantProposedCommands("failover a-3 -12s b-2 -5s c-3 -5s")
		if took := time.Since(began); took != 0 {
			t.Errorf("took %s", took)
		}
		f.wantShareActiveOnNode("a", 3)
		f.wantShareActiveOnNode("b", 2)
		f.wantShareActiveOnNode("elsewhere", 4)
		for _, id := range []cairn.ReplicaID{"a-1", "b-1"} {
			if keep := f.View().Replica(id).Want.Keep; keep.Snapshot == "" || keep.Base == "" {
				t.Errorf("%s: its diverged data is not preserved: %+v", id, keep)
			}
		}
		advanceTime(10 * time.Second)
		f.wantProposedCommands()
		f.wantWaitReason(c, "a", "")
	})
}

// TestSameSyncPointUsesSmallestLossWindow gives two standbys the same sync point with different
// reported ages. They have the same data, so the failover must use the smaller data loss window.
func TestSameSyncPointUsesSmallestLossWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 3)
		f.addShare("a", "auto", 1, 2, 3)
		f.setSyncPoint("a", 2, 1, 7, 9*time.Second)
		f.setSyncPoint("a", 3, 1, 7, 2*time.Second)
		defer f.startTerm(f.newController())()
		f.markNodeDown(1)
		f.wantProposedCommands("failover a-2 -2s")
	})
}

func TestUnresponsiveStandbyIsSkipped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 4)
		f.addShare("a", "auto", 1, 2, 3)
		f.addShare("only", "auto", 1, 2)
		f.setSyncPoint("a", 2, 1, 9, time.Second)
		f.slow["n2"], f.slow["n3"] = time.Hour, queryTimeout/2
		c := f.newController()
		defer f.startTerm(c)()
		f.markNodeDown(1)
		advanceTime(queryTimeout)
		f.wantProposedCommands("failover a-3 -1s") // The unresponsive node is skipped, but only after the timeout.
		f.wantWaitReason(c, "only", "node n2 does not respond: timed out after 500ms")
		f.wantShareActiveOnNode("only", 1)
		f.withLock(func() { f.slow["n2"] = 0 })
		advanceTime(roundInterval)
		// The failover's data loss window is still one second, although the share had to wait.
		f.wantProposedCommands("failover only-2 -1s")
		f.wantShareActiveOnNode("only", 2)
	})
}

func TestBlockedFailoverReportsReason(t *testing.T) {
	for _, test := range []struct {
		name, kind string
		prepare    func(f *fixture)
		want       string
	}{
		{"policy", "manual", func(*fixture) {}, "type manual leaves failover to an operator"},
		{"no standby in sync", "auto", func(f *fixture) {
			f.reportReplica("a", 2, func(h *cairn.ReplicaHave) { h.InSync = false })
			f.markNodeDown(3)
		}, "no replica can take over: the replica on node n2 is out_of_sync; node n3 is down"},
		{"never complete", "auto", func(f *fixture) {
			f.mustApply(&fsm.RemoveReplica{Replica: "a-2"})
			f.mustApply(&fsm.RemoveReplica{Replica: "a-3"})
		}, "the replica on node n2 is being removed; the replica on node n3 is being removed"},
		{"no sync point", "auto", func(f *fixture) { clear(f.states) }, "node n2 has no sync point; node n3 has no sync point"},
		{"a user snapshot is not a sync point", "auto", func(f *fixture) {
			for id, state := range f.states {
				state.Newest = "0198c0de-0000-7000-8000-000000000001"
				f.states[id] = state
			}
		}, "node n2 has no sync point"},
		{"max_rpo", "strict", func(f *fixture) {
			f.setSyncPoint("a", 2, 1, 3, 42*time.Second)
			f.setSyncPoint("a", 3, 1, 2, 52*time.Second)
		}, "node n2 would take over without the last 42s of writes, but type strict allows 30s"},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t, 3)
				f.addShare("a", test.kind, 1, 2, 3)
				test.prepare(f)
				c := f.newController()
				stop := f.startTerm(c)
				f.markNodeDown(1)
				advanceTime(10 * roundInterval)
				f.wantProposedCommands()
				f.wantShareActiveOnNode("a", 1)
				f.wantWaitReason(c, "a", test.want)
				if n := strings.Count(f.logged.String(), "shares wait"); n != 1 {
					t.Errorf("logged %d times:\n%s", n, &f.logged)
				}
				stop()
				f.wantWaitReason(c, "a", "")
			})
		})
	}
}

// TestLossWindowEndsWhenNodeGoesDown checks that the loss window does not grow while a share waits
// for a failover. The window does grow if the node was briefly up, because the node may have
// accepted writes.
func TestLossWindowEndsWhenNodeGoesDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 2)
		f.addShare("a", "strict", 1, 2)
		f.setSyncPoint("a", 2, 1, 1, 5*time.Second)
		f.reportReplica("a", 2, func(h *cairn.ReplicaHave) {}) // Report the standby as out of sync.
		defer f.startTerm(f.newController())()
		f.markNodeDown(1)
		advanceTime(time.Hour)
		f.wantProposedCommands()
		f.reportReplica("a", 2, func(h *cairn.ReplicaHave) { h.InSync = true })
		advanceTime(roundInterval)
		f.wantProposedCommands("failover a-2 -5s")
	})
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 2)
		f.addShare("a", "strict", 1, 2)
		f.setSyncPoint("a", 2, 1, 1, 5*time.Second)
		f.slow["n2"] = time.Hour
		c := f.newController()
		defer f.startTerm(c)()
		f.markNodeDown(1)
		advanceTime(time.Minute)
		// The node comes up and goes down again while the controller is blocked in a query.
		f.markNodeUp(1)
		f.markNodeDown(1)
		f.withLock(func() { f.slow["n2"] = 0 })
		advanceTime(2 * roundInterval)
		f.wantProposedCommands()
		f.wantWaitReason(c, "a", "without the last 1m5s of writes")
	})
}

// TestFailoverIsDroppedIfNodeReturns brings the node back up while the standbys are queried. The
// state machine rejects the failover, and the controller does not retry it.
func TestFailoverIsDroppedIfNodeReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 2)
		f.addShare("a", "auto", 1, 2)
		f.duringQuery = func() { f.markNodeUp(1) }
		c := f.newController()
		defer f.startTerm(c)()
		f.markNodeDown(1)
		advanceTime(10 * roundInterval)
		f.wantProposedCommands("failover a-2 -1s")
		f.wantShareActiveOnNode("a", 1)
		f.wantWaitReason(c, "a", "")
	})
}

// TestRejectedFailoverIsNotRepeated checks that a rejected failover is not proposed again until a
// row changes, because every proposal adds a log entry.
func TestRejectedFailoverIsNotRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 2)
		f.addShare("a", "auto", 1, 2)
		f.rejection = fmt.Errorf("not today: %w", cairn.ErrPrecondition)
		c := f.newController()
		defer f.startTerm(c)()
		f.markNodeDown(1)
		advanceTime(10 * roundInterval)
		f.wantProposedCommands("failover a-2 -1s")
		f.wantWaitReason(c, "a", "rejected: not today")
		f.withLock(func() { f.rejection = nil })
		f.setSyncPoint("a", 2, 1, 2, 11*time.Second)
		advanceTime(roundInterval)
		f.wantProposedCommands("failover a-2 -1s")
		f.wantShareActiveOnNode("a", 2)
	})
}

// TestUnknownOutcomeIsRetriedOnlyIfNotApplied checks that a failover with an unknown outcome is
// proposed again only if it was not applied.
func TestUnknownOutcomeIsRetriedOnlyIfNotApplied(t *testing.T) {
	for _, happened := range []bool{true, false} {
		t.Run(fmt.Sprint(happened), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFixture(t, 3)
				f.addShare("a", "auto", 1, 2, 3)
				failures := 1
				f.beforeApply = func(fsm.Command) (bool, error) {
					if failures == 0 {
						return true, nil
					}
					failures--
					return happened, fmt.Errorf("lost: %w", cairn.ErrUnknownOutcome)
				}
				c := f.newController()
				defer f.startTerm(c)()
				f.markNodeDown(1)
				synctest.Wait()
				f.wantWaitReason(c, "a", "the proposal was not confirmed: lost")
				advanceTime(3 * roundInterval)
				f.wantWaitReason(c, "a", "")
				want := []string{"failover a-2 -1s", "failover a-2 -1s"}
				if happened {
					want = want[:1]
				}
				f.wantProposedCommands(want...)
				f.wantShareActiveOnNode("a", 2)
				if epoch := f.View().Replica("a-2").Epoch; epoch != 2 {
					t.Errorf("epoch %d: promoted %d times", epoch, epoch-1)
				}
			})
		})
	}
}

// TestNoFailoverWithoutLinearizableRead checks that a leader proposes nothing while it cannot
// confirm its leadership.
func TestNoFailoverWithoutLinearizableRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 2)
		f.addShare("a", "auto", 1, 2)
		f.failReads.Store(true)
		defer f.startTerm(f.newController())()
		f.markNodeDown(1)
		advanceTime(3 * roundInterval)
		f.wantProposedCommands()
		f.failReads.Store(false)
		advanceTime(roundInterval)
		f.wantProposedCommands("failover a-2 -1s")
	})
}

// TestSharesFailOverOnceDespiteLeaderChange stops the leader during its query, and again after a
// command with an unknown outcome. Every share must still fail over exactly once.
func TestSharesFailOverOnceDespiteLeaderChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 2)
		const shares = maxFailoversPerCommand + 44
		for i := range shares {
			f.addShare(fmt.Sprintf("s%03d", i), "auto", 1, 2)
		}
		first, second := f.newController(), f.newController()
		f.slow["n2"] = queryTimeout / 2
		stop := f.startTerm(first)
		f.markNodeDown(1)
		// End the leader's term while it is querying the standbys.
		stop()
		f.wantProposedCommands()
		stop = f.startTerm(first)
		n := 0
		f.withLock(func() {
			f.beforeApply = func(fsm.Command) (bool, error) {
				if n++; n == 2 {
					return true, fmt.Errorf("deposed: %w", cairn.ErrUnknownOutcome)
				}
				return n == 1, nil
			}
		})
		advanceTime(queryTimeout / 2)
		// End the term after both failover commands were applied. The controller never learns the
		// outcome of the second.
		stop()
		f.wantProposedCommands(fmt.Sprintf("failover of %d", maxFailoversPerCommand), "failover of 44")
		f.withLock(func() { f.beforeApply = nil })
		defer f.startTerm(second)()
		advanceTime(10 * roundInterval)
		f.wantProposedCommands()
		for share := range f.View().Shares("") {
			if row := f.View().Replica(share.Active); row.Node != "n2" || row.Epoch != 2 {
				t.Fatalf("share %s: on %s, epoch %d", share.Name, row.Node, row.Epoch)
			}
		}
	})
}

// TestThousandFailoversAreBatched checks that 1,000 failovers need one query per node, commands of
// bounded size, and a single log line.
func TestThousandFailoversAreBatched(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 3)
		for i := range 1000 {
			f.addShare(fmt.Sprintf("s%04d", i), "auto", 1, 2+i%2)
		}
		defer f.startTerm(f.newController())()
		f.markNodeDown(1)
		f.wantProposedCommands("failover of 256", "failover of 256", "failover of 256", "failover of 232")
		if len(f.queries) != 2 || !strings.Contains(strings.Join(f.queries, ","), "n2 500") {
			t.Errorf("asked %q", f.queries)
		}
		if n := strings.Count(f.logged.String(), "\n"); n != 1 {
			t.Errorf("logged %d lines:\n%s", n, &f.logged)
		}
	})
}

// TestMissingPoolCausesFailover checks that shares fail over from a missing pool on a node that is
// up, if their type allows it and the pool does not return in time. Other shares stay where they
// are, and a failover is rejected once the pool is back.
func TestMissingPoolCausesFailover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 3)
		for i := 1; i <= 3; i++ {
			f.mustApply(&fsm.RegisterNode{Node: cairn.Node{
				ID: nodeID(i), Name: string(nodeID(i)), Address: "127.0.0.1:1", HTTPAddress: "127.0.0.1:2", CommandVersion: fsm.CurrentVersion,
			}})
		}
		f.addShare("a", "auto", 1, 2)
		f.addShare("m", "manual", 1, 2)
		f.addShare("forced", "manual", 1, 2)
		f.addShare("elsewhere", "auto", 3, 2)
		setPoolFault := func(fault cairn.FaultCode) {
			row := newPool("n1")
			if fault != "" {
				row.Fault = cairn.Fault{Code: fault, Message: "storage is missing"}
			}
			f.mustApply(&fsm.RegisterPools{Node: "n1", Pools: []cairn.Pool{row}})
		}
		c := f.newController()
		defer f.startTerm(c)()
		setPoolFault(cairn.FaultPool)
		advanceTime(policy.MissingPoolTime / 2)
		setPoolFault("")
		advanceTime(policy.MissingPoolTime)
		f.wantProposedCommands()
		setPoolFault(cairn.FaultPool)
		advanceTime(policy.MissingPoolTime + roundInterval)
		f.wantProposedCommands("failover a-2 -16s")
		f.wantShareActiveOnNode("a", 2)
		f.wantShareActiveOnNode("m", 1)
		f.wantShareActiveOnNode("elsewhere", 3)
		f.wantWaitReason(c, "m", "type manual leaves failover to an operator")
		if _, err := c.Force(t.Context(), fsm.Meta{At: time.Now().UnixNano(), Actor: "user/admin"}, "forced", ""); err != nil || len(f.leaseEvents) > 0 {
			t.Errorf("Force() = %v with lease events %v; want success without withholding a lease", err, f.leaseEvents)
		}
		f.wantShareActiveOnNode("forced", 2)

		late := fsm.Failover{
			Share: "m", Replica: replicaID("m", 2), Epoch: f.View().Replica(replicaID("m", 1)).Epoch, Snapshot: f.states[replicaID("m", 2)].Newest,
			Keep: replica.NewDivergedSnapshotID(), Forced: true, Missing: true,
		}
		setPoolFault("")
		result, err := f.applyCommand(fsm.Meta{Actor: "cluster"}, &fsm.FailoverShares{Failovers: []fsm.Failover{late}})
		if err != nil || len(result.Each) != 1 || !errors.Is(result.Each[0], cairn.ErrStale) {
			t.Errorf("failover after the pool returned = %v, %v; want cairn.ErrStale", result.Each, err)
		}
	})
}

// TestControllerProposesOnlyFailovers checks that the controller leaves drains, overdue promotions
// and the recycle bin to the leader's other jobs.
func TestControllerProposesOnlyFailovers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t, 3)
		f.addShare("stranded", "auto", 3, 2)
		f.addShare("drained", "manual", 1, 2)
		f.addShare("promoted", "manual", 2, 1)
		f.mustApply(&fsm.CreateType{Type: cairn.ShareType{Name: "brief", Format: cairn.FormatFiles, Specs: map[string]string{cairn.SpecBin: "1m"}}})
		f.addShare("deleted", "brief", 1)
		f.mustApply(&fsm.DeleteShare{ID: "deleted", Recycle: true})
		f.mustApply(&fsm.PromoteShare{Share: "promoted", Replica: "promoted-1", Task: "t"})
		f.mustApply(&fsm.DrainNode{Node: "n1", Draining: true})
		defer f.startTerm(f.newController())()
		f.markNodeDown(3)
		advanceTime(time.Hour)
		f.wantProposedCommands("failover stranded-2 -1s")
	})
}
