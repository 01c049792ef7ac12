package replica

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// fleet is a test cluster: several nodes with one pool each, a shared state machine, and actors
// that pull from each other through direct calls. Its clock advances only when the test advances
// it.
type fleet struct {
	testing.TB
	*testState
	nodes map[cairn.NodeID]*fleetNode
	// canVerify makes moves wait for a Comparer, which the test must run.
	canVerify bool
	// elapsed is the fake time since the start. It is atomic because a drill reads the clock
	// concurrently.
	elapsed atomic.Int64
	// fullStreams and incrementalStreams count the streams sent, and bytesSent their total size.
	fullStreams, incrementalStreams int
	bytesSent                       int64
	lastBase                        cairn.SnapshotID // Base of the last stream.
	open                            func(*fleetNode) drivers.Pool
	driver                          string           // Driver name for added nodes; "" means that of the first node.
	protocol                        cairn.Protocol   // Protocol of the exporters; "" means WebDAV.
	onPull                          func(*fleetNode) // Called before a pull request from the given node is answered.
}

type fleetNode struct {
	id              cairn.NodeID
	disk            *memoryDisk
	pool            drivers.Pool
	exporter        *memoryExporter
	actor           *Actor
	viewer          *staleViewer
	isPartitioned   bool // The node is partitioned from all others.
	stepsUntilCrash int  // Storage and export changes until the process crashes; 0 means never.
	hasCrashed      bool
	isStarting      bool       // The process is catching up with the log and has no lease.
	beforeStep      func()     // If set, called before each storage or export change.
	mu              sync.Mutex // Serializes applyDiskChangeUnlessCrashed.
}

// applyChangeUnlessCrashed performs a storage or export change unless the process has crashed, and
// counts down to the crash.
func (m *fleetNode) applyChangeUnlessCrashed(_ context.Context, _ string, change func() error) error {
	if m.hasCrashed {
		return errDead
	}
	if m.beforeStep != nil {
		m.beforeStep()
	}
	if err := change(); err != nil {
		return err
	}
	if m.stepsUntilCrash > 0 {
		m.stepsUntilCrash--
		if m.hasCrashed = m.stepsUntilCrash == 0; m.hasCrashed {
			return errDead
		}
	}
	return nil
}

const fleetShare cairn.ShareID = "s"

// newFleet returns nodes node-1 to node-n with in-memory pools, and a share with replica r<i> on
// each. r1 is active.
func newFleet(t testing.TB, nodes int, policy cairn.FailoverPolicy, edits ...func(*cairn.ShareType)) *fleet {
	return newFleetWithPools(t, nodes, policy, drivers.CapabilitiesOf(&memoryPool{}), func(m *fleetNode) drivers.Pool {
		return &memoryPool{memoryDisk: m.disk, do: m.applyChangeUnlessCrashed}
	}, edits...)
}

// newFleetWithPools is newFleet with pools that open creates and that have the capabilities caps.
func newFleetWithPools(t testing.TB, nodes int, policy cairn.FailoverPolicy, caps []cairn.Capability, open func(*fleetNode) drivers.Pool, edits ...func(*cairn.ShareType)) *fleet {
	f := &fleet{TB: t, nodes: make(map[cairn.NodeID]*fleetNode), open: open}
	f.testState = newTestState(t, caps)
	share := cairn.Share{ID: fleetShare, Project: "web", Name: "data", Format: cairn.FormatFiles, Protocol: cairn.ProtocolWebDAV, Type: "copies", Size: 128 * mib}
	create := &fsm.CreateShare{Share: share}
	for i := range nodes {
		id := cairn.NodeID(fmt.Sprintf("node-%d", i+1))
		f.addNode(id, caps)
		create.Replicas = append(create.Replicas, fsm.Placement{ID: cairn.ReplicaID(fmt.Sprint("r", i+1)), Pool: cairn.MakePoolID(id, "data")})
	}
	kind := cairn.ShareType{
		Name: "copies", Format: cairn.FormatFiles, Replication: cairn.ReplicationDR, Failover: policy,
		Snapshots: true, Revert: true, Clone: true,
	}
	for _, edit := range edits {
		edit(&kind)
	}
	f.mustApply(t, &fsm.CreateType{Type: kind})
	f.mustApply(t, create)
	f.reconcileAllUntilStable()
	return f
}

func (f *fleet) addNode(id cairn.NodeID, caps []cairn.Capability) {
	m := &fleetNode{id: id, disk: newMemoryDisk(string(id)), viewer: &staleViewer{testState: f.testState}}
	f.nodes[id] = m
	m.exporter = &memoryExporter{do: m.applyChangeUnlessCrashed, specs: map[drivers.ExportID]drivers.ExportSpec{}, reading: map[drivers.ExportID]bool{}}
	f.restartNode(m)
	if id == node1 {
		return
	}
	name := strings.Replace(string(id), "ode-", "", 1)
	f.mustApply(f, &fsm.CreateJoinToken{Token: cairn.JoinToken{ID: cairn.TokenID("k" + name), Node: id, Name: name, SecretHash: make([]byte, 32), ExpiresAt: 1 << 60}})
	f.mustApply(f, &fsm.ConsumeJoinToken{ID: cairn.TokenID("k" + name), SecretHash: make([]byte, 32), KeyHash: make([]byte, 32)})
	f.mustApply(f, &fsm.RegisterNode{Node: cairn.Node{ID: id, Name: name, Address: "a", CommandVersion: fsm.CurrentVersion}})
	f.mustApply(f, &fsm.RegisterPools{Node: id, Pools: []cairn.Pool{{
		ID: cairn.MakePoolID(id, "data"), Node: id, Name: "data", Driver: cmp.Or(f.driver, "dir"), Total: 1 << 40, OverSubscriptionPercent: 100,
		Capabilities: caps, Protocols: []cairn.Protocol{cairn.ProtocolWebDAV},
	}}})
}

// restartNode restarts a node's process, which loses its memory and exports.
func (f *fleet) restartNode(m *fleetNode) {
	clear(m.exporter.specs)
	clear(m.exporter.reading)
	m.stepsUntilCrash, m.hasCrashed, m.viewer.old = 0, false, nil
	m.pool = f.open(m)
	m.actor = New(Config{
		Node: m.id, Viewer: m.viewer, Applier: f.testState, Puller: directPuller{f, m}, Asker: directPuller{f, m}, Now: f.now,
		Pools:     map[cairn.PoolID]drivers.Pool{cairn.MakePoolID(m.id, "data"): m.pool},
		Exporters: map[cairn.Protocol]drivers.Exporter{cmp.Or(f.protocol, cairn.ProtocolWebDAV): m.exporter},
	})
}

// directPuller implements Puller by calling the other node's actor directly.
type directPuller struct {
	*fleet
	from *fleetNode
}

func (p directPuller) Pull(ctx context.Context, node cairn.NodeID, request PullRequest, take func(Offer, io.Reader) error) (Offer, error) {
	if p.from.isPartitioned || p.nodes[node].isPartitioned || p.from.hasCrashed || p.nodes[node].hasCrashed {
		return Offer{}, cairn.ErrUnavailable
	}
	if p.onPull != nil {
		p.onPull(p.from)
	}
	offer, send, err := p.nodes[node].actor.Offer(ctx, request)
	if err != nil || send == nil {
		return offer, err
	}
	if p.lastBase = offer.Base; p.lastBase == "" {
		p.fullStreams++
	} else {
		p.incrementalStreams++
	}
	var stream strings.Builder
	if err := send(ctx, &stream); err != nil {
		return offer, err
	}
	p.bytesSent += int64(stream.Len())
	return offer, take(offer, strings.NewReader(stream.String()))
}

// SyncStates implements SyncStateClient.
func (p directPuller) SyncStates(ctx context.Context, node cairn.NodeID, standbys []cairn.ReplicaID) ([]SyncState, error) {
	if p.from.isPartitioned || p.nodes[node].isPartitioned || p.from.hasCrashed || p.nodes[node].hasCrashed {
		return nil, cairn.ErrUnavailable
	}
	return p.nodes[node].actor.SyncStates(ctx, standbys), nil
}

// reconcileAllUntilStable runs the actors of all reachable nodes until the cluster state stops
// changing.
func (f *fleet) reconcileAllUntilStable() {
	f.Helper()
	for round := range 50 {
		before := f.View().Digest()
		for _, id := range slices.Sorted(maps.Keys(f.nodes)) {
			if m := f.nodes[id]; !m.isPartitioned && !m.hasCrashed {
				f.reconcileNode(m)
			}
		}
		// Pulls do not change the cluster state, so always run at least three rounds.
		if f.View().Digest() == before && round > 1 {
			return
		}
	}
	f.Fatal("the fleet does not converge")
}

// reconcileNode runs every actor of a node once. It ignores errors, because tests check the
// resulting state.
func (f *fleet) reconcileNode(m *fleetNode) {
	for r := range f.View().ReplicasOn(m.id) {
		_, _ = m.actor.Reconcile(f.Context(), string(r.ID))
	}
	if !m.hasCrashed {
		_, _ = f.newShareActor(m).Reconcile(f.Context(), string(fleetShare))
	}
}

func (f *fleet) now() time.Time {
	return time.UnixMilli(1_700_000_000_000).Add(time.Duration(f.elapsed.Load()))
}

// advanceOneSyncInterval advances the clock by one sync interval and runs the actors until they
// converge.
func (f *fleet) advanceOneSyncInterval() {
	f.Helper()
	f.elapsed.Add(int64(defaultInterval))
	f.reconcileAllUntilStable()
}

// writableNode returns the node that accepts writes to the share, or nil. It fails the test if
// there are two.
func (f *fleet) writableNode() *fleetNode {
	f.Helper()
	var writable *fleetNode
	for id, m := range f.nodes {
		if m.hasCrashed { // A crashed process serves nothing.
			continue
		}
		for _, spec := range m.exporter.specs {
			guard := &Guard{Node: id, Viewer: m.viewer, LeaseValid: func() bool { return !m.isPartitioned && !m.isStarting }}
			if spec.ID.Snapshot != "" || spec.ReadOnly || m.disk.objects[spec.ID.Replica].Sealed || guard.Check(spec.ID.Replica, spec.Epoch) != nil {
				continue
			}
			if writable != nil {
				f.Fatalf("%s and %s are both writable", writable.id, id)
			}
			writable = m
		}
	}
	return writable
}

// writeData writes text through the node that serves the share.
func (f *fleet) writeData(text string) {
	f.Helper()
	m := f.writableNode()
	if m == nil {
		f.Fatal("no node serves the share")
	}
	m.setReplicaData(f.View().Share(fleetShare).Active, text)
}

func (m *fleetNode) setReplicaData(id cairn.ReplicaID, text string) {
	object := m.disk.objects[id]
	object.data = text
	m.disk.objects[id] = object
}

// replicaData returns the live data of a replica.
func (f *fleet) replicaData(id cairn.ReplicaID) string {
	return f.nodes[f.View().Replica(id).Node].disk.objects[id].data
}

func (f *fleet) promoteReplica(id cairn.ReplicaID) {
	f.Helper()
	f.mustApply(f, &fsm.PromoteShare{Share: fleetShare, Replica: id, Task: cairn.TaskID(fmt.Sprint("t", f.index))})
	f.reconcileAllUntilStable()
	if active := f.View().Share(fleetShare).Active; active != id || f.View().Task(fleetShare).Running() {
		f.Fatalf("promotion of %s: active is %s, task %+v", id, active, f.View().Task(fleetShare))
	}
}

// partitionAndMarkDown partitions a node and marks it down. Its process keeps running.
func (f *fleet) partitionAndMarkDown(id cairn.NodeID) {
	f.nodes[id].isPartitioned = true
	f.mustApply(f, &fsm.SetNodeState{Node: id, State: cairn.NodeDown})
	f.reconcileAllUntilStable()
}

// bringNodeBackUp restarts a node's process, reconnects it and marks it up.
func (f *fleet) bringNodeBackUp(id cairn.NodeID) {
	m := f.nodes[id]
	m.isPartitioned = false
	f.restartNode(m)
	f.mustApply(f, &fsm.SetNodeState{Node: id, State: cairn.NodeUp})
	f.reconcileAllUntilStable()
}

// failOver commits a failover to the standby and runs the actors until they converge.
func (f *fleet) failOver(to cairn.ReplicaID, keep cairn.SnapshotID) {
	f.Helper()
	f.commitFailover(to, keep)
	f.reconcileAllUntilStable()
}

// commitFailover does what the leader does: it queries the standby's progress and proposes a
// failover.
func (f *fleet) commitFailover(to cairn.ReplicaID, keep cairn.SnapshotID) {
	f.Helper()
	f.proposeFailover(to, keep, f.querySyncState(to))
}

// querySyncState returns the progress that a standby reports.
func (f *fleet) querySyncState(standby cairn.ReplicaID) SyncState {
	f.Helper()
	states := f.nodes[f.View().Replica(standby).Node].actor.SyncStates(f.Context(), []cairn.ReplicaID{standby})
	if len(states) != 1 || states[0].Newest == "" {
		f.Fatalf("%s reports no sync point: %+v", standby, states)
	}
	return states[0]
}

// proposeFailover makes a standby active, based on the progress that it reported.
func (f *fleet) proposeFailover(to cairn.ReplicaID, keep cairn.SnapshotID, reported SyncState) {
	f.Helper()
	result, err := f.Apply(f.Context(), fsm.Meta{At: 1}, &fsm.FailoverShares{Failovers: []fsm.Failover{{
		Share: fleetShare, Replica: to, Epoch: f.View().Replica(to).Epoch, Snapshot: reported.Newest, Window: int64(f.now().Sub(reported.AsOf)), Keep: keep,
	}}})
	if err != nil || result.Err != nil || result.Each[0] != nil {
		f.Fatal(err, result.Err, result.Each)
	}
}

func (f *fleet) expectReplica(id cairn.ReplicaID, state cairn.ReplicaState, data string) {
	f.Helper()
	row := f.View().Replica(id)
	if row.State != state || f.replicaData(id) != data || !row.Have.Fault.Healthy() {
		f.Errorf("%s is %s with %q (fault %q); want %s with %q", id, row.State, f.replicaData(id), row.Have.Fault.Message, state, data)
	}
}
