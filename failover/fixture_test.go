package failover

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/replica"
	"github.com/cairn-storage/cairn/fsm"
)

// fixture is a real state machine behind a fake log whose proposals a test can fail, with fake
// nodes that report their standbys' sync state. The nodes are n1, n2, ... The replica of share x on
// node n2 has the ID x-2.
type fixture struct {
	*testing.T
	machine   *fsm.Machine
	logged    bytes.Buffer
	failReads atomic.Bool // If true, ReadView fails.

	mu       sync.Mutex
	index    uint64
	commands []string
	// beforeApply intercepts each command of the controller. apply selects whether the command is
	// applied, and err is returned to the controller.
	beforeApply func(fsm.Command) (apply bool, err error)
	rejection   error // If set, every failover is rejected with this error.
	states      map[cairn.ReplicaID]replica.SyncState
	queries     []string
	// slow holds the response delay of each slow node. Cancelling the context interrupts the delay.
	slow map[cairn.NodeID]time.Duration
	// leaseEvents records each time that a lease was withheld or released, with the number of
	// commands proposed by then.
	leaseEvents []string
	deposed     bool // If true, another node has become the leader.
	// duringQuery is a hook that runs in SyncStates just before the response is built.
	duringQuery func()
}

func newFixture(t *testing.T, nodes int) *fixture {
	f := &fixture{
		T: t, machine: fsm.New(), states: make(map[cairn.ReplicaID]replica.SyncState), slow: make(map[cairn.NodeID]time.Duration),
	}
	f.mustApply(&fsm.InitCluster{
		Cluster: cairn.Cluster{ID: "cluster-1", Name: "test", CAFingerprint: strings.Repeat("0", 64)},
		Admin:   cairn.User{Name: "admin", Role: cairn.UserAdmin, Serial: "01"},
	})
	for i := range nodes {
		f.addNode(i + 1)
	}
	for name, kind := range map[string]cairn.ShareType{
		"auto":   {Failover: cairn.FailoverAuto},
		"manual": {Failover: cairn.FailoverManual},
		"strict": {Failover: cairn.FailoverAuto, MaxRPO: int64(30 * time.Second)},
	} {
		kind.Name, kind.Format, kind.Replication, kind.Snapshots, kind.Revert = name, cairn.FormatFiles, cairn.ReplicationDR, true, true
		f.mustApply(&fsm.CreateType{Type: kind})
	}
	return f
}

// withLock runs change under the fixture's lock, so that it is safe while a controller runs.
func (f *fixture) withLock(change func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change()
}

func nodeID(i int) cairn.NodeID { return cairn.NodeID(fmt.Sprint("n", i)) }

func (f *fixture) addNode(i int) {
	f.Helper()
	id := nodeID(i)
	if i > 1 {
		token := cairn.TokenID(fmt.Sprint("token-", i))
		f.mustApply(&fsm.CreateJoinToken{Token: cairn.JoinToken{ID: token, Node: id, Name: string(id), SecretHash: fakeHash(), ExpiresAt: 1 << 62}})
		f.mustApply(&fsm.ConsumeJoinToken{ID: token, SecretHash: fakeHash(), KeyHash: fakeHash()})
	}
	f.mustApply(&fsm.RegisterNode{Node: cairn.Node{ID: id, Name: string(id), Address: "127.0.0.1:1", HTTPAddress: "127.0.0.1:2", CommandVersion: 1}})
	f.mustApply(&fsm.RegisterPools{Node: id, Pools: []cairn.Pool{newPool(id)}})
}

func newPool(id cairn.NodeID) cairn.Pool {
	return cairn.Pool{
		ID: cairn.MakePoolID(id, "p"), Node: id, Name: "p", Driver: "dir", Total: 1 << 50, OverSubscriptionPercent: 100,
		Capabilities: []cairn.Capability{cairn.CapReplicate, cairn.CapRevert, cairn.CapSnapshot}, Protocols: []cairn.Protocol{cairn.ProtocolWebDAV},
	}
}

func fakeHash() []byte { return bytes.Repeat([]byte{7}, 32) }

func (f *fixture) applyCommand(meta fsm.Meta, c fsm.Command) (fsm.Result, error) {
	data := fsm.Encode(meta, c)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.index++
	return f.machine.Apply(f.index, data), nil
}

// mustApply applies a command as an admin user, without recording it as a proposal.
func (f *fixture) mustApply(c fsm.Command) {
	f.Helper()
	result, err := f.applyCommand(fsm.Meta{At: time.Now().UnixNano(), Actor: "user/admin"}, c)
	if err := errors.Join(append(result.Each, err, result.Err)...); err != nil {
		f.Fatalf("%T: %v", c, err)
	}
}

// addShare creates an available share that is active on the first node. The other nodes get in-sync
// standbys that have sync point 1 of epoch 1.
func (f *fixture) addShare(name, kind string, nodes ...int) {
	f.Helper()
	f.mustApply(createShareCommand(name, kind, nodes...))
	for i, node := range nodes {
		f.reportReplica(name, node, func(h *cairn.ReplicaHave) { h.InSync = i > 0 })
		if i > 0 {
			f.setSyncPoint(name, node, 1, 1, time.Second)
		}
	}
}

func createShareCommand(name, kind string, nodes ...int) *fsm.CreateShare {
	c := &fsm.CreateShare{Share: cairn.Share{
		ID: cairn.ShareID(name), Project: cairn.DefaultProject, Name: name, Format: cairn.FormatFiles,
		Protocol: cairn.ProtocolWebDAV, Type: kind, Size: 1 << 20,
	}}
	for _, node := range nodes {
		c.Replicas = append(c.Replicas, fsm.Placement{ID: replicaID(name, node), Pool: cairn.MakePoolID(nodeID(node), "p")})
	}
	return c
}

func replicaID(share string, node int) cairn.ReplicaID {
	return cairn.ReplicaID(fmt.Sprintf("%s-%d", share, node))
}

// reportReplica reports the current generation of a share's replica on a node. edit adjusts the
// report.
func (f *fixture) reportReplica(share string, node int, edit func(*cairn.ReplicaHave)) {
	f.Helper()
	row := f.View().Replica(replicaID(share, node))
	have := cairn.ReplicaHave{Presence: cairn.Present, Size: row.Want.Size}
	edit(&have)
	f.mustApply(&fsm.ReportReplica{Node: row.Node, Replica: row.ID, Generation: row.Generation, Epoch: row.Epoch, Have: have})
}

// setSyncPoint sets the newest sync point, and its age, that a node reports for its standby.
func (f *fixture) setSyncPoint(share string, node int, epoch, seq uint64, age time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	id := replicaID(share, node)
	point := replica.SyncPoint{Epoch: epoch, Seq: seq, At: time.Unix(int64(seq), 0)}
	f.states[id] = replica.SyncState{Replica: id, Newest: point.ID(), AsOf: time.Now().Add(-age)}
}

func (f *fixture) markNodeDown(node int) {
	f.Helper()
	f.mustApply(&fsm.SetNodeState{Node: nodeID(node), State: cairn.NodeDown})
}

func (f *fixture) markNodeUp(node int) {
	f.Helper()
	f.mustApply(&fsm.SetNodeState{Node: nodeID(node), State: cairn.NodeUp})
}

func (f *fixture) View() *fsm.View                       { return f.machine.View() }
func (f *fixture) Subscribe(n func([]fsm.Change)) func() { return f.machine.Subscribe(n) }

func (f *fixture) ReadView(context.Context) (*fsm.View, error) {
	if f.failReads.Load() {
		return nil, fmt.Errorf("no leader: %w", cairn.ErrUnavailable)
	}
	return f.machine.View(), nil
}

// Apply records and applies a proposal from the controller.
func (f *fixture) Apply(_ context.Context, meta fsm.Meta, c fsm.Command) (fsm.Result, error) {
	f.mu.Lock()
	f.commands = append(f.commands, describeCommand(c))
	before, refuse := f.beforeApply, f.rejection
	f.mu.Unlock()
	if refuse != nil {
		return fsm.Result{Each: []error{refuse}}, nil
	}
	if before != nil {
		apply, err := before(c)
		if !apply {
			return fsm.Result{}, err
		}
		if err != nil {
			_, _ = f.applyCommand(meta, c) // Apply the command, but lose the response.
			return fsm.Result{}, err
		}
	}
	return f.applyCommand(meta, c)
}

func describeCommand(c fsm.Command) string {
	switch c := c.(type) {
	case *fsm.FailoverShares:
		if len(c.Failovers) > 3 {
			return fmt.Sprintf("failover of %d", len(c.Failovers))
		}
		text := "failover"
		for _, p := range c.Failovers {
			text += fmt.Sprintf(" %s -%s", p.Replica, time.Duration(p.Window).Round(time.Millisecond))
		}
		return text
	}
	return fmt.Sprintf("%T", c)
}

// SyncStates returns the sync states that the test has set for the standbys.
func (f *fixture) SyncStates(ctx context.Context, node cairn.NodeID, ids []cairn.ReplicaID) ([]replica.SyncState, error) {
	f.mu.Lock()
	f.queries = append(f.queries, fmt.Sprintf("%s %d", node, len(ids)))
	delay, between := f.slow[node], f.duringQuery
	f.mu.Unlock()
	if delay > 0 {
		select {
		case <-time.After(delay):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	if between != nil {
		between()
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	var states []replica.SyncState
	for _, id := range ids {
		if state, ok := f.states[id]; ok {
			states = append(states, state)
		}
	}
	return states, nil
}

// Withhold implements Leases. It records the call and the later release in leaseEvents.
func (f *fixture) Withhold(_ context.Context, node cairn.NodeID) (holds func() bool, release func(uint64), err error) {
	note := func(text string) {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.leaseEvents = append(f.leaseEvents, fmt.Sprintf("%s %s, commands %d", node, text, len(f.commands)))
	}
	note("withheld")
	holds = func() bool { return !f.deposed }
	return holds, func(index uint64) { note(fmt.Sprintf("released at %t", index == f.machine.View().Index())) }, nil
}

func (f *fixture) newController() *Controller {
	return New(Config{Viewer: f, Applier: f, Asker: f, Leases: f, Changes: f, Logger: slog.New(slog.NewTextHandler(&f.logged, nil))})
}

// startTerm runs the controller, and returns a function that stops it.
func (f *fixture) startTerm(c *Controller) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		c.Run(ctx)
	}()
	synctest.Wait()
	return func() {
		cancel()
		<-done
	}
}

// advanceTime advances virtual time by d and waits until all goroutines are blocked.
func advanceTime(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

// wantProposedCommands checks the commands that the controller has proposed since the last call.
func (f *fixture) wantProposedCommands(want ...string) {
	f.Helper()
	synctest.Wait()
	f.mu.Lock()
	got := f.commands
	f.commands = nil
	f.mu.Unlock()
	if !slices.Equal(got, want) {
		f.Errorf("proposed %q, want %q", got, want)
	}
}

func (f *fixture) wantShareActiveOnNode(share string, node int) {
	f.Helper()
	if got := f.View().Share(cairn.ShareID(share)).Active; got != replicaID(share, node) {
		f.Errorf("share %s: active is %s, want it on node %d", share, got, node)
	}
}

func (f *fixture) wantWaitReason(c *Controller, share, want string) {
	f.Helper()
	if got := c.Reason(cairn.ShareID(share)); want == "" && got != "" || !strings.Contains(got, want) {
		f.Errorf("share %s: reason %q, want %q", share, got, want)
	}
}
