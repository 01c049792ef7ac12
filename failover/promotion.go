package failover

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// callOff ends planned promotions that have kept a share from being written to for too long.
func (t *term) callOff(ctx context.Context, view *fsm.View) {
	for _, p := range t.watch.running() {
		share, task := view.Share(p.task.Share), view.Task(p.task.Share)
		if share == nil || !task.Running() || task.ID != p.task.ID || task.Replica != p.task.Replica {
			continue
		}
		limit := t.Timing.Promotion
		if share.Active == task.Replica {
			if !view.CanRollBack(task) {
				continue
			}
			if !task.Fault.Healthy() { // leaves time for the rollback
				limit /= 4
			}
		}
		if time.Since(p.seen) < limit {
			continue
		}
		stop := &fsm.StopTask{Share: share.ID, Task: task.ID}
		if view.CommandVersion() >= fsm.OverdueVersion {
			stop.Overdue = int64(limit)
		}
		result, err := t.propose(ctx, stop)
		switch {
		case err != nil:
			return // the next pass reads what has become of it
		case result.Err != nil:
			t.Logger.Warn("promotion: is overdue and was not called off", "share", share.ID, "error", result.Err)
		default:
			t.Logger.Warn("promotion: called off, because it was not done in "+limit.String(), "share", share.ID, "replica", task.Replica)
		}
	}
}

// drain moves active replicas away from nodes that are draining, a few at a time, and adds to found why one does not move. What has no other
// replica is copied.
func (t *term) drain(ctx context.Context, view *fsm.View, found map[cairn.ShareID]reason, copies *int) {
	running := len(t.watch.running())
	load := make(leaders)
	shares := leaving(view)
	standbys := t.askStandbys(ctx, view, shares)
	for _, share := range shares {
		if from := view.Replica(share.Active); moves(view, from) != nil || len(standbys[share.ID]) == 0 {
			why, err := t.carry(ctx, view, from, "its node is draining", copies)
			if err != nil {
				found[share.ID] = undecided(err)
				return
			}
			if why != (reason{}) {
				found[share.ID] = why
			}
			continue
		}
		to, why := t.successor(view, share, standbys[share.ID], load)
		switch {
		case to == nil:
			found[share.ID] = why
			continue
		case running >= promotionsAtOnce:
			found[share.ID] = reason{text: fmt.Sprintf("its node is draining, and it waits for its turn: %d shares move at a time", promotionsAtOnce)}
			continue
		}
		why, err := t.promote(ctx, view, share, to)
		switch {
		case err != nil:
			found[share.ID] = undecided(err)
			return // the next pass reads what has become of it
		case why != reason{}:
			found[share.ID] = why
		default:
			running++
			load[to.node.ID] = load.of(view, to.node.ID) + 1
		}
	}
}

// askStandbys returns the standbys of the shares, with the obstacles that their nodes report. Only
// pools without live snapshots copy data to take over, so the nodes of others are not queried. A
// pass queries a bounded number: a promotion that meets an obstacle anyway is called off at once.
func (t *term) askStandbys(ctx context.Context, view *fsm.View, shares []*cairn.Share) map[cairn.ShareID][]standby {
	all := make(map[cairn.ShareID][]standby)
	var asked []*standby
	for _, share := range shares {
		standbys := standbysOf(view, share)
		all[share.ID] = standbys
		for i := range standbys {
			if s := &standbys[i]; len(asked) < askedTogether && s.ready() && !slices.Contains(view.Pool(s.row.Pool).Capabilities, cairn.CapLiveSnapshot) {
				asked = append(asked, s)
			}
		}
	}
	ask(ctx, t.Config, asked)
	return all
}

// leaving returns the shares that are served by nodes that are draining. Of a node that is down failOver takes care.
func leaving(view *fsm.View) (shares []*cairn.Share) {
	for node := range view.Nodes() {
		if !node.Draining || node.State != cairn.NodeUp {
			continue
		}
		for row := range view.ReplicasOn(node.ID) {
			share := view.Share(row.Share)
			if share.Active == row.ID && !share.Deleted() && heir(view, share.ID) == "" {
				shares = append(shares, share)
			}
		}
	}
	return shares
}

// promote starts a planned promotion, or says why the state machine refuses it. An error means that nothing is known to have
// been decided.
func (t *term) promote(ctx context.Context, view *fsm.View, share *cairn.Share, to *standby) (why reason, err error) {
	from := view.Replica(share.Active)
	next := attempt{share, view.Task(share.ID), from, to.row, view.Node(from.Node), to.node, "", view.Type(share.Type)}
	if old := t.reasons.of(share.ID); old.refused.is(next) {
		return old, nil
	}
	result, err := t.propose(ctx, &fsm.PromoteShare{Share: share.ID, Replica: to.row.ID, Task: cairn.TaskID(newID())})
	if err == nil && result.Err != nil {
		why = reason{cause: "refused", text: "refused: " + result.Err.Error(), refused: next}
	}
	return why, err
}

// successor chooses who serves a share whose node is draining, or says why nobody can. All that are in sync end with the
// same data, so the one whose node serves the fewest shares is the best.
func (t *term) successor(view *fsm.View, share *cairn.Share, standbys []standby, load leaders) (*standby, reason) {
	task := view.Task(share.ID)
	tried, left := t.watch.restOf(share.ID)
	switch {
	case share.Status != cairn.StatusAvailable:
		return nil, draining("not available yet", fmt.Sprintf("it is %s", share.Status))
	case task.Running():
		return nil, draining("another task runs", fmt.Sprintf("task %s (%s) is running", task.ID, task.Kind))
	case left > 0:
		return nil, draining("a promotion was called off", fmt.Sprintf(
			"its last promotion was called off; it is left alone for another %s", left.Round(time.Second)))
	}
	candidates := slices.DeleteFunc(slices.Clone(standbys), func(s standby) bool { return !s.ready() || s.node.Draining })
	if len(candidates) == 0 {
		return nil, draining("no replica can take over", "no replica can take over: "+conditions(standbys, "is draining, too"))
	}
	best := slices.MinFunc(candidates, func(a, b standby) int {
		return cmp.Or(
			last(a.row.ID == tried, b.row.ID == tried),
			cmp.Compare(load.of(view, a.node.ID), load.of(view, b.node.ID)),
			cmp.Compare(a.row.ID, b.row.ID),
		)
	})
	return &best, reason{}
}

func draining(cause, text string) reason {
	return reason{cause: "node is draining: " + cause, text: "its node is draining, and " + text}
}

// last orders what is true behind what is not.
func last(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}

// heir is the replica that a running promotion makes active; "" if there is none.
func heir(view *fsm.View, share cairn.ShareID) cairn.ReplicaID {
	if task := view.Task(share); task.Running() && task.Kind == cairn.TaskPromote {
		return task.Replica
	}
	return ""
}

// leaders counts the shares that nodes serve, or soon will. It is filled when it is asked.
type leaders map[cairn.NodeID]int

func (l leaders) of(view *fsm.View, node cairn.NodeID) int {
	n, known := l[node]
	if !known {
		for row := range view.ReplicasOn(node) {
			if row.Role == cairn.RoleActive || heir(view, row.Share) == row.ID {
				n++
			}
		}
		l[node] = n
	}
	return n
}
