package saver

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// fakeStore is an in-memory Store.
type fakeStore struct {
	now     time.Time
	backups []Backup
	fail    error
}

func (s *fakeStore) Made(_ context.Context, repository string, share cairn.ShareID) ([]Backup, error) {
	if repository != "offsite" || share != "s" {
		return nil, fmt.Errorf("%s of %s", share, repository)
	}
	return slices.Clone(s.backups), s.fail
}

func (s *fakeStore) Make(context.Context, string, cairn.ShareID) error {
	s.backups = append(s.backups, Backup{ID: s.now.Format("02 15:04"), At: s.now.UnixNano()})
	return nil
}

func (s *fakeStore) Remove(_ context.Context, _ string, expired []Backup) error {
	s.backups = slices.DeleteFunc(s.backups, func(one Backup) bool { return slices.Contains(expired, one) })
	return nil
}

// machine is a real state machine without Raft.
type machine struct {
	*fsm.Machine
	t     *testing.T
	index uint64
}

func (m *machine) ReadView(context.Context) (*fsm.View, error) { return m.View(), nil }

func (m *machine) mustApply(commands ...fsm.Command) {
	m.t.Helper()
	for _, c := range commands {
		data := fsm.Encode(fsm.Meta{At: 1, Actor: "user/admin"}, c)
		m.index++
		if err := m.Apply(m.index, data).Err; err != nil {
			m.t.Fatalf("%T: %v", c, err)
		}
	}
}

// newMachine returns a state machine with one share, whose active replica is on n1.
func newMachine(t *testing.T) *machine {
	m := &machine{Machine: fsm.New(), t: t}
	m.mustApply(&fsm.InitCluster{
		Cluster: cairn.Cluster{ID: "cluster-1", Name: "test", CAFingerprint: strings.Repeat("0", 64)},
		Admin:   cairn.User{Name: "admin", Role: cairn.UserAdmin, Serial: "01"},
	}, &fsm.RegisterNode{Node: cairn.Node{ID: "n1", Name: "n1", Address: "127.0.0.1:1", CommandVersion: fsm.CurrentVersion}},
		&fsm.RegisterPools{Node: "n1", Pools: []cairn.Pool{{
			ID: "n1/data", Node: "n1", Name: "data", Driver: "dir", Total: 1 << 40, OverSubscriptionPercent: 100, Protocols: []cairn.Protocol{cairn.ProtocolWebDAV},
			Capabilities: []cairn.Capability{cairn.CapClone, cairn.CapReplicate, cairn.CapRevert, cairn.CapSnapshot},
		}}}, &fsm.CreateShare{Share: cairn.Share{
			ID: "s", Project: cairn.DefaultProject, Name: "docs", Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: cairn.DefaultType, Size: 1 << 20,
		}, Replicas: []fsm.Placement{{ID: "r", Pool: "n1/data"}}})
	r := m.View().Replica("r")
	m.mustApply(&fsm.ReportReplica{Node: "n1", Replica: "r", Generation: r.Generation, Epoch: r.Epoch, Have: cairn.ReplicaHave{
		Presence: cairn.Present, Size: r.Want.Size, InSync: true, Locations: []cairn.ExportLocation{{URL: "https://127.0.0.1/"}},
	}})
	return m
}

func TestBackupPlanCreatesAndExpiresBackups(t *testing.T) {
	m, s := newMachine(t), &fakeStore{now: time.Date(2026, 12, 22, 1, 20, 0, 0, time.UTC)}
	a := &Actor{Node: "n1", Viewer: m, Store: s, Now: func() time.Time { return s.now }, Turns: make(chan struct{}, 1)}
	reconcile := func() time.Duration {
		t.Helper()
		outcome, err := a.Reconcile(t.Context(), "s")
		if err != nil || len(a.Turns) > 0 {
			t.Fatal(err, len(a.Turns))
		}
		return outcome.Again
	}
	wantBackups := func(what, want string) {
		t.Helper()
		var have []string
		for _, one := range s.backups {
			have = append(have, one.ID)
		}
		if got := strings.Join(have, ", "); got != want {
			t.Errorf("%s: %s, want %s", what, got, want)
		}
	}
	if again := reconcile(); again != 0 || len(slices.Collect(KeysToWake(m.View(), "n1", nil))) > 0 {
		t.Errorf("without a plan the actor is requeued after %s", again)
	}
	m.mustApply(&fsm.PlanBackups{Share: "s", Plan: cairn.BackupPlan{When: "1d", Keep: "2", Repository: "offsite"}})
	for range 3 {
		reconcile()
	}
	wantBackups("the first backup is created immediately, and only once", "22 01:20")
	// The next backup is due in 22 hours and 40 minutes, and the actor waits for 90% of that.
	if again := reconcile(); again < 20*time.Hour || again > 20*time.Hour+24*time.Minute {
		t.Errorf("requeued after %s", again)
	}
	for range 3 { // Several missed runs cause only one backup.
		s.now = s.now.Add(50 * time.Hour)
		reconcile()
		reconcile()
	}
	wantBackups("after several days", "26 05:20, 28 07:20")
	s.now, s.fail = s.now.Add(24*time.Hour), cairn.ErrUnavailable
	if _, err := a.Reconcile(t.Context(), "s"); !errors.Is(err, cairn.ErrUnavailable) {
		t.Errorf("unavailable repository: %v", err)
	}
	wantBackups("while the repository is unavailable", "26 05:20, 28 07:20")
	woken := func(node cairn.NodeID, changes []fsm.Change) int {
		return len(slices.Collect(KeysToWake(m.View(), node, changes)))
	}
	if share := []fsm.Change{{Table: fsm.TableShares, Key: "s"}}; woken("n1", share) != 1 || woken("n1", nil) != 1 || woken("n2", share) != 0 || woken("n1", []fsm.Change{}) != 0 {
		t.Error("KeysToWake must yield the actor only on the active node, and only for changes that affect the share")
	}
	m.mustApply(&fsm.PlanBackups{Share: "s"})
	s.fail = nil
	reconcile()
	wantBackups("after the plan was removed", "26 05:20, 28 07:20")
}

func TestInheritedPlanIgnoresBackupsOfPreviousProject(t *testing.T) {
	m, s := newMachine(t), &fakeStore{now: time.Date(2026, 12, 22, 1, 20, 0, 0, time.UTC)}
	s.backups = []Backup{{ID: "before the transfer", At: s.now.Add(-time.Minute).UnixNano(), Project: "other"}, {ID: "of a wrong clock", At: s.now.AddDate(1, 0, 0).UnixNano()}}
	m.mustApply(&fsm.UpdateProject{ID: cairn.DefaultProject, Backups: &cairn.BackupPlan{When: "1d", Keep: "1", Repository: "offsite"}})
	a := &Actor{Node: "n1", Viewer: m, Store: s, Now: func() time.Time { return s.now }, Turns: make(chan struct{}, 1)}
	for range 2 {
		if _, err := a.Reconcile(t.Context(), "s"); err != nil {
			t.Fatal(err)
		}
	}
	if len(s.backups) != 3 {
		t.Errorf("got %v, want the old backups and a new one", s.backups)
	}
}

func TestEmptyFirstBackupIsSoonRepeated(t *testing.T) {
	empty := func(age time.Duration) Backup { return Backup{At: int64(age), IsEmpty: true} }
	for name, test := range map[string]struct {
		backups []Backup
		age     time.Duration // of the share
		isDue   bool
	}{
		"before an hour":        {[]Backup{empty(time.Minute)}, time.Hour, false},
		"after an hour":         {[]Backup{empty(time.Minute)}, 2 * time.Hour, true},
		"the pause grows":       {[]Backup{empty(4 * time.Hour)}, 7 * time.Hour, false},
		"the share was emptied": {[]Backup{{At: int64(time.Second)}, empty(time.Minute)}, 7 * time.Hour, false},
	} {
		m, s := newMachine(t), &fakeStore{now: time.Unix(0, int64(test.age)), backups: test.backups}
		m.mustApply(dailyPlanCommand())
		a := &Actor{Node: "n1", Viewer: m, Store: s, Now: func() time.Time { return s.now }, Turns: make(chan struct{}, 1)}
		if _, err := a.Reconcile(t.Context(), "s"); err != nil || (len(s.backups) > len(test.backups)) != test.isDue {
			t.Errorf("%s: got %v, %v", name, s.backups, err)
		}
	}
}
