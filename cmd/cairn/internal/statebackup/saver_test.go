package statebackup

import (
	"context"
	"errors"
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/backup"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/seal"
)

// fixture is a leader and a repository in memory, because restic cannot run in virtual time.
type fixture struct {
	*fsm.Machine
	index             uint64
	states            []backup.State
	failure, reported error
}

func (f *fixture) ReadView(context.Context) (*fsm.View, error) { return f.View(), nil }

func (f *fixture) Apply(_ context.Context, meta fsm.Meta, c fsm.Command) (fsm.Result, error) {
	f.index++
	return f.Machine.Apply(f.index, fsm.Encode(meta, c)), nil
}

func (f *fixture) WriteBackup(out io.Writer) error {
	_, err := f.Snapshot().WriteTo(out)
	return err
}

func (f *fixture) SaveStateAs(_ context.Context, state backup.State, _ []byte) error {
	if f.failure == nil {
		f.states = append(f.states, backup.State{ID: time.Now().UTC().Format(time.DateTime), At: time.Now(), Cluster: state.Cluster})
	}
	return f.failure
}

func (f *fixture) ListStates(context.Context) ([]backup.State, []string, error) {
	return slices.Clone(f.states), nil, nil
}

func (f *fixture) ForgetStates(_ context.Context, states []backup.State) error {
	f.states = slices.DeleteFunc(f.states, func(s backup.State) bool { return slices.Contains(states, s) })
	return nil
}

func TestSaver(t *testing.T) {
	hourly := &fsm.PlanStateBackups{Plan: cairn.BackupPlan{When: "1h", Keep: "1", Repository: "offsite"}}
	node := &fsm.RegisterNode{Node: cairn.Node{ID: "n1", Name: "n1", Address: "127.0.0.1:1", CommandVersion: fsm.CurrentVersion}}
	damage := func(id string) []fsm.Command {
		return []fsm.Command{hourly, node, &fsm.UpdateRepository{Node: "n1", State: cairn.RepositoryState{Name: "offsite", ID: "r", Damaged: []string{id}, Damage: []string{id}}}}
	}
	for name, test := range map[string]struct {
		commands         []fsm.Command
		failure, wantErr error
		before, duration time.Duration // time without a leader, and with one
		wantStates       int
	}{
		"nothing is saved by default":  {duration: time.Hour},
		"now and each hour":            {commands: []fsm.Command{hourly}, duration: 150 * time.Minute, wantStates: 3},
		"own states expire once a day": {commands: []fsm.Command{hourly}, before: 30 * time.Minute, duration: 25 * time.Hour, wantStates: 2},
		"a lost state is replaced": {commands: []fsm.Command{
			hourly, &fsm.RecordStateBackup{RequestedAt: time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC).UnixNano()},
			node, &fsm.UpdateRepository{Node: "n1", State: cairn.RepositoryState{Name: "offsite", ID: "r", CheckedAt: 1}},
		}, duration: time.Minute, wantStates: 1},
		"a damaged state stays":         {commands: damage("2000-01-01 00:00:01"), duration: time.Minute, wantStates: 1},
		"but not for ever":              {commands: damage("2000-01-08 00:00:01"), before: damagedLifetime, duration: time.Minute},
		"an unconfirmed restore":        {commands: []fsm.Command{hourly, &fsm.SetOwnership{}}, duration: time.Hour},
		"a failure is reported":         {commands: []fsm.Command{hourly}, failure: cairn.ErrNoSpace, duration: time.Minute, wantErr: cairn.ErrNoSpace},
		"a lock is no failure":          {commands: []fsm.Command{hourly}, failure: cairn.ErrBusy, before: 23 * time.Hour, duration: time.Minute},
		"a lock for a day is a failure": {commands: []fsm.Command{hourly}, failure: cairn.ErrBusy, before: 24 * time.Hour, duration: time.Minute, wantErr: cairn.ErrBusy},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := &fixture{Machine: fsm.New(), failure: test.failure, states: []backup.State{{At: time.Now(), Cluster: "other"}}}
				for _, c := range append([]fsm.Command{
					&fsm.InitCluster{Cluster: cairn.Cluster{ID: "c-1", Name: "lab"}, Admin: cairn.User{Name: "admin", Role: cairn.UserAdmin}},
					&fsm.PutSetting{Setting: cairn.Setting{Section: cairn.RepositorySection("offsite")}},
				}, test.commands...) {
					if result, _ := f.Apply(t.Context(), fsm.Meta{At: time.Now().UnixNano()}, c); result.Err != nil {
						t.Fatal(result.Err)
					}
				}
				<-time.After(test.before)
				ctx, cancel := context.WithTimeout(t.Context(), test.duration)
				defer cancel()
				saver := &Saver{Cluster: f, Passphrase: seal.Key("secret").StatePassphrase, Open: func(context.Context, string) (Repository, error) { return f, nil }, Report: func(err error) {
					if ctx.Err() == nil {
						f.reported = err
					}
				}}
				saver.Run(ctx)
				if len(f.states) != 1+test.wantStates || !errors.Is(f.reported, test.wantErr) {
					t.Errorf("got the states %v and the report %v; want the other cluster's, %d more, and %v", f.states, f.reported, test.wantStates, test.wantErr)
				}
			})
		})
	}
}

// The state has the salt, so the old passphrase would reveal the new one.
func TestOldPassphraseEncryptsNoNewSalt(t *testing.T) {
	f := &fixture{Machine: fsm.New()}
	for _, c := range []fsm.Command{
		&fsm.InitCluster{Cluster: cairn.Cluster{ID: "c-1", Name: "lab"}, Admin: cairn.User{Name: "admin", Role: cairn.UserAdmin}},
		&fsm.PutSetting{Setting: cairn.Setting{Section: cairn.RepositorySection("offsite")}},
		&fsm.PlanStateBackups{Plan: cairn.BackupPlan{When: "1h", Keep: "1", Repository: "offsite"}, Salt: "new"},
	} {
		if result, _ := f.Apply(t.Context(), fsm.Meta{}, c); result.Err != nil {
			t.Fatal(result.Err)
		}
	}
	saver := &Saver{Cluster: f, Passphrase: seal.Key("secret").StatePassphrase}
	for salt, want := range map[string]error{"old": cairn.ErrBusy, "new": nil} {
		if _, err := saver.encryptState(salt); !errors.Is(err, want) {
			t.Errorf("with the salt %q: %v, want %v", salt, err, want)
		}
	}
}
