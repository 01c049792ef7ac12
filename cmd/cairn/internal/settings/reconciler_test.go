package settings

import (
	"context"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/testkit/stepfault"
)

// testNode surrounds a Reconciler. It has a real store and state machine, and one server, for NBD.
type testNode struct {
	*testing.T
	faults     *stepfault.Injector
	dataDir    string
	first      []cairn.Protocol
	isFounder  bool
	machine    *fsm.Machine
	index      uint64
	committing sync.Mutex
	hasClient  atomic.Bool

	// The rest belongs to the current process.
	ctx      context.Context
	kill     func()
	running  sync.WaitGroup
	store    *Store
	server   atomic.Pointer[cairn.Setting]
	failures sync.Map // by cairn.LoopID
}

func newTestNode(t *testing.T, faults *stepfault.Injector) *testNode {
	n := &testNode{T: t, faults: faults, dataDir: t.TempDir(), machine: fsm.New(), kill: func() {}}
	n.mustCommit(&fsm.InitCluster{Cluster: cairn.Cluster{ID: "c", Name: "c"}, Admin: cairn.User{Name: "admin", Role: cairn.UserAdmin}})
	n.mustCommit(&fsm.RegisterNode{Node: cairn.Node{ID: "n1", Name: "n1", Address: "127.0.0.1:1", CommandVersion: fsm.CurrentVersion}})
	t.Cleanup(func() { n.kill(); n.running.Wait() })
	return n
}

func (n *testNode) commit(c fsm.Command) fsm.Result {
	n.committing.Lock()
	defer n.committing.Unlock()
	n.index++
	return n.machine.Apply(n.index, fsm.Encode(fsm.Meta{At: time.Now().UnixNano()}, c))
}

func (n *testNode) mustCommit(c fsm.Command) {
	n.Helper()
	if err := n.commit(c).Err; err != nil {
		n.Fatal(err)
	}
}

func (n *testNode) Machine() *fsm.Machine                 { return n.machine }
func (n *testNode) HasSection(string) bool                { return false }
func (n *testNode) CheckOverride(*cairn.Setting) error    { return nil }
func (n *testNode) Running(cairn.Protocol) *cairn.Setting { return n.server.Load() }
func (n *testNode) Register(context.Context)              { _ = n.step("register", func() {}) }

func (n *testNode) CheckInstalled(context.Context, cairn.Protocol) error { return nil }
func (n *testNode) ConfigureShareServers(*cairn.Setting) error           { return n.step("configure", func() {}) }
func (n *testNode) Check(context.Context, *cairn.Setting) error          { return n.step("check", func() {}) }
func (n *testNode) HasSameEffect(a, b *cairn.Setting) bool               { return describe(a) == describe(b) }

func (n *testNode) step(name string, effect func()) error {
	return n.faults.Do(name, func() error { effect(); return nil })
}

func (n *testNode) Apply(_ context.Context, _ fsm.Meta, c fsm.Command) (result fsm.Result, _ error) {
	err := n.step("apply", func() { result = n.commit(c) })
	return result, err
}

func (n *testNode) Stop(context.Context, cairn.Protocol) error {
	if n.hasClient.Load() {
		return cairn.ErrInUse
	}
	return n.step("stop", func() { n.server.Store(nil) })
}

func (n *testNode) Start(_ context.Context, row *cairn.Setting) error {
	if saved := n.readSaved(); describe(saved) != describe(row) {
		n.Errorf("the server starts with %s, but a restart would fence %s", describe(row), describe(saved))
	}
	return n.step("start", func() { n.server.Store(row) })
}

func describe(row *cairn.Setting) string {
	if row == nil {
		return "off"
	}
	return "on" + row.Values["listen"]
}

func (n *testNode) readSaved() *cairn.Setting {
	store, err := Load(n.dataDir, n.first)
	if err != nil {
		n.Error(err)
	}
	return store.Saved("nbd")
}

// restart kills the process, and starts another one.
func (n *testNode) restart() {
	n.kill()
	n.running.Wait()
	n.ctx, n.kill = n.faults.Start(n.Context())
	n.store, _ = Load(n.dataDir, n.first)
	n.store.writeFile = n.faults.WriteFile
	n.server.Store(n.store.Saved("nbd"))
	n.failures.Clear()
	r := &Reconciler{
		Node: "n1", IsFounder: n.isFounder, Cluster: n, Store: n.store, File: n, Servers: n, Logger: slog.New(slog.DiscardHandler),
		RecordResult: func(id cairn.LoopID, err error) { n.failures.Store(id, err) },
	}
	n.running.Go(func() { r.Run(n.ctx) })
}

// do runs one step of a test's script, and lets the node make one attempt.
func (n *testNode) do(step string) {
	n.Helper()
	switch step {
	case "start":
		n.restart()
	case "found", "join":
		n.first, n.isFounder = []cairn.Protocol{cairn.ProtocolNBD}, step == "found"
		n.restart()
	case "client":
		n.hasClient.Store(true)
	case "damage":
		if err := os.WriteFile(filepath.Join(n.dataDir, storeFile), []byte("{"), 0o600); err != nil {
			n.Fatal(err)
		}
		n.restart()
	case "old-node": // It has NBD in its file.
		hash := make([]byte, 32)
		n.mustCommit(&fsm.CreateJoinToken{Token: cairn.JoinToken{ID: "t", Node: "n2", Name: "n2", SecretHash: hash, ExpiresAt: 1 << 62}})
		n.mustCommit(&fsm.ConsumeJoinToken{ID: "t", SecretHash: hash, KeyHash: hash})
		n.mustCommit(&fsm.RegisterNode{Node: cairn.Node{ID: "n2", Name: "n2", Address: "127.0.0.1:2", CommandVersion: fsm.CurrentVersion}})
		n.mustCommit(&fsm.RegisterPools{Node: "n2", Pools: []cairn.Pool{{
			ID: "n2/p", Node: "n2", Name: "p", Driver: "dir", OverSubscriptionPercent: 100, Protocols: []cairn.Protocol{cairn.ProtocolNBD},
		}}})
	case "off":
		n.mustCommit(&fsm.DeleteSetting{Section: "nbd"})
	default:
		values := map[string]string{"listen": strings.TrimPrefix(step, "on")}
		n.mustCommit(&fsm.PutSetting{Setting: cairn.Setting{Section: "nbd", Values: values, UpdatedAt: updatedAt(n.machine.View().Setting("nbd"))}})
	}
	synctest.Wait()
}

// settle gives the node time for its retries, and restarts it after a crash.
func (n *testNode) settle() {
	if <-time.After(time.Minute); n.ctx.Err() != nil {
		n.restart()
		<-time.After(time.Minute)
	}
}

// TestSettingsSurviveFaults injects each fault at each step. While the fault lasts, the node serves what
// the cluster wants, or reports why not. Afterwards it serves that, and would after a restart.
func TestSettingsSurviveFaults(t *testing.T) {
	for name, c := range map[string]struct{ before, during, after, want string }{
		"enable":                {"start", "on:1", "", "on:1"},
		"change":                {"start on:1", "on:2", "", "on:2"},
		"disable":               {"start on:1", "off", "", "off"},
		"enable and undo":       {"start", "on:1 off", "", "off"},
		"change and undo":       {"start on:1", "on:2 on:1", "", "on:1"},
		"damaged copy":          {"start on:1", "damage", "", "on:1"},
		"found":                 {"", "found", "", "on"},
		"found and disable":     {"", "found", "off start", "off"},
		"join":                  {"on:1", "join", "", "on:1"},
		"join without protocol": {"", "join", "", "off"},
		"join older cluster":    {"old-node join", "start on:1", "off start", "off"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			stepfault.Sweep(t, func(t *testing.T, faults *stepfault.Injector) {
				n := newTestNode(t, faults)
				run := func(script string) {
					for step := range strings.FieldsSeq(script) {
						n.do(step)
					}
				}
				run(c.before)
				faults.Arm()
				run(c.during)
				n.settle()
				failure, _ := n.failures.Load(cairn.LoopID{Loop: cairn.LoopSetting, Instance: "nbd"})
				if got, want := describe(n.server.Load()), describe(n.machine.View().Setting("nbd")); got != want && failure == nil {
					t.Errorf("the node serves %s instead of %s, and reports nothing", got, want)
				}
				faults.Heal()
				n.settle()
				run(c.after)
				n.settle()
				got := map[string]string{"server": describe(n.server.Load()), "copy": describe(n.readSaved()), "cluster": describe(n.machine.View().Setting("nbd"))}
				if want := (map[string]string{"server": c.want, "copy": c.want, "cluster": c.want}); !maps.Equal(got, want) {
					t.Errorf("got %v, want %v", got, want)
				}
				for id, err := range n.failures.Range {
					if err != nil {
						t.Errorf("%v still fails: %v", id, err)
					}
				}
			})
		})
	}
}

func TestWhatNodeServesAndReports(t *testing.T) {
	for name, c := range map[string]struct {
		script, server string
		state          cairn.SettingState
	}{
		"client delays a change":   {"start on:1 client on:2", "on:1", cairn.SettingWaiting},
		"client delays a removal":  {"start on:1 client off", "on:1", cairn.SettingWaiting},
		"restart applies a change": {"start on:1 client on:2 start", "on:2", cairn.SettingApplied},
		"removal leaves no state":  {"start on:1 off", "off", ""},
		"cluster with NBD in file": {"old-node join start", "on", cairn.SettingApplied},
	} {
		synctest.Test(t, func(t *testing.T) {
			n := newTestNode(t, new(stepfault.Injector))
			for step := range strings.FieldsSeq(c.script) {
				n.do(step)
			}
			if server, state := describe(n.server.Load()), n.store.States()["nbd"].State; server != c.server || state != c.state {
				t.Errorf("%s: got %s and %q, want %s and %q", name, server, state, c.server, c.state)
			}
		})
	}
}
