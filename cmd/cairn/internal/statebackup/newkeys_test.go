package statebackup

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/seal"
)

func TestNewKeyIsSavedBeforeTheScheduleIsDue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{Machine: fsm.New()}
		apply := func(commands ...fsm.Command) {
			for _, c := range commands {
				if result, _ := f.Apply(t.Context(), fsm.Meta{At: time.Now().UnixNano()}, c); result.Err != nil {
					t.Fatal(result.Err)
				}
			}
		}
		expectStatesAfter := func(duration time.Duration, want int) {
			t.Helper()
			ctx, cancel := context.WithTimeout(t.Context(), duration)
			defer cancel()
			(&Saver{Cluster: f, Passphrase: seal.Key("secret").StatePassphrase, Open: func(context.Context, string) (Repository, error) { return f, nil }, Report: func(error) {}}).Run(ctx)
			if len(f.states) != want {
				t.Fatalf("got the states %v, want %d", f.states, want)
			}
		}
		apply(
			&fsm.InitCluster{Cluster: cairn.Cluster{ID: "c-1", Name: "lab"}, Admin: cairn.User{Name: "admin", Role: cairn.UserAdmin}},
			&fsm.RegisterNode{Node: cairn.Node{ID: "n1", Name: "n1", Address: "127.0.0.1:1", CommandVersion: fsm.CurrentVersion}},
			&fsm.RegisterPools{Node: "n1", Pools: []cairn.Pool{{
				ID: "n1/data", Node: "n1", Name: "data", Driver: "dir", Total: 1 << 40, OverSubscriptionPercent: 100,
				Capabilities: []cairn.Capability{cairn.CapReplicate, cairn.CapSnapshot}, Protocols: []cairn.Protocol{cairn.ProtocolNBD},
			}}},
			&fsm.CreateType{Type: cairn.ShareType{
				Name: "secret", Format: cairn.FormatBlock, Replication: cairn.ReplicationSync,
				Specs: map[string]string{cairn.SpecEncrypted: "true", cairn.SpecMinCopies: "1"},
			}},
			&fsm.SetWrappingKey{Next: "1-test"},
			&fsm.PutSetting{Setting: cairn.Setting{Section: cairn.RepositorySection("offsite")}},
			&fsm.PlanStateBackups{Plan: cairn.BackupPlan{When: "1d", Keep: "9", Repository: "offsite"}},
		)
		expectStatesAfter(time.Minute, 1)
		apply(&fsm.CreateShare{
			Share:    cairn.Share{ID: "s", Project: cairn.DefaultProject, Name: "db", Format: cairn.FormatBlock, Protocol: cairn.ProtocolNBD, Type: "secret", Size: 1 << 20},
			Replicas: []fsm.Placement{{ID: "r", Pool: "n1/data"}},
			Key:      &cairn.VolumeKey{ID: "k", WrappedBy: "1-test", Wrapped: []byte("k")},
		})
		expectStatesAfter(keyDelay/2, 1)
		expectStatesAfter(keyDelay/2, 2)
		expectStatesAfter(time.Hour, 2)
	})
}
