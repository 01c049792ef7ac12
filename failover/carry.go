package failover

import (
	"context"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// movesAtOnce is how many shares are copied at a time because their nodes are draining or down: each takes what a disk and the network can give.
const movesAtOnce = 2

// Placer chooses pools.
type Placer interface {
	// PlaceMove chooses a pool on another node for a copy of a share, or says why there is none.
	PlaceMove(view *fsm.View, share *cairn.Share, from *cairn.Replica) (cairn.PoolID, error)
	// PlaceNew chooses another pool for a share that cannot be made where it was placed.
	PlaceNew(view *fsm.View, share *cairn.Share) (cairn.PoolID, error)
}

// copying counts the moves that run and wait for nobody.
func copying(view *fsm.View) (n int) {
	for move := range view.Moves("") {
		if move.Running() && !move.Held && view.StepOf(move) == fsm.MoveCopies {
			n++
		}
	}
	return n
}

// moves returns the running move of a copy, nil if there is none. It needs no help.
func moves(view *fsm.View, from *cairn.Replica) *cairn.Move {
	if move := view.Move(from.Share); move.Running() && move.From == from.ID {
		return move
	}
	return nil
}

// carry begins to move a copy away from a node that it cannot stay on, or says why it does not. because is why it cannot, as in "its node is
// draining". An error means that nothing is known to have been decided.
func (t *term) carry(ctx context.Context, view *fsm.View, from *cairn.Replica, because string, running *int) (why reason, err error) {
	share := view.Share(from.Share)
	if move := moves(view, from); move != nil {
		node, pool := move.Target.Split()
		return reason{text: fmt.Sprintf("%s, and it moves to pool %s/%s: %s", because, view.Node(node).Name, pool, view.StepOf(move))}, nil
	}
	waits := func(cause, text string) (reason, error) {
		return reason{cause: because + ": " + cause, text: because + ", and " + text}, nil
	}
	next := attempt{share: share, task: view.Task(share.ID), from: from, fromNode: view.Node(from.Node), withinPolicy: view.Type(share.Type)}
	switch task := next.task; {
	case view.CommandVersion() < fsm.Version(&fsm.MoveShare{}):
		return waits("no other replica", "it has no other replica: add one, or delete it")
	case share.Status != cairn.StatusAvailable:
		return waits("not available yet", fmt.Sprintf("it is %s", share.Status))
	case task.Running():
		return waits("another task runs", fmt.Sprintf("task %s (%s) is running", task.ID, task.Kind))
	case view.Move(share.ID).Running():
		return waits("another replica moves", "another replica of it is moving")
	case *running >= movesAtOnce:
		return reason{text: fmt.Sprintf("%s, and it waits for its turn: %d shares are copied at a time", because, movesAtOnce)}, nil
	}
	if old := t.reasons.of(share.ID); old.refused.is(next) {
		return old, nil
	}
	pool, err := t.Placer.PlaceMove(view, share, from)
	if err != nil {
		return waits("no pool fits the replica", err.Error())
	}
	result, err := t.propose(ctx, &fsm.MoveShare{
		Share: share.ID, Task: cairn.TaskID(newID()), From: from.ID, To: fsm.Placement{ID: cairn.ReplicaID(newID()), Pool: pool}, Lost: share.Active != from.ID,
	})
	switch {
	case err != nil:
		return reason{}, err
	case result.Err != nil:
		return reason{cause: "refused", text: "refused: " + result.Err.Error(), refused: next}, nil
	}
	*running++
	return reason{}, nil
}

// rebuild makes standbys anew whose nodes have been down for as long as their type says. This leader counts from when it has first seen that, so after a
// change of leader it takes longer.
func (t *term) rebuild(ctx context.Context, view *fsm.View, found map[cairn.ShareID]reason, running *int) {
	for node := range view.Nodes() {
		if node.State != cairn.NodeDown {
			continue
		}
		gone := time.Since(t.watch.lastWrite(node.ID))
		for row := range view.ReplicasOn(node.ID) {
			share := view.Share(row.Share)
			after := time.Duration(view.Type(share.Type).RebuildAfter)
			if share.Deleted() || after == 0 || gone < after || share.Active == row.ID || row.Want.Presence != cairn.Present || found[share.ID] != (reason{}) {
				continue
			}
			if last := view.Move(share.ID); last != nil && last.From == row.ID && last.State == cairn.TaskSucceeded {
				continue // it was made anew, and the old copy stays for what no other one has
			}
			why, err := t.carry(ctx, view, row, "node "+node.Name+", which has a replica, is down", running)
			if err != nil {
				found[share.ID] = undecided(err)
				return // the next pass reads what has become of it
			}
			if why != (reason{}) {
				found[share.ID] = why
			}
		}
	}
}
