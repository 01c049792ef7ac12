package share

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/actors/wake"
	"github.com/cairn-storage/cairn/fsm"
)

// startActor runs an actor on the real runtime and dispatcher until the test ends.
func (f *fixture) startActor(a *Actor) {
	runtime := actors.New(actors.Config{})
	runtime.Handle(cairn.KindShare, a)
	runtime.Handle(KindWork, a.LongStepActor())
	go (&wake.Dispatcher{
		Node: a.Node, Machine: f.machine, Wake: runtime.Wake,
		Sources: []wake.Source{KeysToWake}, Observers: []func(*fsm.View, []fsm.Change){a.Interrupt},
	}).Run(f.Context())
	f.Cleanup(func() {
		if err := runtime.Close(context.Background()); err != nil {
			f.Error(err)
		}
	})
}

// advanceTime advances virtual time by d and waits until all goroutines are blocked.
func advanceTime(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

// TestLongStepRunsConcurrentlyAndIsInterrupted checks that a long step does not delay short steps,
// and is cancelled when it is no longer in the plan.
func TestLongStepRunsConcurrentlyAndIsInterrupted(t *testing.T) {
	for name, end := range map[string]func(*fixture){
		"the plan is removed":  func(f *fixture) { f.mustApply(&fsm.PlanBackups{Share: "s"}) },
		"the share is deleted": func(f *fixture) { f.mustApply(&fsm.DeleteShare{ID: "s", Snapshots: true}) },
		"the share leaves the node": func(f *fixture) {
			f.mustApply(&fsm.PromoteShare{Share: "s", Replica: "r2", Task: "t"})
			f.reportReplicasConverged()
			f.reportReplicasConverged()
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f, causes := newFixture(t), make(chan error, 2)
				f.first.Workers = map[Action]Worker{
					ScheduledBackup: func(ctx context.Context, _ *fsm.View, _ *cairn.Share, _ Step) (actors.Outcome, error) {
						<-ctx.Done()
						causes <- context.Cause(ctx)
						return actors.Outcome{}, ctx.Err()
					},
				}
				f.startActor(f.first)
				f.scheduleBackups()
				advanceTime(time.Hour)
				f.scheduleSnapshots()
				advanceTime(time.Second)
				f.reportReplicasConverged()
				f.wantSnapshots("during the backup", "auto-20261222-0120")
				if len(causes) > 0 {
					t.Fatalf("the step ended early: %v", <-causes)
				}
				end(f)
				advanceTime(time.Second)
				if len(causes) != 1 || !errors.Is(<-causes, ErrInterrupted) {
					t.Error("the step was not interrupted")
				}
			})
		})
	}
}

func TestProjectBackupPlanStartsAndInterruptsLongStep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, causes := newFixture(t), make(chan error, 2)
		f.first.Workers = map[Action]Worker{
			ScheduledBackup: func(ctx context.Context, _ *fsm.View, _ *cairn.Share, _ Step) (actors.Outcome, error) {
				<-ctx.Done()
				causes <- context.Cause(ctx)
				return actors.Outcome{}, ctx.Err()
			},
		}
		f.startActor(f.first)
		for _, plan := range []cairn.BackupPlan{{When: "1d", Keep: "3", Repository: "vault"}, {}} {
			advanceTime(time.Second)
			f.mustApply(&fsm.UpdateProject{ID: cairn.DefaultProject, Backups: &plan})
		}
		advanceTime(time.Second)
		if len(causes) != 1 || !errors.Is(<-causes, ErrInterrupted) {
			t.Error("the step did not start, or was not interrupted")
		}
	})
}
