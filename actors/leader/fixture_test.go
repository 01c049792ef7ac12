package leader

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/actors/share"
	"github.com/cairn-storage/cairn/failover"
	"github.com/cairn-storage/cairn/fsm"
)

const (
	interval         = time.Second
	promotionTimeout = share.PromotionTimeout
	promotionRest    = 5 * time.Minute
	grace            = promotionTimeout / 12 // that the deputy leaves to an actor
)

// fixture is a real state machine behind a log that a test can delay or fail. Its nodes n1, n2, ...
// have command version 1 and run no actors. The replica of share x on node n2 is x-2.
type fixture struct {
	*testing.T
	machine  *fsm.Machine
	patience int
	free     func(cairn.PoolID) int64

	mu        sync.Mutex
	commands  []string
	before    func(fsm.Command) (apply bool, err error) // sees each proposal first
	obstacles map[cairn.ReplicaID]string
}

func newFixture(t *testing.T, nodes int) *fixture {
	f := &fixture{T: t, machine: fsm.New(), obstacles: make(map[cairn.ReplicaID]string)}
	f.must(&fsm.InitCluster{
		Cluster: cairn.Cluster{ID: "c", Name: "test", CAFingerprint: strings.Repeat("0", 64)},
		Admin:   cairn.User{Name: "admin", Role: cairn.UserAdmin, Serial: "01"},
	})
	for i := 1; i <= nodes; i++ {
		id, hash := nodeID(i), make([]byte, 32)
		if i > 1 {
			f.must(&fsm.CreateJoinToken{Token: cairn.JoinToken{ID: cairn.TokenID(id), Node: id, Name: string(id), SecretHash: hash, ExpiresAt: 1 << 62}},
				&fsm.ConsumeJoinToken{ID: cairn.TokenID(id), SecretHash: hash, KeyHash: hash})
		}
		f.must(&fsm.RegisterNode{Node: cairn.Node{ID: id, Name: string(id), Address: "a", CommandVersion: 1}},
			&fsm.RegisterPools{Node: id, Pools: []cairn.Pool{{
				ID: cairn.MakePoolID(id, "p"), Node: id, Name: "p", Driver: "dir", Total: 1 << 50, OverSubscriptionPercent: 100,
				Capabilities: []cairn.Capability{cairn.CapReplicate, cairn.CapSnapshot}, Protocols: []cairn.Protocol{cairn.ProtocolWebDAV},
			}}})
	}
	for name, mode := range map[string]cairn.FailoverPolicy{"auto": cairn.FailoverAuto, "manual": cairn.FailoverManual} {
		f.must(&fsm.CreateType{Type: cairn.ShareType{Name: name, Format: cairn.FormatFiles, Replication: cairn.ReplicationDR, Failover: mode, Snapshots: true}})
	}
	return f
}

func nodeID(i int) cairn.NodeID { return cairn.NodeID(fmt.Sprint("n", i)) }

func copyOf(name string, node int) cairn.ReplicaID {
	return cairn.ReplicaID(fmt.Sprint(name, "-", node))
}

// set changes the fixture while the leader runs.
func (f *fixture) set(change func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change()
}

func (f *fixture) commit(meta fsm.Meta, c fsm.Command) (result fsm.Result) {
	f.set(func() { result = f.machine.Apply(f.View().Index()+1, fsm.Encode(meta, c)) })
	return result
}

// must applies commands that are not the leader's.
func (f *fixture) must(commands ...fsm.Command) {
	f.Helper()
	for _, c := range commands {
		result := f.commit(fsm.Meta{At: time.Now().UnixNano(), Actor: "user/admin"}, c)
		if err := errors.Join(append(result.Each, result.Err)...); err != nil {
			f.Fatalf("%T: %v", c, err)
		}
	}
}

func createShare(name, kind string, nodes ...int) *fsm.CreateShare {
	row := cairn.Share{ID: cairn.ShareID(name), Project: cairn.DefaultProject, Name: name, Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: kind, Size: 1 << 20}
	var replicas []fsm.Placement
	for _, n := range nodes {
		replicas = append(replicas, fsm.Placement{ID: copyOf(name, n), Pool: cairn.MakePoolID(nodeID(n), "p")})
	}
	return &fsm.CreateShare{Share: row, Replicas: replicas}
}

// share creates an available share that is active on the first node and in sync on the others.
func (f *fixture) share(name, kind string, nodes ...int) {
	f.Helper()
	f.must(createShare(name, kind, nodes...))
	for i, node := range nodes {
		f.report(name, node, func(h *cairn.ReplicaHave) { h.InSync = i > 0 })
	}
}

// report sends the report of a replica's node for its newest generation.
func (f *fixture) report(name string, node int, edit func(*cairn.ReplicaHave)) {
	f.Helper()
	f.reportRow(f.View().Replica(copyOf(name, node)), edit)
}

func (f *fixture) reportRow(row *cairn.Replica, edit func(*cairn.ReplicaHave)) {
	f.Helper()
	c := &fsm.ReportReplica{Node: row.Node, Replica: row.ID, Generation: row.Generation, Epoch: row.Epoch}
	c.Have.Presence, c.Have.Size = cairn.Present, row.Want.Size
	edit(&c.Have)
	f.must(c)
}

func (f *fixture) down(node int) {
	f.must(&fsm.SetNodeState{Node: nodeID(node), State: cairn.NodeDown})
}

func (f *fixture) View() *fsm.View                             { return f.machine.View() }
func (f *fixture) ReadView(context.Context) (*fsm.View, error) { return f.View(), nil }

// Apply receives the proposals of the leader and of actors.
func (f *fixture) Apply(_ context.Context, meta fsm.Meta, c fsm.Command) (fsm.Result, error) {
	var before func(fsm.Command) (bool, error)
	f.set(func() { f.commands, before = append(f.commands, describe(c)), f.before })
	if before != nil {
		if apply, err := before(c); !apply {
			return fsm.Result{}, err
		}
	}
	return f.commit(meta, c), nil
}

func describe(c fsm.Command) string {
	switch c := c.(type) {
	case *fsm.FailoverShares:
		return fmt.Sprintf("failover %s -%s", c.Failovers[0].Replica, time.Duration(c.Failovers[0].Window).Round(time.Second))
	case *fsm.PromoteShare:
		return "promote " + string(c.Replica)
	case *fsm.MoveShare:
		return fmt.Sprintf("move %s to %s", c.From, c.To.Pool)
	case *fsm.StopTask:
		return "cancel " + string(c.Share)
	case *fsm.ExpireTask:
		return strings.TrimSpace(fmt.Sprint("cancel ", c.Share, " ", c.Node))
	case *fsm.PlaceElsewhere:
		return fmt.Sprintf("make %s in %s", c.Share, c.To.Pool)
	case *fsm.DeleteShare:
		return "purge " + string(c.ID)
	case *fsm.AdvanceRebalance:
		if c.Skip != "" {
			return "skip " + string(c.Replica)
		}
		return strings.TrimSpace(fmt.Sprint("shift ", c.Replica, " ", c.To.Pool))
	case *fsm.FinishRebalance:
		return "finish"
	case *fsm.ExpireShare:
		return fmt.Sprint("purge ", c.ID, " ", c.Node)
	}
	return fmt.Sprintf("%T", c)
}

// SyncStates reports every standby as up to date.
func (f *fixture) SyncStates(_ context.Context, _ cairn.NodeID, ids []cairn.ReplicaID) (states []replica.SyncState, _ error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, id := range ids {
		newest := replica.SyncPoint{Epoch: 1, Seq: 1, At: time.Now()}
		states = append(states, replica.SyncState{Replica: id, Newest: newest.ID(), AsOf: newest.At, Obstacle: f.obstacles[id]})
	}
	return states, nil
}

// PlaceMove takes the last node that has no copy, unless that one is draining.
func (f *fixture) PlaceMove(view *fsm.View, share *cairn.Share, _ *cairn.Replica) (cairn.PoolID, error) {
	for _, node := range slices.Backward(slices.Collect(view.Nodes())) {
		copied := slices.ContainsFunc(slices.Collect(view.ReplicasOf(share.ID)), func(r *cairn.Replica) bool { return r.Node == node.ID })
		if !copied && !node.Draining {
			return cairn.MakePoolID(node.ID, "p"), nil
		}
	}
	return "", fmt.Errorf("no pool can take it: %w", cairn.ErrCapacity)
}

// PlaceNew takes the last node that has not been tried.
func (f *fixture) PlaceNew(view *fsm.View, share *cairn.Share) (cairn.PoolID, error) {
	last := view.Move(share.ID)
	for _, node := range slices.Backward(slices.Collect(view.Nodes())) {
		if pool := cairn.MakePoolID(node.ID, "p"); pool != view.Replica(share.Active).Pool && (last == nil || last.Source != pool) {
			return pool, nil
		}
	}
	return "", cairn.ErrCapacity
}

func (f *fixture) controller() *Leader {
	return New(failover.Config{
		Viewer: f, Applier: f, Asker: f, Placer: f, Changes: f.machine, Free: f.free, Patience: f.patience, Logger: slog.New(slog.DiscardHandler),
	}, nil)
}

// lead starts a term and returns a function that ends it.
func (f *fixture) lead(l *Leader) (stop func()) {
	ctx, cancel := context.WithCancel(f.Context())
	var term sync.WaitGroup
	term.Go(func() { l.Run(ctx) })
	synctest.Wait()
	return func() { cancel(); term.Wait() }
}

// after lets virtual time pass.
func after(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

// wantCommands compares the proposals since the last call.
func (f *fixture) wantCommands(want ...string) {
	f.Helper()
	synctest.Wait()
	var got []string
	if f.set(func() { got, f.commands = f.commands, nil }); !slices.Equal(got, want) {
		f.Errorf("proposed %q, want %q", got, want)
	}
}

func (f *fixture) wantActive(name string, node int) {
	f.Helper()
	if got := f.View().Share(cairn.ShareID(name)).Active; got != copyOf(name, node) {
		f.Errorf("share %s: %s is active, want node %d", name, got, node)
	}
}

func (f *fixture) wantReason(l *Leader, name, want string) {
	f.Helper()
	if got := l.Reason(cairn.ShareID(name)); want == "" && got != "" || !strings.Contains(got, want) {
		f.Errorf("share %s: reason %q, want %q", name, got, want)
	}
}
