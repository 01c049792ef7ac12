package replica

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors/share"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
	"github.com/cairn-storage/cairn/fsm"
)

// newShareActor returns the share actor of a node, which advances moves.
func (f *fleet) newShareActor(m *fleetNode) *share.Actor {
	return &share.Actor{Node: m.id, Viewer: m.viewer, Applier: moveCheckingApplier{f}, ConfirmSurvivors: f.confirmSurvivors, CanVerify: f.canVerify, Now: f.now, NewID: func() string { return fmt.Sprint("minted-", f.index) }}
}

// moveCheckingApplier checks the disks when a move starts to delete its source. The target must
// exist and have every acknowledged snapshot.
type moveCheckingApplier struct{ *fleet }

func (w moveCheckingApplier) Apply(ctx context.Context, meta fsm.Meta, c fsm.Command) (fsm.Result, error) {
	before := w.View()
	result, err := w.testState.Apply(ctx, meta, c)
	if _, ok := c.(*fsm.AdvanceMove); !ok || result.Err != nil || err != nil {
		return result, err
	}
	v := w.View()
	move := v.Move(fleetShare)
	// After its move, the command may discard a replica that an earlier one has replaced.
	from, to := before.Replica(move.From), v.Replica(move.To)
	if from == nil || v.Replica(from.ID).Want.Presence == cairn.Present {
		return result, err
	}
	object, statErr := w.nodes[to.Node].pool.Stat(context.WithoutCancel(ctx), to.ID)
	if w.nodes[to.Node].hasCrashed {
		return result, err // A crashed node cannot be inspected.
	}
	if statErr != nil || to.State == cairn.ReplicaOutOfSync {
		w.Errorf("source %s is being deleted, but target %s is %s: %v", move.From, move.To, to.State, statErr)
	}
	for snap := range v.SnapshotsOf(fleetShare) {
		has := slices.ContainsFunc(object.Snapshots, func(s drivers.SnapshotObject) bool { return s.ID == snap.ID && s.Ready })
		if !has && snap.Status == cairn.StatusAvailable && !snap.Diverged {
			w.Errorf("source %s is being deleted, but target %s lacks snapshot %s", move.From, move.To, snap.ID)
		}
	}
	return result, err
}

// TestMovesSurviveRandomFaults extends TestReplicasSurviveRandomFaults with moves between nodes,
// for shares with one and with three replicas. The same invariants must hold, and the number of
// complete replicas must not change.
func TestMovesSurviveRandomFaults(t *testing.T) {
	t.Parallel()
	if *simSeed != 0 {
		t.Logf("history:\n%s", runChaosWithMoves(t, *simSeed, 50))
		return
	}
	const runs = 60
	first := testseed.Get(t)
	t.Logf("seeds %d and the %d after it", first, runs-1)
	for i := range uint64(runs) {
		runChaosWithMoves(t, first+i, 50)
	}
}

func runChaosWithMoves(t testing.TB, seed uint64, actions int) string {
	t.Helper()
	copies, ended := 3, 0
	history := runChaos(t, seed, actions, func(h *chaosRun) {
		h.hasMoves = true
		h.addNode("node-4", drivers.CapabilitiesOf(&memoryPool{}))
		h.nodes["node-4"].disk.keepsLiveData = h.nodes["node-1"].disk.keepsLiveData
		if h.random.IntN(2) == 0 {
			copies = 1
			h.mustApply(h, &fsm.RemoveReplica{Replica: "r2"})
			h.mustApply(h, &fsm.RemoveReplica{Replica: "r3"})
			h.reconcileAllUntilStable()
		}
		h.finalCheck = func() {
			h.advancePastMoveCooldown()
			h.deleteSnapshotsBlockingMove()
			if move := h.View().Move(fleetShare); move.Running() {
				if !move.Held {
					h.Errorf("healed, but the move is %s: %v; task %+v", h.View().StepOf(move), h.View().CheckMoveCanAdvance(move), h.View().Task(fleetShare))
				}
				// A move that is paused before its cutover has both its source and its target, so
				// expect one extra replica.
				ended++
			}
			// A retained source is discarded once it is known to have no unique data.
			v := h.View()
			retained := h.retainedSources + sourcesRetainedByLastMove(v)
			if n := len(slices.Collect(v.ReplicasOf(fleetShare))); n < copies+ended || n > copies+ended+retained {
				h.Errorf("healed, but there are %d copies, want %d and up to %d retained ones", n, copies+ended, retained)
			}
			if surplus := v.SurplusStandby(v.Share(fleetShare)); surplus != nil {
				h.Errorf("healed, but %s is surplus", surplus.ID)
			}
		}
	})
	return history
}

// sourcesRetainedByLastMove returns 1 if the last move has ended without its unreachable source,
// which stays because it may have unique data. Otherwise it returns 0.
func sourcesRetainedByLastMove(v *fsm.View) int {
	stays := func(id cairn.ReplicaID) bool {
		return v.Replica(id) != nil && v.Replica(id).Want.Presence == cairn.Present
	}
	if move := v.Move(fleetShare); move != nil && move.Lost && move.State == cairn.TaskSucceeded && stays(move.From) && stays(move.To) {
		return 1
	}
	return 0
}

// advancePastMoveCooldown advances the clock past the cooldown of a move whose promotion was rolled
// back.
func (h *chaosRun) advancePastMoveCooldown() {
	if move := h.View().Move(fleetShare); move.Running() && h.View().MoveCooldownEnd(move) > h.now().UnixNano() {
		h.elapsed.Add(h.View().MoveCooldownEnd(move) - h.now().UnixNano())
		for range 4 {
			h.advanceOneSyncInterval()
		}
	}
}

// deleteSnapshotsBlockingMove acts as an operator who reviews and deletes the diverged snapshots of
// a move's source, which block the move.
func (h *chaosRun) deleteSnapshotsBlockingMove() {
	v := h.View()
	move := v.Move(fleetShare)
	if !move.Running() || !errors.Is(v.CheckMoveCanAdvance(move), cairn.ErrInUse) {
		return
	}
	for i := range v.InstancesOn(move.From) {
		if snap := v.Snapshot(i.Snapshot); snap != nil && snap.Diverged {
			h.discardedWrites[h.nodes[v.Replica(move.From).Node].disk.objects[move.From].snapshots[i.Snapshot]] = true
			h.tracef("an operator reviews and deletes %s: %v", i.Snapshot, h.tryApply(&fsm.DeleteSnapshot{ID: i.Snapshot}))
		}
	}
	h.advanceOneSyncInterval()
	h.advanceOneSyncInterval()
}

// doRandomMoveAction starts a move to a node without a replica. If a move is running, it may cancel
// it or cut it over instead.
func (h *chaosRun) doRandomMoveAction() {
	v := h.View()
	if move := v.Move(fleetShare); move.Running() {
		switch h.random.IntN(5) {
		case 0:
			h.tracef("cancel move %s: %v", move.ID, h.tryApply(&fsm.StopTask{Share: fleetShare, Task: move.ID}))
		case 1:
			h.tracef("cut over %s: %v", move.ID, h.tryApply(&fsm.CutOver{Share: fleetShare, Move: move.ID}))
		}
		h.reconcileAFewTimes()
		return
	}
	var rows []*cairn.Replica
	free := slices.Sorted(maps.Keys(h.nodes))
	for r := range v.ReplicasOf(fleetShare) {
		rows = append(rows, r)
		free = slices.DeleteFunc(free, func(id cairn.NodeID) bool { return id == r.Node })
	}
	if len(free) == 0 {
		return
	}
	from := rows[h.random.IntN(len(rows))]
	to := fsm.Placement{ID: cairn.ReplicaID(fmt.Sprint("r", 10+h.count)), Pool: cairn.MakePoolID(free[h.random.IntN(len(free))], "data")}
	err := h.tryApply(&fsm.MoveShare{Share: fleetShare, Task: cairn.TaskID(fmt.Sprint("m", h.count)), From: from.ID, To: to, Held: h.random.IntN(4) == 0})
	h.tracef("move %s to %s as %s: %v", from.ID, to.Pool, to.ID, err)
	if err == nil {
		h.retainedSources += sourcesRetainedByLastMove(v)
	}
	h.reconcileAFewTimes()
}
