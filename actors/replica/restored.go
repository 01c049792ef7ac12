package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/fsm"
)

// The pool of an active replica goes back in time when its machine or its disk is restored from an older image. Sync points tell: the active
// replica keeps those that standbys go on from, so a standby whose newest one it lacks has data that the active replica has lost, or that
// the active replica before it had and this one never got.

// Asker asks a node how far standbys on it are.
type Asker interface {
	SyncStates(ctx context.Context, node cairn.NodeID, standbys []cairn.ReplicaID) ([]SyncState, error)
}

// Both are multiplied by Config.Patience.
const (
	// askTimeout bounds a question to a standby's node.
	askTimeout = 500 * time.Millisecond
	// askFor is how long a process that has just started waits for standbys that do not answer. The cluster notices within that time that a
	// node is down, and nobody waits for those.
	askFor = 5 * time.Second
)

// activation keeps an active replica from being served with outdated data.
type activation struct {
	*subject
	points points
	asked  *bool // the standbys have reported whether they have newer data
}

// giveWay lets a standby take over that has newer data, before an active replica is served for the first time since its process started. Later
// nothing is asked: the standby keeps what it has when it finds out.
func (a activation) giveWay(ctx context.Context) error {
	row := a.want.Replica
	_, isServed := a.have.export("")
	gone := !a.have.ready() && row.Have.Presence == cairn.Present
	if a.cfg.Asker == nil || *a.asked || isServed || !gone && !(a.want.serves() && a.want.told()) {
		return nil
	}
	newest, err := a.newestElsewhere(ctx)
	early := a.cfg.Now().Sub(a.started) < askFor*time.Duration(a.cfg.Patience)
	if newest.Replica != "" && (err == nil || !early) {
		err = a.yield(ctx, newest)
	}
	if err != nil && (early || errors.Is(err, cairn.ErrStale)) {
		return err
	}
	if *a.asked = true; err != nil {
		a.cfg.Logger.Warn("it is not certain that no standby has newer data; the share is served anyway", "replica", a.id, "share", row.Share, "error", err)
	}
	return nil
}

// newestElsewhere asks the standbys on nodes that are up, and returns the state of the one that is furthest ahead of this active replica; the
// zero value if none is. The error says that one did not answer. An active replica that has cut a later sync point has been served since it was
// restored, and goes on: clocks only decide here which data is served, not what is kept.
func (a activation) newestElsewhere(ctx context.Context) (best SyncState, err error) {
	newest := cairn.SnapshotID("")
	if a.have.ready() {
		newest = a.have.newestPoint()
	}
	own, _ := ParseSyncPoint(newest)
	for _, standby := range a.want.Standbys {
		node := a.view.Node(standby.Node)
		if standby.Have.Presence != cairn.Present || standby.Want.Presence != cairn.Present || !standby.Corrupt.Healthy() || node == nil || node.State != cairn.NodeUp {
			continue
		}
		state, silent := a.ask(ctx, standby)
		point, _ := ParseSyncPoint(state.Newest)
		switch {
		case silent != nil:
			err = fmt.Errorf("node %s does not say whether it has newer data: %w", node.Name, silent)
		case point.Epoch == a.want.Replica.Epoch && state.Newest > newest && !point.At.Before(own.At):
			best, newest = state, state.Newest
		}
	}
	return best, err
}

func (a activation) ask(ctx context.Context, standby *cairn.Replica) (SyncState, error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout*time.Duration(a.cfg.Patience))
	defer cancel()
	states, err := a.cfg.Asker.SyncStates(ctx, standby.Node, []cairn.ReplicaID{standby.ID})
	switch {
	case err != nil:
		return SyncState{}, err
	case len(states) == 0:
		return SyncState{}, fmt.Errorf("its process has just started: %w", cairn.ErrUnavailable)
	}
	return states[0], nil
}

// yield makes the standby active.
func (a activation) yield(ctx context.Context, to SyncState) error {
	row := a.want.Replica
	c := &fsm.GiveWay{Node: a.cfg.Node, To: fsm.Failover{Share: row.Share, Replica: to.Replica, Epoch: row.Epoch, Snapshot: to.Newest}}
	if a.have.ready() {
		c.To.Keep = keepID(a.id, to.Newest+"@older") // when that one has come here, it may have to be kept as well
	}
	if err := a.propose(ctx, c); err != nil {
		return fmt.Errorf("replica %s has newer data and cannot take over: %w", to.Replica, err)
	}
	a.cfg.Logger.Warn("this node went back to older data, as after a restore from a backup; a standby with newer data takes over",
		"replica", a.id, "share", row.Share, "standby", to.Replica, "sync_point", to.Newest)
	return fmt.Errorf("replica %s has newer data: %w", to.Replica, cairn.ErrStale) // the next plan is that of a standby
}
