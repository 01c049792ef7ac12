package unlock

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/identity"
	"github.com/cairn-storage/cairn/fsm"
	peerv1 "github.com/cairn-storage/cairn/rpc/pb/cairn/peer/v1"
)

const testSecret = "0123456789abcdef"

func TestCommand(t *testing.T) {
	for name, test := range map[string]struct {
		command Command
		want    string // part of the error
	}{
		"secret in white space": {"echo ' " + testSecret + "'", ""},
		"not set":               {" ", "is not set"},
		"status":                {"echo OK", "prints 2 bytes"},
		"no output":             {"true", "prints 0 bytes"},
		"endless output":        {"yes", "prints too much"},
		"random output":         {"head -c 24 /dev/urandom | base64", "another secret each time"},
		"failure":               {"echo no route >&2; exit 3 # " + testSecret, "exits with 3: no route"},
		"failure after output":  {"echo " + testSecret + " | tee /dev/stderr; exit 1", "exits with 1"},
		"signal":                {"kill -9 $$", "exits with 137"},
		"child that hangs":      {"sleep 60 & echo " + testSecret, ""},
	} {
		t.Run(name, func(t *testing.T) {
			secret, err := test.command.RunTwice(t.Context())
			if test.want == "" {
				if string(secret) != testSecret {
					t.Errorf("got %q, %v", secret, err)
				}
			} else if err == nil || !strings.Contains(err.Error(), test.want) || strings.Contains(err.Error(), testSecret) {
				t.Errorf("got %v, want %q and no secret", err, test.want)
			}
		})
	}
}

// testNode is the only member of a cluster that has just been locked.
type testNode struct {
	*testing.T
	*Service
	id      *identity.Identity
	machine *fsm.Machine
	index   uint64
	// lostResponse is the error that the next command returns, although it is committed.
	lostResponse error
	results      map[cairn.LoopID]error
}

func newTestNode(t *testing.T) *testNode {
	dir := t.TempDir()
	id, err := identity.Bootstrap(dir, "n1", "demo", nil, 1, time.Now())
	recovery, keyErr := age.GenerateX25519Identity()
	if err := errors.Join(err, keyErr); err != nil {
		t.Fatal(err)
	}
	n := &testNode{T: t, id: id, machine: fsm.New(), results: map[cairn.LoopID]error{}}
	n.Service = &Service{
		DataDir: dir, Cluster: n, Command: func() Command { return "echo " + testSecret },
		Record: func(loop cairn.LoopID, err error) { n.results[loop] = err },
	}
	for _, command := range []fsm.Command{
		&fsm.InitCluster{Cluster: id.Cluster, Admin: *id.Founder},
		&fsm.RegisterNode{Node: cairn.Node{ID: id.Node, Name: id.Name, Address: "a", CommandVersion: fsm.CurrentVersion}},
		&fsm.LockCluster{Recovery: cairn.RecoveryKey{Public: recovery.Recipient().String(), Sealed: "unused"}, Nodes: []cairn.NodeID{id.Node}},
	} {
		if result, _ := n.Apply(t.Context(), fsm.Meta{At: 1}, command); result.Err != nil {
			t.Fatal(result.Err)
		}
	}
	return n
}

func (n *testNode) Identity() *identity.Identity                { return n.id }
func (n *testNode) View() *fsm.View                             { return n.machine.View() }
func (n *testNode) ReadView(context.Context) (*fsm.View, error) { return n.View(), nil }

func (n *testNode) Apply(_ context.Context, meta fsm.Meta, command fsm.Command) (fsm.Result, error) {
	n.index++
	err := n.lostResponse
	n.lostResponse = nil
	return n.machine.Apply(n.index, fsm.Encode(meta, command)), err
}

func TestFailureEndsIfTheReportWasCommitted(t *testing.T) {
	n, loop := newTestNode(t), cairn.LoopID{Loop: cairn.LoopUnlock, Instance: "lock"}
	n.lostResponse = cairn.ErrUnknownOutcome
	if n.followCluster(n.Context()) || n.results[loop] == nil {
		t.Fatal("the failure was not recorded")
	}
	if !n.followCluster(n.Context()) || n.results[loop] != nil || n.View().ClusterLock().CompletedAt == 0 {
		t.Errorf("after the retry: %v", n.results[loop])
	}
}

func TestRunningNodeNoticesThatItCouldNotStart(t *testing.T) {
	n, loop := newTestNode(t), cairn.LoopID{Loop: cairn.LoopUnlock}
	n.followCluster(n.Context())
	for _, step := range []struct {
		command Command
		want    error
	}{{"false", cairn.ErrUnavailable}, {"echo another" + testSecret, identity.ErrWrongSecret}, {n.Command(), nil}} {
		n.Command = func() Command { return step.command }
		n.CheckSoon()
		if n.checkIfDue(n.Context()); !errors.Is(n.results[loop], step.want) {
			t.Errorf("%s: got %v, want %v", step.command, n.results[loop], step.want)
		}
	}
	if err := os.WriteFile(filepath.Join(n.DataDir, "identity", "keys.json"), []byte("junk"), 0o600); err != nil {
		t.Fatal(err)
	}
	n.CheckSoon()
	if n.checkIfDue(n.Context()); !errors.Is(n.results[loop], cairn.ErrCorrupt) {
		t.Errorf("with a damaged key file: got %v", n.results[loop])
	}
	if err := n.checkUnlock(n.Context(), &peerv1.CheckUnlockRequest{AcceptsNewOutput: true, Rebinds: true}); !errors.Is(err, cairn.ErrCorrupt) {
		t.Errorf("rebind with a damaged key file: got %v", err)
	}
}

func TestWaitingServerAcceptsOnlyItsKey(t *testing.T) {
	n := newTestNode(t)
	n.followCluster(n.Context())
	waiter := Waiter{DataDir: n.DataDir, Command: n.Command, Waiting: func(error) {}, Logger: slog.New(slog.DiscardHandler)}
	want, err := waiter.Wait(t.Context())
	if err != nil || want == nil {
		t.Fatalf("with a command that works: %v", err)
	}
	hand := func(key identity.Key) error { return Hand(n.DataDir, func() (identity.Key, error) { return key, nil }) }

	waiter.Command = func() Command { return "false" }
	var waiting sync.WaitGroup
	var got identity.Key
	waiting.Go(func() { got, _ = waiter.Wait(t.Context()) })
	for err = cairn.ErrPrecondition; errors.Is(err, cairn.ErrPrecondition); { // until the server listens
		err = hand(make(identity.Key, identity.KeyBytes))
	}
	if !errors.Is(err, cairn.ErrDenied) {
		t.Errorf("wrong key: %v", err)
	}
	if err := hand(want); err != nil {
		t.Fatal(err)
	}
	if waiting.Wait(); string(got) != string(want) {
		t.Error("the server has another key")
	}
}
