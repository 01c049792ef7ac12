package loops

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/testkit/networktest"
)

// fixture is a real state machine with one node, whose share "docs" has a backup schedule.
type fixture struct {
	*testing.T
	*fsm.Machine
	tracker *Tracker
	stop    func()
	offline atomic.Bool

	mu    sync.Mutex
	index uint64
}

func (f *fixture) LeaseValid() bool { return !f.offline.Load() }

func (f *fixture) Apply(_ context.Context, meta fsm.Meta, c fsm.Command) (fsm.Result, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.index++
	return f.Machine.Apply(f.index, fsm.Encode(meta, c)), nil
}

func (f *fixture) mustApply(commands ...fsm.Command) {
	f.Helper()
	for _, c := range commands {
		if result, _ := f.Apply(f.Context(), fsm.Meta{At: time.Now().UnixNano(), Actor: "user/admin"}, c); result.Err != nil {
			f.Fatalf("%T: %v", c, result.Err)
		}
	}
}

// reportReplicaFault reports the given fault for the current generation of the share's replica.
func (f *fixture) reportReplicaFault(fault cairn.Fault) {
	r := f.View().Replica("r1")
	f.mustApply(&fsm.ReportReplica{Node: "n1", Replica: r.ID, Generation: r.Generation, Epoch: r.Epoch, Have: cairn.ReplicaHave{
		Presence: cairn.Present, Size: r.Want.Size, Fault: fault, Locations: []cairn.ExportLocation{{URL: "https://127.0.0.1/"}},
	}})
}

// restart replaces the tracker and the reporter, as a restart of the server does.
func (f *fixture) restart() {
	f.stop()
	f.tracker = &Tracker{}
	ctx, cancel := context.WithCancel(f.Context())
	var running sync.WaitGroup
	reporter := &Reporter{Node: "n1", Tracker: f.tracker, Cluster: f, Logger: slog.New(slog.DiscardHandler)}
	running.Go(func() { reporter.Run(ctx) })
	f.stop = func() { cancel(); running.Wait() }
}

// expectConditionsAfter advances virtual time and compares the cluster's health conditions with
// want.
func (f *fixture) expectConditionsAfter(d time.Duration, want ...string) {
	f.Helper()
	<-time.After(d)
	synctest.Wait()
	var got []string
	for c := range f.View().Conditions() {
		got = append(got, fmt.Sprintf("%s %s: %s", c.Resource, c.Health, c.Message))
	}
	if !slices.Equal(got, want) {
		f.Fatalf("conditions are %q, want %q", got, want)
	}
}

func (f *fixture) loopEvents() (kinds []string) {
	for e := range f.View().Events(0) {
		if strings.HasPrefix(e.Kind, "loop.") {
			kinds = append(kinds, e.Kind)
		}
	}
	return kinds
}

func runWithFixture(t *testing.T, test func(*fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{T: t, Machine: fsm.New(), stop: func() {}}
		f.mustApply(&fsm.InitCluster{
			Cluster: cairn.Cluster{ID: "c1", Name: "test", CAFingerprint: strings.Repeat("0", 64)},
			Admin:   cairn.User{Name: "admin", Role: cairn.UserAdmin, Serial: "01"},
		}, &fsm.RegisterNode{Node: cairn.Node{ID: "n1", Name: "n1", Address: "127.0.0.1:1", CommandVersion: fsm.CurrentVersion}},
			&fsm.RegisterPools{Node: "n1", Pools: []cairn.Pool{{
				ID: "n1/data", Node: "n1", Name: "data", Driver: "dir", Total: 1 << 40, OverSubscriptionPercent: 100,
				Protocols:    []cairn.Protocol{cairn.ProtocolWebDAV},
				Capabilities: []cairn.Capability{cairn.CapClone, cairn.CapResize, cairn.CapRevert, cairn.CapSnapshot},
			}}},
			&fsm.CreateShare{Share: cairn.Share{
				ID: "s1", Project: "web", Name: "docs", Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: cairn.DefaultType, Size: 1 << 20,
			}, Replicas: []fsm.Placement{{ID: "r1", Pool: "n1/data"}}})
		f.reportReplicaFault(cairn.Fault{})
		f.mustApply(&fsm.PlanBackups{Share: "s1", Plan: cairn.BackupPlan{When: "1h", Keep: "3", Repository: "offsite"}})
		f.restart()
		defer func() { f.stop() }()
		test(f)
	})
}

type actorFunc func() (actors.Outcome, error)

func (a actorFunc) Reconcile(context.Context, string) (actors.Outcome, error) { return a() }

func TestLoopFailuresBecomeHealthConditions(t *testing.T) {
	backup := cairn.LoopID{Loop: cairn.LoopBackup, Instance: "s1"}
	webhook := cairn.LoopID{Loop: cairn.LoopWebhook, Instance: "ops"}
	broken := errors.New("broken")
	const backupFails = "share/docs at_risk: backup fails on node n1: broken"
	const webhookFails = "node/n1 degraded: webhook fails on node n1: broken"

	for name, test := range map[string]func(*fixture){
		"a lasting failure is a condition until the loop succeeds": func(f *fixture) {
			f.tracker.RecordResult(webhook, nil)
			succeeded := time.Now()
			f.expectConditionsAfter(time.Hour)
			f.tracker.RecordResult(webhook, broken)
			began := time.Now()
			f.expectConditionsAfter(grace+reportInterval, webhookFails)
			if row := f.View().LoopFailure("n1", webhook); row.Since != began.UnixNano() || row.LastSuccess != succeeded.UnixNano() {
				f.Errorf("row %+v, want failure at %s and success at %s", row, began, succeeded)
			}
			f.tracker.RecordResult(webhook, nil)
			f.expectConditionsAfter(reportInterval)
			if got := f.loopEvents(); !slices.Equal(got, []string{"loop.failing", "loop.recovered"}) {
				f.Errorf("events %q", got)
			}
		},
		"a share server's warning ends with the server": func(f *fixture) {
			f.mustApply(networktest.Setup(f.View())...)
			f.mustApply(&fsm.ManageShareServer{ID: "v1", Name: "files", Network: networktest.Network, Node: "n1"})
			f.tracker.RecordResult(cairn.LoopID{Loop: cairn.LoopDomain, Instance: "v1"}, broken)
			f.expectConditionsAfter(grace+reportInterval, "share-server/files degraded: domain fails on node n1: broken")
			f.mustApply(&fsm.DeleteShareServer{ID: "v1"})
			f.mustApply(&fsm.ReportShareServer{Node: "n1", ID: "v1", Generation: f.View().ShareServer("v1").Generation, Stopped: true})
			if f.expectConditionsAfter(2 * reportInterval); len(slices.Collect(f.View().LoopFailuresOn("n1"))) > 0 {
				f.Error("the failure remains")
			}
		},
		"a warning about permissions is a condition of the replica's share": func(f *fixture) {
			f.tracker.RecordResult(cairn.LoopID{Loop: cairn.LoopPermissions, Instance: "r1"}, broken)
			f.tracker.RecordResult(cairn.LoopID{Loop: cairn.LoopPermissions, Instance: "deleted"}, broken)
			f.expectConditionsAfter(grace+reportInterval, "share/docs degraded: permissions fails on node n1: broken")
		},
		"a failed sync is a condition at once": func(f *fixture) {
			f.tracker.RecordResult(cairn.LoopID{Loop: cairn.LoopSync, Instance: "r1"}, broken)
			f.expectConditionsAfter(reportInterval, "share/docs at_risk: sync fails on node n1: broken")
		},
		"an error that a retry fixes writes nothing": func(f *fixture) {
			before := f.View().Index()
			f.tracker.RecordResult(webhook, broken)
			f.expectConditionsAfter(grace - reportInterval)
			f.tracker.RecordResult(webhook, nil)
			if f.expectConditionsAfter(time.Hour); f.View().Index() != before {
				f.Errorf("%d log entries", f.View().Index()-before)
			}
		},
		"changing messages cost one entry a minute and one event": func(f *fixture) {
			before := f.View().Index()
			for i := range 600 {
				f.tracker.RecordResult(webhook, fmt.Errorf("attempt %d", i))
				<-time.After(time.Second)
			}
			if entries := f.View().Index() - before; entries != 10 || len(f.loopEvents()) != 1 {
				f.Errorf("%d entries, events %q", entries, f.loopEvents())
			}
		},
		"a run that does not finish is a failure": func(f *fixture) {
			done := f.tracker.BeginRun(cairn.LoopID{Loop: cairn.LoopCapacity, Instance: "n1/data"}, time.Minute)
			f.expectConditionsAfter(time.Minute)
			f.expectConditionsAfter(grace+reportInterval, "pool/n1/data degraded: capacity fails on node n1: a run has not finished within 1m0s")
			done(nil)
			f.expectConditionsAfter(reportInterval)
		},
		"a restart does not hide a failure": func(f *fixture) {
			f.tracker.RecordResult(backup, broken)
			f.expectConditionsAfter(time.Minute, backupFails)
			since := f.View().LoopFailure("n1", backup).Since
			f.restart()
			done := f.tracker.BeginRun(backup, time.Hour)
			f.expectConditionsAfter(10*time.Minute, backupFails)
			done(errors.New("still broken"))
			f.expectConditionsAfter(time.Minute, "share/docs at_risk: backup fails on node n1: still broken")
			if row := f.View().LoopFailure("n1", backup); row.Since != since || len(f.loopEvents()) != 1 {
				f.Errorf("row %+v, events %q", row, f.loopEvents())
			}
		},
		"a failure clears if its loop is gone after a restart": func(f *fixture) {
			f.tracker.RecordResult(webhook, broken)
			f.expectConditionsAfter(time.Minute, webhookFails)
			f.restart()
			f.expectConditionsAfter(startTimeout + 2*reportInterval)
		},
		"deleting a schedule clears its failure": func(f *fixture) {
			f.tracker.RecordResult(backup, nil)
			f.tracker.RecordResult(backup, broken)
			f.expectConditionsAfter(backupGrace+reportInterval, backupFails)
			if row := f.View().LoopFailure("n1", backup); row.LastSuccess != 0 {
				f.Errorf("failure row = %+v, want LastSuccess 0", row)
			}
			f.mustApply(&fsm.PlanBackups{Share: "s1"})
			f.expectConditionsAfter(reportInterval)
		},
		"errors during a loss of the leader get time for a retry": func(f *fixture) {
			f.offline.Store(true)
			f.tracker.RecordResult(webhook, broken)
			f.expectConditionsAfter(time.Hour)
			f.offline.Store(false)
			f.expectConditionsAfter(time.Minute)
			f.expectConditionsAfter(time.Minute, webhookFails)
		},
		"a replica's fault is not reported twice": func(f *fixture) {
			f.reportReplicaFault(cairn.Fault{Code: cairn.FaultNoSpace, Message: "resize: no space"})
			f.tracker.RecordResult(cairn.LoopID{Loop: cairn.LoopReconcile, Instance: "r1"}, broken)
			f.expectConditionsAfter(time.Minute, "share/docs degraded: resize: no space")
		},
		"a blocked actor is reported as failing": func(f *fixture) {
			actor := f.tracker.WrapActor(cairn.LoopSchedule, FixedTimeLimit(time.Minute), actorFunc(func() (actors.Outcome, error) { return actors.Outcome{Blocked: broken}, nil }))
			if _, err := actor.Reconcile(f.Context(), "s1"); err != nil {
				f.Fatal(err)
			}
			f.expectConditionsAfter(time.Minute, "share/docs degraded: schedule fails on node n1: broken")
		},
		"a panicking actor is reported as failing": func(f *fixture) {
			func() {
				defer func() { _ = recover() }()
				_, _ = f.tracker.WrapActor(cairn.LoopReconcile, FixedTimeLimit(time.Minute), actorFunc(func() (actors.Outcome, error) { panic("bug") })).Reconcile(f.Context(), "r1")
			}()
			f.expectConditionsAfter(time.Minute, "share/docs degraded: reconcile fails on node n1: the actor panicked; the server's log has the stack")
		},
		"data that cannot be deleted is a condition of its node": func(f *fixture) {
			cleanup := cairn.LoopID{Loop: cairn.LoopReconcile, Instance: "gone"}
			f.tracker.RecordResult(cleanup, broken)
			f.expectConditionsAfter(time.Hour, "node/n1 degraded: reconcile fails on node n1: broken")
			f.tracker.RecordResult(cleanup, nil)
			f.expectConditionsAfter(reportInterval)
		},
		"loops of deleted replicas are forgotten": func(f *fixture) {
			f.tracker.RecordResult(cairn.LoopID{Loop: cairn.LoopReconcile, Instance: "gone"}, nil)
			f.tracker.RecordResult(backup, nil)
			f.expectConditionsAfter(pruneInterval + reportInterval)
			if all := f.tracker.Summaries(); len(all) != 1 || all[cairn.LoopBackup].LastSuccess.IsZero() {
				f.Errorf("summaries %+v", all)
			}
		},
	} {
		t.Run(name, func(t *testing.T) { runWithFixture(t, test) })
	}
}
