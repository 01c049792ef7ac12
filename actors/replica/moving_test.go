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

// mover is the actor of shares on a node.
func (f *fleet) mover(m *member) *share.Actor {
	return &share.Actor{Node: m.id, Viewer: m.viewer, Applier: witness{f}, Now: f.now, NewID: func() string { return fmt.Sprint("minted-", f.index) }}
}

// witness looks at the disks when the old copy of a move may go: the new one is there, with every snapshot that somebody was told of.
type witness struct{ *fleet }

func (w witness) Apply(ctx context.Context, meta fsm.Meta, c fsm.Command) (fsm.Result, error) {
	result, err := w.state.Apply(ctx, meta, c)
	v := w.View()
	move := v.Move(fleetShare)
	if _, ok := c.(*fsm.AdvanceMove); !ok || result.Err != nil || err != nil || v.Replica(move.From).Want.Presence == cairn.Present {
		return result, err
	}
	to := v.Replica(move.To)
	object, statErr := w.nodes[to.Node].pool.Stat(context.WithoutCancel(ctx), to.ID)
	if w.nodes[to.Node].dead {
		return result, err // and starts again
	}
	if statErr != nil || to.State == cairn.ReplicaOutOfSync {
		w.Errorf("%s may go, but %s is %s: %v", move.From, move.To, to.State, statErr)
	}
	for snap := range v.SnapshotsOf(fleetShare) {
		has := slices.ContainsFunc(object.Snapshots, func(s drivers.SnapshotObject) bool { return s.ID == snap.ID && s.Ready })
		if !has && snap.Status == cairn.StatusAvailable && !snap.Diverged {
			w.Errorf("%s may go, but %s lacks snapshot %s", move.From, move.To, snap.ID)
		}
	}
	return result, err
}

// TestMovesThroughEverything is TestReplicasThroughEverything with copies that move from node to node, of shares with one copy and with three. The
// same must hold, and there are as many complete copies at the end as before.
func TestMovesThroughEverything(t *testing.T) {
	if *simSeed != 0 {
		t.Logf("history:\n%s", playMoves(t, *simSeed, 50))
		return
	}
	const runs = 60
	first := testseed.Get(t)
	t.Logf("seeds %d and the %d after it", first, runs-1)
	for i := range uint64(runs) {
		playMoves(t, first+i, 50)
	}
}

func playMoves(t testing.TB, seed uint64, actions int) string {
	t.Helper()
	copies, ended := 3, 0
	history := playHavoc(t, seed, actions, func(h *havoc) {
		h.moves = true
		h.enlist("node-4", drivers.CapabilitiesOf(&memoryPool{}))
		h.nodes["node-4"].disk.aside = h.nodes["node-1"].disk.aside
		if h.random.IntN(2) == 0 {
			copies = 1
			h.must(h, &fsm.RemoveReplica{Replica: "r2"})
			h.must(h, &fsm.RemoveReplica{Replica: "r3"})
			h.settle()
		}
		h.finish = func() {
			h.awaitCooldown()
			h.discard()
			if move := h.View().Move(fleetShare); move.Running() {
				if !move.Held {
					h.Errorf("healed, but the move is %s: %v; task %+v", h.View().StepOf(move), h.View().MoveWaits(move), h.View().Task(fleetShare))
				}
				ended++ // one copy more
			}
			if n := len(slices.Collect(h.View().ReplicasOf(fleetShare))); n != copies+ended {
				h.Errorf("healed, but there are %d copies, want %d", n, copies+ended)
			}
		}
	})
	return history
}

// awaitCooldown lets a move continue whose promotion was rolled back.
func (h *havoc) awaitCooldown() {
	if move := h.View().Move(fleetShare); move.Running() && h.View().MoveRests(move) > h.now().UnixNano() {
		h.elapsed.Add(h.View().MoveRests(move) - h.now().UnixNano())
		for range 4 {
			h.wait()
		}
	}
}

// discard is an operator's who has seen what the old copy of a move has alone. The move waits for that.
func (h *havoc) discard() {
	v := h.View()
	move := v.Move(fleetShare)
	if !move.Running() || !errors.Is(v.MoveWaits(move), cairn.ErrInUse) {
		return
	}
	for i := range v.InstancesOn(move.From) {
		if v.Snapshot(i.Snapshot).Diverged {
			h.seen[h.nodes[v.Replica(move.From).Node].disk.objects[move.From].snapshots[i.Snapshot]] = true
			h.note("%s is seen, and deleted: %v", i.Snapshot, h.try(&fsm.DeleteSnapshot{ID: i.Snapshot}))
		}
	}
	h.wait()
	h.wait()
}

// move begins a move to a node without a copy, or calls a running one off, or lets it go on.
func (h *havoc) move() {
	v := h.View()
	if move := v.Move(fleetShare); move.Running() {
		switch h.random.IntN(5) {
		case 0:
			h.note("cancel move %s: %v", move.ID, h.try(&fsm.StopTask{Share: fleetShare, Task: move.ID}))
		case 1:
			h.note("cut over %s: %v", move.ID, h.try(&fsm.CutOver{Share: fleetShare, Move: move.ID}))
		}
		h.rounds()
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
	err := h.try(&fsm.MoveShare{Share: fleetShare, Task: cairn.TaskID(fmt.Sprint("m", h.count)), From: from.ID, To: to, Held: h.random.IntN(4) == 0})
	h.note("move %s to %s as %s: %v", from.ID, to.Pool, to.ID, err)
	h.rounds()
}
