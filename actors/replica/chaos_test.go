package replica

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
	"github.com/cairn-storage/cairn/fsm"
)

// TestReplicasSurviveRandomFaults runs random histories of writes, snapshots, promotions,
// failovers, crashes in mid-step, lost snapshots, node outages, disk restores, and restarts with a
// stale view. It checks these invariants:
//   - At most one node accepts writes.
//   - An acknowledged write is on the active replica, was overwritten, or is in a diverged
//     snapshot.
//   - An acknowledged snapshot is identical on all replicas that are in sync.
//   - Once all nodes are up, all replicas get in sync and obsolete sync points are pruned.
func TestReplicasSurviveRandomFaults(t *testing.T) {
	t.Parallel()
	if *simSeed != 0 {
		t.Logf("history:\n%s", runChaos(t, *simSeed, 40))
		return
	}
	const runs = 60
	first := testseed.Get(t)
	t.Logf("seeds %d and the %d after it", first, runs-1)
	for i := range uint64(runs) {
		runChaos(t, first+i, 40)
	}
}

// TestSameSeedReproducesChaosHistory checks that a seed determines the whole history of three
// nodes, including the state after each step.
func TestSameSeedReproducesChaosHistory(t *testing.T) {
	seed := testseed.Get(t)
	const actions = 8
	want, others := runChaos(t, seed, actions), make(map[string]bool)
	for i := range uint64(100) {
		if got := runChaos(t, seed, actions); got != want {
			t.Fatalf("run %d:\n%s\nwant\n%s", i+1, got, want)
		}
		if i%5 == 0 {
			_, history, _ := strings.Cut(runChaos(t, seed+1+i, actions), "\n") // The first line only names the seed.
			others[history] = true
		}
	}
	if len(others) != 20 {
		t.Errorf("20 other seeds gave %d histories", len(others))
	}
}

// runChaos runs the history of a seed and returns its trace. The edits are applied before it
// starts.
func runChaos(t testing.TB, seed uint64, actions int, edits ...func(*chaosRun)) string {
	t.Helper()
	h := &chaosRun{random: rand.New(rand.NewPCG(seed, 0)), syncPointData: make(map[cairn.SnapshotID]string)}
	h.trace = append(h.trace, fmt.Sprintf("seed %d", seed))
	driverKind := h.random.IntN(3) // 0: ZFS, 1: btrfs, 2: directories
	cannotSeal := driverKind == 2
	h.fleet = newFleetWithPools(t, 3, cairn.FailoverAuto, drivers.CapabilitiesOf(&memoryPool{}), func(m *fleetNode) drivers.Pool {
		m.disk.keepsLiveData = driverKind > 0
		pool := &memoryPool{memoryDisk: m.disk, cannotSeal: cannotSeal, do: m.applyChangeUnlessCrashed}
		if cannotSeal {
			return unsealablePool{pool}
		}
		return pool
	}, h.randomizeShareType)
	h.onPull = func(*fleetNode) { h.checkStandbyExports() }
	for _, m := range h.nodes {
		m.beforeStep = h.maybeWrite
	}
	for _, edit := range edits {
		edit(h)
	}
	h.runRandomActions(actions)
	history := strings.Join(h.trace, "\n")
	if t.Failed() {
		t.Fatalf("history:\n%s", history)
	}
	return history
}

type chaosRun struct {
	*fleet
	random     *rand.Rand
	trace      []string
	count      int
	writeCount int    // Number of client writes.
	lastWrite  string // Newest acknowledged write.
	// minServedSeq is the sequence number of the oldest write that clients may see after a disk
	// restore has lost lastWrite.
	minServedSeq int
	snapshotData map[string]string // Data of each acknowledged snapshot.
	// divergedWrites are acknowledged writes that must survive in a diverged snapshot, which saves
	// a replica's unreplicated data.
	divergedWrites   []string
	deletedSnapshots map[cairn.SnapshotID]bool   // Snapshots that a user has deleted.
	discardedWrites  map[string]bool             // Diverged data that an operator has reviewed and deleted.
	syncPointData    map[cairn.SnapshotID]string // Data of each sync point when the active replica created it.
	staleView        *fsm.View                   // Stale view with which restarted processes begin.
	images           map[cairn.NodeID]map[cairn.ReplicaID]memoryObject
	// restoredSnapshots are the snapshots on restored disks. If a user had deleted one, the cluster
	// state no longer lists it, so it stays on the disk.
	restoredSnapshots map[cairn.SnapshotID]bool
	lastEvent         uint64 // Sequence number of the last event examined.
	// awaitedWrites are the writes that the active replica lost in a disk restore but that a
	// standby still has. Each must reappear.
	awaitedWrites map[string]bool
	hasMoves      bool   // The history includes moves of replicas between nodes.
	hasReverted   bool   // A failover has reverted to a user snapshot.
	finalCheck    func() // Optional extra check at the end of the history.

	retainedSources int // replicas that earlier moves have left in place
}

// randomizeShareType makes standbys readable in half of the histories.
func (h *chaosRun) randomizeShareType(t *cairn.ShareType) {
	if h.random.IntN(2) == 0 {
		t.Replication = cairn.ReplicationReadable
	}
}

func (h *chaosRun) runRandomActions(actions int) {
	h.snapshotData, h.discardedWrites, h.deletedSnapshots = make(map[string]string), make(map[string]bool), make(map[cairn.SnapshotID]bool)
	h.images, h.restoredSnapshots, h.awaitedWrites = make(map[cairn.NodeID]map[cairn.ReplicaID]memoryObject), make(map[cairn.SnapshotID]bool), make(map[string]bool)
	h.advanceOneSyncInterval()
	h.staleView = h.View()
	for range actions {
		h.count++
		if h.random.IntN(4) == 0 {
			h.staleView = h.View()
		}
		h.doRandomAction()
		h.checkInvariants()
		if h.Failed() {
			return
		}
	}
	for _, id := range slices.Sorted(maps.Keys(h.nodes)) {
		h.nodes[id].beforeStep = nil
		h.bringNodeUp(id)
		clear(h.nodes[id].exporter.reading)
		h.nodes[id].viewer.old = nil
	}
	for range 4 {
		h.failOverIfNeeded()
		h.advanceOneSyncInterval()
	}
	for range 3 {
		h.resolveFaultsAsOperator()
	}
	if h.finalCheck != nil {
		h.finalCheck()
	}
	h.checkConverged()
}

func (h *chaosRun) tracef(format string, args ...any) {
	h.trace = append(h.trace, fmt.Sprintf("%3d %x ", h.count, h.View().Digest())+fmt.Sprintf(format, args...))
	if *simSeed != 0 {
		h.trace = append(h.trace, h.describeDisks()...)
	}
}

// describeDisks returns one line per replica, with its data and its snapshots in order.
func (h *chaosRun) describeDisks() (lines []string) {
	v := h.View()
	for r := range v.ReplicasOf(fleetShare) {
		object := h.nodes[r.Node].disk.objects[r.ID]
		line := fmt.Sprintf("    %s %s %s epoch=%d/%d sealed=%t keep=%v kept=%s data=%q", r.ID, r.Role, r.State, r.Epoch, object.Epoch, object.Sealed, r.Want.Keep, r.Have.Kept, object.data)
		for _, id := range slices.SortedFunc(maps.Keys(object.snapshots), func(a, b cairn.SnapshotID) int { return cmp.Compare(object.orders[a], object.orders[b]) }) {
			line += fmt.Sprintf(" %s=%q", id, object.snapshots[id])
		}
		lines = append(lines, line)
	}
	return lines
}

func (h *chaosRun) doRandomAction() {
	if h.hasMoves && h.random.IntN(3) == 0 {
		h.doRandomMoveAction()
		h.failOverIfNeeded()
		return
	}
	id := cairn.NodeID(fmt.Sprint("node-", 1+h.random.IntN(len(h.nodes))))
	switch h.random.IntN(12) {
	case 0, 1, 2:
		h.writeAsClient()
	case 3:
		h.tracef("time passes")
		h.randomlyMarkSyncPointsInUse()
		h.elapsed.Add(int64(defaultInterval))
		h.reconcileAFewTimes()
	case 4:
		to := cairn.ReplicaID(fmt.Sprint("r", 1+h.random.IntN(3)))
		err := h.tryApply(&fsm.PromoteShare{Share: fleetShare, Replica: to, Task: cairn.TaskID(fmt.Sprint("t", h.count))})
		h.tracef("promote %s: %v", to, err)
		h.reconcileAFewTimes()
	case 5:
		h.tracef("%s will crash in mid-step", id)
		h.nodes[id].stepsUntilCrash = 1 + h.random.IntN(4)
		h.reconcileAFewTimes()
		h.takeNodeDown(id)
	case 6:
		h.tracef("%s goes down", id)
		h.takeNodeDown(id)
	case 7:
		h.bringNodeUp(id)
	case 8:
		if h.random.IntN(3) == 0 {
			h.deleteOldestSnapshot()
			return
		}
		snap := cairn.SnapshotID(fmt.Sprint("p", h.count))
		err := h.tryApply(&fsm.CreateSnapshot{Snapshot: cairn.Snapshot{ID: snap, Share: fleetShare, Name: string(snap)}})
		h.tracef("snapshot %s: %v", snap, err)
		h.reconcileAFewTimes()
	case 9:
		h.loseStandbySnapshot(h.nodes[id])
	case 10:
		h.toggleViewLag(h.nodes[id])
	case 11:
		// Skip disk restores after a move or revert. After a move, the disk image might be older
		// than the only replica. After a revert, the image's sync points might be newer than the
		// data that clients see.
		if !h.hasMoves && !h.hasReverted {
			h.backUpOrRestoreDisk(h.nodes[id])
		}
	}
	h.failOverIfNeeded()
}

// reconcileAFewTimes runs a few passes on each node without waiting for convergence. It
// occasionally restarts a process without the cluster noticing.
func (h *chaosRun) reconcileAFewTimes() {
	for range 1 + h.random.IntN(4) {
		for _, id := range slices.Sorted(maps.Keys(h.nodes)) {
			if m := h.nodes[id]; !m.isPartitioned && !m.hasCrashed {
				h.reconcileNode(m)
				if h.random.IntN(16) == 0 && !m.hasCrashed {
					h.tracef("%s restarts", id)
					h.restartWithStaleView(m)
				}
			}
			h.checkInvariants()
		}
	}
}

// deleteOldestSnapshot deletes the oldest user snapshot.
func (h *chaosRun) deleteOldestSnapshot() {
	for snap := range h.View().SnapshotsOf(fleetShare) {
		if !snap.Diverged {
			err := h.tryApply(&fsm.DeleteSnapshot{ID: snap.ID})
			h.tracef("delete snapshot %s: %v", snap.ID, err)
			h.deletedSnapshots[snap.ID] = err == nil
			h.reconcileAFewTimes()
			return
		}
	}
}

// toggleViewLag stops a node from applying the log, or lets it catch up.
func (h *chaosRun) toggleViewLag(m *fleetNode) {
	if m.viewer.old != nil {
		h.tracef("%s catches up", m.id)
		m.viewer.old = nil
		return
	}
	h.tracef("%s stops applying the log", m.id)
	m.viewer.old = h.View()
}

// restartWithStaleView restarts a node's process and runs its first pass with an old view, as after
// loading a Raft snapshot.
func (h *chaosRun) restartWithStaleView(m *fleetNode) {
	h.restartNode(m)
	m.viewer.old, m.isStarting = h.staleView, true
	h.reconcileNode(m)
	m.viewer.old, m.isStarting = nil, false
}

// maybeWrite sometimes writes as a client. It is called between the steps of actors.
func (h *chaosRun) maybeWrite() {
	if h.random.IntN(8) == 0 {
		h.writeAsClient()
	}
}

// loseStandbySnapshot deletes a snapshot from a standby's disk without Cairn's knowledge, and runs
// the standby's actor. It skips lagging nodes. It also skips standbys with diverged data, which
// would need an operator if they lost their common base.
func (h *chaosRun) loseStandbySnapshot(m *fleetNode) {
	v := h.View()
	for r := range v.ReplicasOn(m.id) {
		holds := func(i *cairn.SnapshotInstance) bool {
			snap := v.Snapshot(i.Snapshot) // nil if it was deleted while the node was down
			return snap != nil && snap.Diverged
		}
		instances := slices.Collect(v.InstancesOn(r.ID))
		if r.Role != cairn.RoleStandby || r.Want.Keep != (cairn.Divergence{}) || slices.ContainsFunc(instances, holds) || m.isPartitioned || m.hasCrashed || m.stepsUntilCrash > 0 || m.viewer.old != nil {
			continue
		}
		for _, i := range instances {
			h.tracef("%s loses snapshot %s", r.ID, i.Snapshot)
			m.disk.loseSnapshots(r.ID, matchSnapshot(i.Snapshot))
			h.reconcileNode(m)
			return
		}
	}
}

// writeAsClient writes a new value if a node serves the share.
func (h *chaosRun) writeAsClient() {
	if m := h.writableNode(); m != nil {
		h.markLostWritesRecovered()
		h.writeCount++
		h.lastWrite, h.minServedSeq = fmt.Sprintf("text %d", h.writeCount), 0
		h.tracef("write %q at %s", h.lastWrite, m.id)
		m.setReplicaData(h.View().Share(fleetShare).Active, h.lastWrite)
	}
}

func (h *chaosRun) takeNodeDown(id cairn.NodeID) {
	up := 0
	for _, m := range h.nodes {
		if !m.isPartitioned && m.id != id {
			up++
		}
	}
	if up == 0 || h.nodes[id].isPartitioned {
		return
	}
	h.tracef("%s is down", id)
	h.nodes[id].isPartitioned = true
	h.mustApply(h, &fsm.SetNodeState{Node: id, State: cairn.NodeDown})
}

func (h *chaosRun) bringNodeUp(id cairn.NodeID) {
	m := h.nodes[id]
	h.tracef("%s starts", id)
	m.isPartitioned = false
	h.restartWithStaleView(m)
	h.mustApply(h, &fsm.SetNodeState{Node: id, State: cairn.NodeUp})
	h.reconcileAFewTimes()
}

// failOverIfNeeded acts as the leader: if the active node is down, it promotes the newest in-sync
// standby. Sometimes it acts as an operator instead, and forces a failover to the newest standby
// even if that is out of sync.
func (h *chaosRun) failOverIfNeeded() {
	v := h.View()
	active := v.Replica(v.Share(fleetShare).Active)
	if v.Node(active.Node).State == cairn.NodeUp {
		return
	}
	forced := h.random.IntN(4) == 0
	var best SyncState
	for r := range v.ReplicasOf(fleetShare) {
		m := h.nodes[r.Node]
		if r.ID == active.ID || r.State != cairn.ReplicaInSync && !forced || m.isPartitioned || m.hasCrashed {
			continue
		}
		for _, state := range m.actor.SyncStates(h.Context(), []cairn.ReplicaID{r.ID}) {
			if state.Newest > best.Newest {
				best = state
			}
		}
	}
	if best.Newest == "" {
		return
	}
	object, back := h.nodes[v.Replica(best.Replica).Node].disk.objects[best.Replica], cairn.Divergence{}
	if h.random.IntN(3) == 0 && len(h.images) == 0 { // Revert to a snapshot, as a group failover may.
		for i := range v.InstancesOn(best.Replica) {
			if snap := v.Snapshot(i.Snapshot); snap != nil && i.Have == cairn.Present && snap.Status == cairn.StatusAvailable && !snap.Diverged {
				back = cairn.Divergence{Snapshot: cairn.SnapshotID(fmt.Sprint("newer-", h.count)), Base: snap.ID}
			}
		}
	}
	result, err := h.Apply(h.Context(), fsm.Meta{At: 1}, &fsm.FailoverShares{Failovers: []fsm.Failover{{
		Share: fleetShare, Replica: best.Replica, Epoch: active.Epoch, Snapshot: best.Newest, Keep: cairn.SnapshotID(fmt.Sprint("kept-", h.count)), Forced: forced, Back: back,
	}}})
	h.tracef("%s takes over from %s at %s, revert target %q, forced %v: %v %v", best.Replica, active.ID, best.Newest, back.Base, forced, err, result.Each)
	if result.Each[0] == nil {
		newest := object.snapshots[best.Newest]
		if h.lastWrite != "" && h.lastWrite != newest {
			h.divergedWrites = append(h.divergedWrites, h.lastWrite)
		}
		h.hasReverted = h.hasReverted || back.Base != ""
		if back.Base != "" && newest != "" && newest != object.snapshots[back.Base] {
			h.divergedWrites = append(h.divergedWrites, newest)
		}
		h.lastWrite, h.minServedSeq = "", 0
	}
	h.reconcileAFewTimes()
}

// resolveFaultsAsOperator deletes the snapshots that need an operator's decision: lost ones, and
// diverged ones that block the reseed of a standby. A standby can lose its common base because the
// active replica was itself reseeded.
func (h *chaosRun) resolveFaultsAsOperator() {
	v := h.View()
	for snap := range v.SnapshotsOf(fleetShare) {
		if snap.Fault.Code == cairn.FaultMissing {
			h.tracef("%s is lost, and deleted by an operator: %v", snap.ID, h.tryApply(&fsm.DeleteSnapshot{ID: snap.ID}))
			h.advanceOneSyncInterval()
			h.advanceOneSyncInterval()
		}
	}
	for r := range v.ReplicasOf(fleetShare) {
		if r.State != cairn.ReplicaOutOfSync || !strings.Contains(r.Have.Fault.Message, "delete that one, and Cairn copies the replica again") {
			continue
		}
		for i := range v.InstancesOn(r.ID) {
			if snap := v.Snapshot(i.Snapshot); snap == nil || !snap.Diverged {
				continue
			}
			h.discardedWrites[h.nodes[r.Node].disk.objects[r.ID].snapshots[i.Snapshot]] = true
			// Only log a failed deletion: two replicas can have the same snapshot, so it may
			// already be deleted.
			h.tracef("%s is deleted by an operator: %v", i.Snapshot, h.tryApply(&fsm.DeleteSnapshot{ID: i.Snapshot}))
		}
		h.advanceOneSyncInterval()
		h.advanceOneSyncInterval()
	}
}

func (h *chaosRun) checkInvariants() {
	h.writableNode() // Fails the test if two nodes accept writes.
	h.checkStandbyExports()
	h.markLostWritesRecovered()
	v := h.View()
	if m := h.writableNode(); m != nil {
		switch data := h.replicaData(v.Share(fleetShare).Active); {
		case h.lastWrite != "" && data != h.lastWrite:
			h.Errorf("%s serves %q; the last acknowledged write is %q", m.id, data, h.lastWrite)
		case parseWriteSequenceNumber(data) < h.minServedSeq:
			h.Errorf("%s serves %q; when its disk was restored, it had a sync point of write %d", m.id, data, h.minServedSeq)
		}
	}
	for snap := range v.SnapshotsOf(fleetShare) {
		if snap.Status != cairn.StatusAvailable || snap.Diverged {
			continue
		}
		for i := range v.InstancesOf(snap.ID) {
			r := v.Replica(i.Replica)
			data, there := h.nodes[r.Node].disk.objects[r.ID].snapshots[snap.ID]
			// After a disk restore, a lost snapshot may not be reported yet. The report waits until
			// the active replica is chosen, and until the node is up and has a current view.
			mayBeUnreported := r.Role == cairn.RoleActive && h.writableNode() == nil || h.nodes[r.Node].viewer.old != nil || v.Node(r.Node).State != cairn.NodeUp
			if r.State == cairn.ReplicaOutOfSync || i.Fault.Code == cairn.FaultMissing || !there && mayBeUnreported {
				continue
			}
			if !there {
				h.Errorf("%s is %s and lacks the available snapshot %s", r.ID, r.State, snap.ID)
			} else if known, ok := h.snapshotData[string(snap.ID)]; ok && known != data {
				h.Errorf("snapshot %s is %q on %s and was %q", snap.ID, data, r.ID, known)
			} else {
				h.snapshotData[string(snap.ID)] = data
			}
		}
	}
}

func (h *chaosRun) checkConverged() {
	v := h.View()
	h.Helper()
	active, copies := v.Share(fleetShare).Active, len(slices.Collect(v.ReplicasOf(fleetShare)))
	for r := range v.ReplicasOf(fleetShare) {
		if r.ID != active && r.State != cairn.ReplicaInSync {
			h.Errorf("healed, but %s is %s: wants %+v, has %+v, sync %+v", r.ID, r.State, r.Want, r.Have, h.nodes[r.Node].actor.SyncStates(h.Context(), []cairn.ReplicaID{r.ID}))
		}
		object := h.nodes[r.Node].disk.objects[r.ID]
		points := filterSyncPoints(slices.Collect(maps.Keys(object.snapshots)))
		newest := newestSyncPoint(points)
		// Check the newest sync point only if the share has standbys. A single replica creates no
		// sync points.
		if object.snapshots[newest] != h.replicaData(active) && copies > 1 {
			h.Errorf("healed, but %s has %q at %s and the active one %q", r.ID, object.snapshots[newest], newest, h.replicaData(active))
		}
		for id := range object.snapshots {
			if h.deletedSnapshots[id] && !h.restoredSnapshots[id] {
				h.Errorf("healed, but %s has snapshot %s, which was deleted", r.ID, id)
			}
		}
		if len(points) > 3 {
			h.Errorf("healed, but %s keeps %d sync points", r.ID, len(points))
		}
	}
	h.checkStandbysServeLatestData()
	kept := maps.Clone(h.discardedWrites)
	for snap := range v.SnapshotsOf(fleetShare) {
		for i := range v.InstancesOf(snap.ID) {
			if snap.Diverged {
				kept[h.nodes[v.Replica(i.Replica).Node].disk.objects[i.Replica].snapshots[snap.ID]] = true
			}
		}
	}
	for text := range h.awaitedWrites {
		h.Errorf("%q was acknowledged and on a standby, and is gone", text)
	}
	for _, text := range h.divergedWrites {
		if !kept[text] {
			h.Errorf("%q was acknowledged, and is in no diverged snapshot: %v", text, kept)
		}
	}
	if h.writableNode() == nil {
		h.Error("healed, but no node serves the share")
	}
	if task := v.Task(fleetShare); task.Running() {
		h.Errorf("healed, but task %s is still running", task.Kind)
	}
}
