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
	interval          = time.Second
	promotionTimeout  = share.PromotionTimeout
	promotionCooldown = 5 * time.Minute
	// How long the leader waits for the share's own actor before it cancels an overdue task itself.
	deputyGrace = promotionTimeout / 12
)

// fixture is a real state machine behind a fake log whose proposals a test can delay or fail. Its
// nodes n1, n2, ... have command version 1 and run no actors. The replica of share x on node n2 has
// the ID x-2.
type fixture struct {
	*testing.T
	machine      *fsm.Machine
	timeoutScale int
	free         func(cairn.PoolID) int64
	used         func(context.Context, *fsm.View, []*cairn.Replica) (map[cairn.ReplicaID]int64, error)

	mu       sync.Mutex
	commands []string
	// beforeApply is a hook that can delay, drop or fail each proposal.
	beforeApply func(fsm.Command) (apply bool, err error)
	obstacles   map[cairn.ReplicaID]string
	latencies   map[cairn.PoolID]cairn.DiskLatency
}

func newFixture(t *testing.T, nodes int) *fixture {
	f := &fixture{T: t, machine: fsm.New(), obstacles: make(map[cairn.ReplicaID]string)}
	f.mustApply(&fsm.InitCluster{
		Cluster: cairn.Cluster{ID: "c", Name: "test", CAFingerprint: strings.Repeat("0", 64)},
		Admin:   cairn.User{Name: "admin", Role: cairn.UserAdmin, Serial: "01"},
	})
	for i := 1; i <= nodes; i++ {
		id, hash := nodeID(i), make([]byte, 32)
		if i > 1 {
			f.mustApply(&fsm.CreateJoinToken{Token: cairn.JoinToken{ID: cairn.TokenID(id), Node: id, Name: string(id), SecretHash: hash, ExpiresAt: 1 << 62}},
				&fsm.ConsumeJoinToken{ID: cairn.TokenID(id), SecretHash: hash, KeyHash: hash})
		}
		f.mustApply(&fsm.RegisterNode{Node: cairn.Node{ID: id, Name: string(id), Address: "a", CommandVersion: 1}},
			&fsm.RegisterPools{Node: id, Pools: []cairn.Pool{{
				ID: cairn.MakePoolID(id, "p"), Node: id, Name: "p", Driver: "dir", Total: 1 << 50, OverSubscriptionPercent: 100,
				Capabilities: []cairn.Capability{cairn.CapReplicate, cairn.CapSnapshot}, Protocols: []cairn.Protocol{cairn.ProtocolWebDAV},
			}}})
	}
	for name, mode := range map[string]cairn.FailoverPolicy{"auto": cairn.FailoverAuto, "manual": cairn.FailoverManual} {
		f.mustApply(&fsm.CreateType{Type: cairn.ShareType{Name: name, Format: cairn.FormatFiles, Replication: cairn.ReplicationDR, Failover: mode, Snapshots: true}})
	}
	return f
}

func nodeID(i int) cairn.NodeID { return cairn.NodeID(fmt.Sprint("n", i)) }

func replicaID(name string, node int) cairn.ReplicaID {
	return cairn.ReplicaID(fmt.Sprint(name, "-", node))
}

// withLock runs change under the fixture's lock, so that it is safe while the leader runs.
func (f *fixture) withLock(change func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change()
}

func (f *fixture) applyCommand(meta fsm.Meta, c fsm.Command) (result fsm.Result) {
	f.withLock(func() { result = f.machine.Apply(f.View().Index()+1, fsm.Encode(meta, c)) })
	return result
}

// mustApply applies commands as an admin user, without recording them as proposals.
func (f *fixture) mustApply(commands ...fsm.Command) {
	f.Helper()
	for _, c := range commands {
		result := f.applyCommand(fsm.Meta{At: time.Now().UnixNano(), Actor: "user/admin"}, c)
		if err := errors.Join(append(result.Each, result.Err)...); err != nil {
			f.Fatalf("%T: %v", c, err)
		}
	}
}

func createShareCommand(name, kind string, nodes ...int) *fsm.CreateShare {
	row := cairn.Share{ID: cairn.ShareID(name), Project: cairn.DefaultProject, Name: name, Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: kind, Size: 1 << 20}
	var replicas []fsm.Placement
	for _, n := range nodes {
		replicas = append(replicas, fsm.Placement{ID: replicaID(name, n), Pool: cairn.MakePoolID(nodeID(n), "p")})
	}
	return &fsm.CreateShare{Share: row, Replicas: replicas}
}

// addShare creates an available share that is active on the first node and has in-sync standbys on
// the other nodes.
func (f *fixture) addShare(name, kind string, nodes ...int) {
	f.Helper()
	f.mustApply(createShareCommand(name, kind, nodes...))
	for i, node := range nodes {
		f.reportReplica(name, node, func(h *cairn.ReplicaHave) { h.InSync = i > 0 })
	}
}

// reportReplica reports the current generation of a share's replica on a node. edit adjusts the
// report.
func (f *fixture) reportReplica(name string, node int, edit func(*cairn.ReplicaHave)) {
	f.Helper()
	f.reportReplicaRow(f.View().Replica(replicaID(name, node)), edit)
}

func (f *fixture) reportReplicaRow(row *cairn.Replica, edit func(*cairn.ReplicaHave)) {
	f.Helper()
	c := &fsm.ReportReplica{Node: row.Node, Replica: row.ID, Generation: row.Generation, Epoch: row.Epoch}
	c.Have.Presence, c.Have.Size = cairn.Present, row.Want.Size
	edit(&c.Have)
	f.mustApply(c)
}

func (f *fixture) markNodeDown(node int) {
	f.mustApply(&fsm.SetNodeState{Node: nodeID(node), State: cairn.NodeDown})
}

func (f *fixture) View() *fsm.View                             { return f.machine.View() }
func (f *fixture) ReadView(context.Context) (*fsm.View, error) { return f.View(), nil }

// Apply records and applies a proposal from the leader or an actor.
func (f *fixture) Apply(_ context.Context, meta fsm.Meta, c fsm.Command) (fsm.Result, error) {
	var before func(fsm.Command) (bool, error)
	f.withLock(func() { f.commands, before = append(f.commands, describeCommand(c)), f.beforeApply })
	if before != nil {
		if apply, err := before(c); !apply {
			return fsm.Result{}, err
		}
	}
	return f.applyCommand(meta, c), nil
}

func describeCommand(c fsm.Command) string {
	switch c := c.(type) {
	case *fsm.FailoverShares:
		return fmt.Sprintf("failover %s -%s", c.Failovers[0].Replica, time.Duration(c.Failovers[0].Window).Round(time.Second))
	case *fsm.PromoteShare:
		return "promote " + string(c.Replica)
	case *fsm.MoveShare:
		return fmt.Sprintf("move %s to %s", c.From, c.To.Pool)
	case *fsm.AddReplica:
		return fmt.Sprintf("add %s to %s", c.Share, c.Replica.Pool)
	case *fsm.MoveShareServer:
		return fmt.Sprintf("move server to %s with %d copies", c.Target, len(c.Copies))
	case *fsm.ReuniteShareServer:
		return "take server to " + string(c.Replica)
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

// PlaceMove chooses the last node that has no replica of the share and is not draining.
func (f *fixture) PlaceMove(view *fsm.View, share *cairn.Share, _ *cairn.Replica) (cairn.PoolID, error) {
	for _, node := range slices.Backward(slices.Collect(view.Nodes())) {
		copied := slices.ContainsFunc(slices.Collect(view.ReplicasOf(share.ID)), func(r *cairn.Replica) bool { return r.Node == node.ID })
		if !copied && !node.Draining {
			return cairn.MakePoolID(node.ID, "p"), nil
		}
	}
	return "", fmt.Errorf("no pool can take it: %w", cairn.ErrCapacity)
}

// PlaceNew chooses the last node that has not been tried.
func (f *fixture) PlaceNew(view *fsm.View, share *cairn.Share) (cairn.PoolID, error) {
	last := view.Move(share.ID)
	for _, node := range slices.Backward(slices.Collect(view.Nodes())) {
		if pool := cairn.MakePoolID(node.ID, "p"); pool != view.Replica(share.Active).Pool && (last == nil || last.Source != pool) {
			return pool, nil
		}
	}
	return "", cairn.ErrCapacity
}

func (f *fixture) newLeader() *Leader {
	return New(failover.Config{
		Viewer: f, Applier: f, Asker: f, Placer: f, Changes: f.machine, Free: f.free, Latency: f.latency, Used: f.used, Patience: f.timeoutScale, Logger: slog.New(slog.DiscardHandler),
	}, nil)
}

// startTerm runs the leader's jobs, and returns a function that stops them.
func (f *fixture) startTerm(l *Leader) (stop func()) {
	ctx, cancel := context.WithCancel(f.Context())
	var term sync.WaitGroup
	term.Go(func() { l.Run(ctx) })
	synctest.Wait()
	return func() { cancel(); term.Wait() }
}

// advanceTime advances virtual time by d and waits until all goroutines are blocked.
func advanceTime(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

// wantProposedCommands checks the commands that were proposed since the last call.
func (f *fixture) wantProposedCommands(want ...string) {
	f.Helper()
	synctest.Wait()
	var got []string
	if f.withLock(func() { got, f.commands = f.commands, nil }); !slices.Equal(got, want) {
		f.Errorf("proposed %q, want %q", got, want)
	}
}

func (f *fixture) wantShareActiveOnNode(name string, node int) {
	f.Helper()
	if got := f.View().Share(cairn.ShareID(name)).Active; got != replicaID(name, node) {
		f.Errorf("share %s: %s is active, want node %d", name, got, node)
	}
}

func (f *fixture) wantWaitReason(l *Leader, name, want string) {
	f.Helper()
	if got := l.Reason(cairn.ShareID(name)); want == "" && got != "" || !strings.Contains(got, want) {
		f.Errorf("share %s: reason %q, want %q", name, got, want)
	}
}
