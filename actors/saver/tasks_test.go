package saver

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/actors/share"
	"github.com/cairn-storage/cairn/actors/wake"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/schedule"
)

// node runs the share actor of n1 on the real runtime, with an in-memory repository.
type node struct {
	*machine
	Copier // Always nil; embedded to supply the methods that the tests do not call.

	mu        sync.Mutex
	saved     []Backup
	saves     int
	fail      error     // Error that Save returns.
	outageEnd time.Time // The cluster has no quorum until then.
	health    error     // Result of the last scheduled run.
	lack      error     // Last argument of Workers.CheckBackups.
}

// saveTime is how long a backup takes.
const saveTime = 10 * time.Second

func (n *node) Apply(_ context.Context, meta fsm.Meta, c fsm.Command) (fsm.Result, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.index++
	return n.Machine.Apply(n.index, fsm.Encode(meta, c)), nil
}

func (n *node) ReadView(context.Context) (view *fsm.View, err error) {
	n.withLock(func() {
		if view = n.View(); time.Now().Before(n.outageEnd) {
			view, err = nil, cairn.ErrUnavailable
		}
	})
	return view, err
}

func (n *node) Save(ctx context.Context, _ Job) (cairn.BackupResult, error) {
	n.withLock(func() { n.saves++ })
	select {
	case <-ctx.Done():
		return cairn.BackupResult{}, ctx.Err()
	case <-time.After(saveTime):
	}
	if _, err := n.ReadView(ctx); err != nil {
		return cairn.BackupResult{}, err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.fail != nil {
		return cairn.BackupResult{}, n.fail
	}
	b := Backup{ID: fmt.Sprint("b", n.saves), At: time.Now().UnixNano()}
	n.saved = append(n.saved, b)
	return cairn.BackupResult{ID: b.ID, At: b.At}, nil
}

func (n *node) Recover(context.Context, Job) (cairn.BackupResult, error) {
	return cairn.BackupResult{}, nil
}

func (n *node) Made(context.Context, string, cairn.ShareID) (made []Backup, _ error) {
	n.withLock(func() { made = append(made, n.saved...) })
	return made, nil
}

func (n *node) withLock(do func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	do()
}

func startNode(t *testing.T, fail error, commands ...fsm.Command) *node {
	n := &node{machine: newMachine(t), fail: fail}
	n.mustApply(commands...)
	shares := &share.Actor{Node: "n1", Viewer: n, Applier: n, Now: time.Now, NewID: func() string { return fmt.Sprint("t", n.View().Index()) }}
	RegisterWorkers(shares, n, func(cairn.ShareID) func(error) {
		return func(err error) { n.withLock(func() { n.health = err }) }
	}).CheckBackups = func(_ context.Context, _ *fsm.View, _ *cairn.Share, lack error) error {
		n.withLock(func() { n.lack = lack })
		return lack
	}
	runtime := actors.New(actors.Config{})
	runtime.Handle(share.KindWork, shares.LongStepActor())
	go (&wake.Dispatcher{
		Node: "n1", Machine: n.Machine, Wake: runtime.Wake, Sources: []wake.Source{share.KeysToWake}, Observers: []func(*fsm.View, []fsm.Change){shares.Interrupt},
	}).Run(t.Context())
	t.Cleanup(func() {
		if err := runtime.Close(context.Background()); err != nil {
			t.Error(err)
		}
	})
	return n
}

// wantBackupsAfter advances virtual time by d. It then checks how many backups have started and
// completed, and whether the last scheduled run succeeded.
func (n *node) wantBackupsAfter(d time.Duration, saves, saved int, isHealthy bool) {
	n.t.Helper()
	<-time.After(d)
	synctest.Wait()
	n.withLock(func() {
		if n.saves != saves || len(n.saved) != saved || (n.health == nil) != isHealthy {
			n.t.Errorf("%d backups started and %d completed, health %v; want %d, %d, healthy %t", n.saves, len(n.saved), n.health, saves, saved, isHealthy)
		}
	})
}

func dailyPlanCommand() fsm.Command {
	return &fsm.PlanBackups{Share: "s", Plan: cairn.BackupPlan{When: "1d", Keep: "9", Repository: "offsite"}}
}

func TestBackupTaskRetriesOnlyTransientErrors(t *testing.T) {
	for name, c := range map[string]struct {
		fail         error
		saves, saved int
		state        cairn.TaskState
	}{
		"succeeds":        {nil, 1, 1, cairn.TaskSucceeded},
		"permanent error": {cairn.ErrPrecondition, 1, 0, cairn.TaskFailed},
		"transient error": {cairn.ErrBusy, fsm.MaxAttempts, 0, cairn.TaskFailed},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := startNode(t, c.fail, &fsm.StartBackup{Share: "s", Task: "t", Repository: "offsite"})
				n.wantBackupsAfter(time.Hour, c.saves, c.saved, true)
				if task := n.View().TaskByID("t"); task.State != c.state || task.Fault.Code != cairn.FaultOf(c.fail).Code {
					t.Errorf("task %+v", task)
				}
			})
		})
	}
}

// TestFailingScheduledBackupBacksOff checks that failing scheduled backups are retried after delays
// of up to a minute. The schedule must be reported as unhealthy until a backup completes.
func TestFailingScheduledBackupBacksOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t, cairn.ErrNoSpace, dailyPlanCommand())
		n.wantBackupsAfter(19*time.Second, 1, 0, false)
		n.wantBackupsAfter(6*time.Second, 2, 0, false)
		n.wantBackupsAfter(30*time.Second, 2, 0, false)
		n.withLock(func() { n.fail = nil })
		n.wantBackupsAfter(13*time.Second, 3, 0, false)
		n.wantBackupsAfter(time.Hour, 3, 1, true)
	})
}

// TestCancelledScheduledBackupIsNotRetried checks that a cancelled scheduled backup stops, and that
// no backup starts until the next one is due.
func TestCancelledScheduledBackupIsNotRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t, nil, dailyPlanCommand())
		n.wantBackupsAfter(time.Second, 1, 0, true)
		result, _ := n.Apply(t.Context(), fsm.Meta{At: time.Now().UnixNano()}, &fsm.StopTask{Share: "s", Task: n.View().RunningBackupsOf("s")[0].ID})
		if result.Err != nil {
			t.Fatal(result.Err)
		}
		n.wantBackupsAfter(23*time.Hour, 1, 0, true)
		n.wantBackupsAfter(2*time.Hour, 2, 1, true)
	})
}

// TestScheduledBackupRunsDuringRollingUpgrade checks that scheduled backups run without a task
// while a node is too old for backup tasks.
func TestScheduledBackupRunsDuringRollingUpgrade(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hash := make([]byte, 32)
		n := startNode(t, nil, dailyPlanCommand(),
			&fsm.CreateJoinToken{Token: cairn.JoinToken{ID: "k", Node: "n2", Name: "n2", SecretHash: hash, ExpiresAt: 1 << 40}},
			&fsm.ConsumeJoinToken{ID: "k", SecretHash: hash, KeyHash: hash},
			&fsm.RegisterNode{Node: cairn.Node{ID: "n2", Name: "n2", Address: "127.0.0.1:2", CommandVersion: 7}})
		before := n.View().Index()
		n.wantBackupsAfter(time.Hour, 1, 1, true)
		if n.View().Index() != before {
			t.Error("a command was proposed")
		}
	})
}

// TestInterruptedRestoreStartsOver starts a node whose previous process died while it copied a
// backup. The partial data must be deleted, and must not be served.
func TestInterruptedRestoreStartsOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 1 << 20
		restore := &fsm.StartRestore{Task: "t", Repository: "offsite", Backup: "b", Size: size}
		restore.Create.Create = fsm.CreateShare{
			Share: cairn.Share{
				ID: "s2", Project: cairn.DefaultProject, Name: "restored", Size: size,
				Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: cairn.DefaultType,
			},
			Replicas: []fsm.Placement{{ID: "r2", Pool: "n1/data"}},
		}
		created := &fsm.ReportReplica{
			Node: "n1", Replica: "r2", Generation: 1, Epoch: 1,
			Have: cairn.ReplicaHave{Presence: cairn.Present, Size: size, InSync: true},
		}
		n := startNode(t, nil, restore, created, &fsm.StartAttempt{Node: "n1", Task: "t", Attempt: 1})
		<-time.After(time.Minute)
		if step := n.View().TaskByID("t").Step; step != fsm.RestoreCleaning {
			t.Errorf("the interrupted restore is at step %v, want %v", step, fsm.RestoreCleaning)
		}
	})
}

func TestLostQuorumUsesUpNoAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t, nil, &fsm.StartBackup{Share: "s", Task: "t", Repository: "offsite"})
		n.wantBackupsAfter(time.Second, 1, 0, true)
		n.withLock(func() { n.outageEnd = time.Now().Add(time.Hour) })
		n.wantBackupsAfter(2*time.Hour, 2, 1, true)
		if task := n.View().TaskByID("t"); task.State != cairn.TaskSucceeded || task.Attempts != 1 || !strings.Contains(task.Warnings, "was interrupted") {
			t.Errorf("task %+v", task)
		}
	})
}

func TestFailureDatedInTheFutureDelaysNoBackup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t, nil, dailyPlanCommand())
		n.wantBackupsAfter(time.Second, 1, 0, true)
		fail := &fsm.EndAttempt{Node: "n1", Task: n.View().RunningBackupsOf("s")[0].ID, Attempt: 1, Fault: cairn.FaultOf(cairn.ErrNoSpace)}
		if result, _ := n.Apply(t.Context(), fsm.Meta{At: time.Now().AddDate(0, 1, 0).UnixNano()}, fail); result.Err != nil {
			t.Fatal(result.Err)
		}
		n.wantBackupsAfter(time.Hour, 2, 1, true)
	})
}

func TestBackupWarnsUnlessItHasTheDataOfItsStart(t *testing.T) {
	for name, test := range map[string]struct {
		attempts int64
		delay    time.Duration
		want     string
	}{
		"at once":           {},
		"after a restart":   {attempts: 1, want: "was interrupted and started again, so it has the data of 2000-01-01T00:00:10Z"},
		"after a long wait": {delay: time.Hour, want: "had to wait"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := startNode(t, nil)
				commands := []fsm.Command{&fsm.StartBackup{Share: "s", Task: "t", Repository: "offsite"}, &fsm.StartAttempt{Node: "n1", Task: "t", Attempt: 1}}
				n.withLock(func() { // The node must not run the task between the commands.
					for _, c := range commands[:1+test.attempts] {
						n.index++
						n.Machine.Apply(n.index, fsm.Encode(fsm.Meta{At: time.Now().Add(-test.delay).UnixNano()}, c))
					}
				})
				n.wantBackupsAfter(time.Hour, 1, 1, true)
				if got := n.View().TaskByID("t").Warnings; !strings.Contains(got, test.want) || test.want == "" && got != "" {
					t.Errorf("warnings %q, want %q", got, test.want)
				}
			})
		})
	}
}

func TestIncompleteBackupIsReportedAndDisplacesNoCompleteOne(t *testing.T) {
	keep, err := schedule.ParseKeep("1")
	if err != nil {
		t.Fatal(err)
	}
	backups := []Backup{{ID: "a", At: 1}, {ID: "b", At: 2}, {ID: "c", At: 3, Omitted: "x"}, {ID: "d", At: 4, Omitted: "y"}, {ID: "e", At: 5}}
	for name, c := range map[string]struct {
		count         int
		damaged       []string
		expired, lack string
	}{
		"the newest is incomplete": {4, nil, "ca", "backup d in repository r: is incomplete: y"},
		"a complete one follows":   {5, nil, "cdab", "<nil>"},
		"a damaged one follows":    {5, []string{"e"}, "ca", "<nil>"},
	} {
		expired := ""
		for _, b := range expiredBy(keep, backups[:c.count], c.damaged) {
			expired += b.ID
		}
		if lack := fmt.Sprint(checkNewestIsComplete(backups[:c.count], "r")); expired != c.expired || !strings.HasSuffix(lack, c.lack) {
			t.Errorf("%s: %q expire, and the check returns %s", name, expired, lack)
		}
	}
}

func TestScheduleReportsThatNoBackupExists(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t, nil, dailyPlanCommand())
		wantLack := func(want bool) {
			t.Helper()
			n.withLock(func() {
				if (n.lack != nil) != want {
					t.Errorf("the check got %v, want a lack: %t", n.lack, want)
				}
			})
		}
		n.wantBackupsAfter(time.Second, 1, 0, true)
		result, _ := n.Apply(t.Context(), fsm.Meta{At: time.Now().UnixNano()}, &fsm.StopTask{Share: "s", Task: n.View().RunningBackupsOf("s")[0].ID})
		if result.Err != nil {
			t.Fatal(result.Err)
		}
		n.wantBackupsAfter(23*time.Hour, 1, 0, true)
		wantLack(true)
		n.wantBackupsAfter(2*time.Hour, 2, 1, true)
		wantLack(false)
	})
}
