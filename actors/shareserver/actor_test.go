package shareserver

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/fileserver/directory"
)

func TestNextNodeStartsOnlyAfterOldOneHasStopped(t *testing.T) {
	run(t, func(f *fixture) {
		id := f.createShare("a", "n1", "n2")
		f.setHook("stop", hang)
		f.mustApply(&fsm.MoveShareServer{ID: id, Move: "move", Target: "n2"})
		f.reportReplicas()
		advanceTime(time.Minute)
		f.wantServer(id, cairn.ServerStarting, "", "n1")
		if err := f.export("a"); !errors.Is(err, cairn.ErrUnavailable) {
			f.Errorf("export on the next node: %v", err)
		}
		f.setHook("stop", nil)
		advanceTime(10 * time.Minute)
		f.wantServer(id, cairn.ServerActive, "", "n2")
		row := f.View().ShareServer(id)
		if row.Move.State != cairn.TaskSucceeded || f.joins != 1 || bytes.Contains(row.SealedIdentity, []byte("secret")) {
			f.Errorf("move %+v after %d joins, with the stored identity %q", row.Move, f.joins, row.SealedIdentity)
		}
	})
}

func TestHungDomainControllerDoesNotDelayHandover(t *testing.T) {
	run(t, func(f *fixture) {
		id := f.createShare("a", "n1", "n2")
		f.setHook("configure", hang)
		advanceTime(checkInterval * 12 / 10)
		f.setHook("configure", nil)
		f.mustApply(&fsm.PromoteShare{Share: "a", Replica: "an2", Task: "t"})
		f.reportReplicas()
		f.wantServer(id, cairn.ServerActive, "", "n2")
	})
}

func TestGateDoesNotReopenAfterFailover(t *testing.T) {
	for name, test := range map[string]struct{ shares []string }{
		"the server has left":   {[]string{"a"}},
		"one of its shares has": {[]string{"a", "b"}},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				for _, share := range test.shares {
					f.createShare(share, "n1", "n2")
				}
				box := f.running()[0]
				if len(test.shares) > 1 {
					if err := f.export("a"); err != nil {
						f.Fatal(err)
					}
				}
				if err := box.spec.Verify(f.Context()); err != nil {
					f.Fatal(err)
				}
				f.setHook("stop", hang)
				f.mustApply(&fsm.FailoverShares{Failovers: []fsm.Failover{{Share: "a", Replica: "an2", Epoch: 1, Snapshot: "point", Keep: "kept", Forced: true}}})
				if err := box.spec.Verify(f.Context()); !errors.Is(err, cairn.ErrStale) {
					f.Errorf("Verify() = %v, want a stale server", err)
				}
				f.setHook("stop", nil)
				advanceTime(time.Minute)
			})
		})
	}
}

func TestFixingPasswordIsEnough(t *testing.T) {
	run(t, func(f *fixture) {
		f.mustApply(&fsm.UpdateSecurityService{ID: "ad", SealedPassword: new(f.sealPassword("wrong"))})
		id := f.createShare("a", "n1")
		f.wantServer(id, cairn.ServerError, "the password is wrong", "n1")
		if err := f.export("a"); !errors.Is(err, cairn.ErrUnavailable) || errors.Is(err, cairn.ErrNotFound) || !strings.Contains(err.Error(), "the password is wrong") {
			f.Errorf("export: %v", err)
		}
		advanceTime(time.Hour)
		f.wantExports("n1")
		f.mustApply(&fsm.UpdateSecurityService{ID: "ad", SealedPassword: new(f.sealPassword("right"))})
		f.wantServer(id, cairn.ServerActive, "", "n1")
		if err := f.export("a"); err != nil {
			f.Error(err)
		}
	})
}

func TestServerWithKeysServesWithoutController(t *testing.T) {
	run(t, func(f *fixture) {
		id := f.createShare("a", "n1")
		f.setHook("configure", func(context.Context) error {
			return &directory.DegradedError{Err: errors.New("no controller responds")}
		})
		f.running()[0].exit()
		advanceTime(time.Second)
		f.wantServer(id, cairn.ServerError, "no controller responds", "n1")
		if err := f.export("a"); err != nil {
			f.Error(err)
		}
	})
}

func TestWarningIsNoFault(t *testing.T) {
	run(t, func(f *fixture) {
		id := f.createShare("a", "n1")
		for _, warning := range []error{&directory.DegradedError{Err: errors.New("no name"), Warning: true}, nil} {
			f.setHook("configure", func(context.Context) error { return warning })
			advanceTime(2 * checkInterval)
			f.wantServer(id, cairn.ServerActive, "", "n1")
			f.mu.Lock()
			if !errors.Is(f.warning, warning) {
				f.Errorf("warning %v; want %v", f.warning, warning)
			}
			f.mu.Unlock()
		}
	})
}

func TestIdentityIsNotLostWithItsReport(t *testing.T) {
	run(t, func(f *fixture) {
		f.setHook("apply", fail("no leader"))
		id := f.createShare("a", "n1")
		f.running()[0].exit()
		advanceTime(time.Minute)
		f.setHook("apply", nil)
		advanceTime(10 * time.Minute)
		if len(f.View().ShareServer(id).SealedIdentity) == 0 || f.joins != 1 {
			f.Errorf("after %d joins: %+v", f.joins, f.View().ShareServer(id))
		}
		index := f.View().Index()
		if advanceTime(time.Hour); f.View().Index() != index {
			f.Errorf("an idle server wrote %d log entries", f.View().Index()-index)
		}
	})
}

func TestUnusedServerLeavesDomainAndIsDeleted(t *testing.T) {
	for name, test := range map[string]struct {
		resolve func(*fixture, cairn.ShareServerID)
		left    []string
	}{
		"the controller returns": {func(f *fixture, _ cairn.ShareServerID) { f.setHook("leave", nil) }, []string{"machine secret 1"}},
		"it is unmanaged": {func(f *fixture, id cairn.ShareServerID) {
			f.mustApply(&fsm.DeleteShareServer{ID: id, KeepAccount: true})
		}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				id := f.createShare("a", "n1")
				f.setHook("leave", fail("no controller responds"))
				f.mustApply(&fsm.DeleteShare{ID: "a"})
				f.mustApply(&fsm.ReportReplica{Node: "n1", Replica: "an1", Generation: f.View().Replica("an1").Generation, Epoch: 1, Have: cairn.ReplicaHave{Presence: cairn.Absent}})
				advanceTime(unusedDelay - time.Second)
				f.wantServer(id, cairn.ServerActive, "", "n1")
				advanceTime(10 * time.Second)
				f.wantServer(id, cairn.ServerDeleting, "no controller responds", "n1")
				test.resolve(f, id)
				advanceTime(10 * time.Minute)
				f.wantServer(id, "", "")
				if !slices.Equal(f.left, test.left) {
					f.Errorf("left the domain with %q, want %q", f.left, test.left)
				}
			})
		})
	}
}

func TestFailingSandboxIsRestarted(t *testing.T) {
	run(t, func(f *fixture) {
		id := f.createShare("a", "n1")
		if err := f.export("a"); err != nil {
			f.Fatal(err)
		}
		first := f.running()[0]
		f.setHook("check", fail("the link is down"))
		advanceTime(checkInterval * 12 / 10)
		f.wantServer(id, cairn.ServerError, "the link is down", "n1")
		<-first.Done()
		f.setHook("check", nil)
		advanceTime(10 * time.Minute)
		f.wantServer(id, cairn.ServerActive, "", "n1")
		f.wantExports("n1")
	})
}

func TestExportWithUnknownOutcomeIsNotForgotten(t *testing.T) {
	run(t, func(f *fixture) {
		f.createShare("a", "n1")
		f.createShare("other", "n1")
		f.setHook("export a", hang)
		failed := make(chan error)
		go func() { failed <- f.export("a") }()
		advanceTime(time.Second)
		// The hung server delays no other.
		if err := f.export("other"); err != nil {
			f.Fatal(err)
		}
		f.wantExports("n1", "other")
		if <-failed == nil {
			f.Fatal("the hung export succeeded")
		}
		f.wantExports("n1", "a", "other")
		box := f.running()[0]
		if err := f.router("n1").Unexport(f.Context(), drivers.ExportID{Replica: "an1"}); err != nil || len(box.exports) > 0 {
			f.Errorf("Unexport() = %v, and leaves %v", err, box.exports)
		}
		// A sandbox that cannot say what it exports is stopped.
		f.setHook("exports", hang)
		if err := f.export("a"); err == nil || slices.Contains(f.running(), box) {
			f.Errorf("export: %v, and the sandbox still runs: %v", err, slices.Contains(f.running(), box))
		}
		f.wantExports("n1", "other")
	})
}

func TestSnapshotPausesOnlyOwnServer(t *testing.T) {
	run(t, func(f *fixture) {
		f.createShare("other", "n1")
		id := f.createShare("a", "n1")
		if exporter, _ := f.router("n1").ExporterOf("an1"); exporter != nil {
			f.Errorf("a share that is not exported has the exporter %T", exporter)
		}
		if err := f.export("a"); err != nil {
			f.Fatal(err)
		}
		if exporter, server := f.router("n1").ExporterOf("an1"); exporter != f.running()[1] || server != id {
			f.Errorf("ExporterOf() = %v, %s; want the sandbox of %s", exporter, server, id)
		}
	})
}

// waitingReplica is a replica's actor that exports its share on a server that never becomes ready.
type waitingReplica struct {
	router *Router
	server cairn.ShareServerID
}

func (w waitingReplica) Reconcile(ctx context.Context, id string) (actors.Outcome, error) {
	_, err := w.router.Export(ctx, drivers.ExportSpec{ID: drivers.ExportID{Replica: cairn.ReplicaID(id)}, Server: w.server})
	return actors.Outcome{}, err
}

func TestReplicasWaitForServerWithoutSlots(t *testing.T) {
	run(t, func(f *fixture) {
		f.setHook("configure", hang)
		runtime := actors.New(actors.Config{Parallel: 1, Logger: slog.New(slog.DiscardHandler)})
		runtime.Handle(cairn.KindReplica, waitingReplica{f.router("n1"), f.createShare("a", "n1", "n2")})
		for _, id := range []string{"one", "two"} {
			runtime.Wake(actors.Key{Kind: cairn.KindReplica, ID: id})
		}
		advanceTime(time.Second)
		if s := runtime.Stats(); s.Running != 2 {
			f.Errorf("stats %+v, want both replicas to wait", s)
		}
		ctx, cancel := context.WithCancel(f.Context())
		cancel()
		_ = runtime.Close(ctx) // The cancelled context interrupts the replicas.
	})
}
