package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/google/uuid"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// The pool of an active replica goes back in time when its machine or its disk is restored from an older image. Sync points tell: the active
// replica keeps those that standbys go on from, so a standby whose newest one it lacks has data that the active replica has lost, or that
// the active replica before it had and this one never got.

// Asker asks a node how far standbys on it are.
type Asker interface {
	SyncStates(ctx context.Context, node cairn.NodeID, standbys []cairn.ReplicaID) ([]SyncState, error)
}

// errNewer ends a stream that would replace data which the active replica lacks.
var errNewer = errors.New("has data that the active replica lacks")

// ahead returns the newest sync point of the standby if the active replica lacks it, else "".
func (p *pass) ahead(object drivers.Object, offer Offer) cairn.SnapshotID {
	newest := newestSyncPoint(inOrder(object.Snapshots))
	if !object.Ready || slices.Contains(offer.Keep, newest) {
		return ""
	}
	return newest
}

// keepID names the snapshot that keeps the data of a replica as of a sync point. It is always the same one, so the replica's row tells
// whether that has been done, also when a user has deleted the snapshot since.
func keepID(id cairn.ReplicaID, point cairn.SnapshotID) cairn.SnapshotID {
	return cairn.SnapshotID(uuid.NewSHA1(uuid.NameSpaceOID, []byte(string(id)+"@"+string(point))).String())
}

// mustKeep reports whether the standby has to keep its data before it follows the active replica. What it has put aside is on record until it is
// in sync again. One that was active until then has put aside what it wrote, and with it all older sync points, but not what it has received since.
// Nothing that is older than the base of the offer is missing there.
func (p *pass) mustKeep(object drivers.Object, offer Offer) bool {
	row, newest := p.want.Replica, p.ahead(object, offer)
	if !slices.Contains(laterThan(object, offer.Base), newest) || row.Have.Kept == keepID(p.id, newest) {
		return false
	}
	point, _ := ParseSyncPoint(newest)
	since := orderOf(object, row.Have.Kept) > 0 && orderOf(object, newest) > orderOf(object, row.Have.Kept)
	return !row.Have.Diverged || point.Epoch == row.Epoch || since
}

// orderOf is the order of a snapshot of the object; 0 if it is not there.
func orderOf(object drivers.Object, id cairn.SnapshotID) uint64 {
	at := slices.IndexFunc(object.Snapshots, func(s drivers.SnapshotObject) bool { return s.ID == id })
	if at < 0 {
		return 0
	}
	return object.Snapshots[at].Order
}

// overshoots reports whether the standby has a sync point that the active replica lacks and that is newer than all of that one's. As long as it is
// there, the standby seems to be ahead.
func (p *pass) overshoots(object drivers.Object, offer Offer) bool {
	return offer.Newest != "" && p.ahead(object, offer) > offer.Newest
}

// precedes reports whether what is offered is older than a sync point that both have. Not every driver refuses to receive that, and a snapshot
// in the wrong place would have to go again with the next offer.
func (p *pass) precedes(object drivers.Object, offer Offer) bool {
	return slices.ContainsFunc(laterThan(object, offer.Base), func(id cairn.SnapshotID) bool { return slices.Contains(offer.Keep, id) })
}

// goBack takes the standby to the base of an offer.
func (p *pass) goBack(ctx context.Context, object drivers.Object, offer Offer) error {
	if p.rewinds(object, offer) {
		return p.rewind(ctx, object, offer)
	}
	return p.rollBack(ctx, object, offer.Base, errRewind)
}

// putAside asks the state machine to have the standby's data kept. The next plan does it. Where nothing was written since the base, the sync points
// that the active replica lacks say nothing new.
func (p *pass) putAside(ctx context.Context, object drivers.Object, offer Offer) error {
	newest := p.ahead(object, offer)
	if err := p.catchUp(ctx, newest); err != nil {
		return fmt.Errorf("keep what the active replica lacks: %w", err)
	}
	if differs, err := p.differs(ctx, offer.Base); err != nil || !differs {
		return cmp.Or(err, p.goBack(ctx, object, offer))
	}
	p.cfg.Logger.Warn("standby has data that the active replica lacks, and keeps it before it follows",
		"replica", p.id, "share", p.want.Share.ID, "node", p.want.ActiveNode, "sync_point", newest)
	return p.keep(ctx, cairn.Keep{Snapshot: keepID(p.id, newest), Base: offer.Base})
}

// differs reports whether the replica's data may be another than that of a snapshot of it; "" is none.
func (p *pass) differs(ctx context.Context, snap cairn.SnapshotID) (bool, error) {
	sender, tells := p.pools()[p.want.Replica.Pool].(drivers.Sender)
	if !tells || snap == "" {
		return true, nil
	}
	changed, err := sender.Changed(ctx, p.id, snap)
	return changed > 0, err
}

// keepStrayed keeps what is in no snapshot of a standby that is not sealed: then its disk is as it was when the replica was active, before it
// was sealed or what it had written was put aside. The newer disk may have been the only one that had this in a sync point.
func (p *pass) keepStrayed(ctx context.Context) error {
	row := p.want.Replica
	if row.Role != cairn.RoleStandby || row.Want.Keep != (cairn.Keep{}) {
		return nil
	}
	newest := newestSyncPoint(inOrder(p.have.Object.Snapshots))
	if differs, err := p.differs(ctx, newest); err != nil || !differs {
		return err
	}
	return p.keep(ctx, cairn.Keep{Snapshot: p.strayID(newest)})
}

// strayID names the snapshot that keeps what is in none of a replica's own. Another image may have other data after the same sync point. The generation
// rises with each wish.
func (p *pass) strayID(newest cairn.SnapshotID) cairn.SnapshotID {
	return keepID(p.id, cairn.SnapshotID(fmt.Sprintf("%s+%d", newest, p.want.Replica.Generation)))
}

// keep has the state machine wish for it; the next plan is by that.
func (p *pass) keep(ctx context.Context, what cairn.Keep) error {
	err := p.propose(ctx, &fsm.PutAside{Node: p.cfg.Node, Replica: p.id, Epoch: p.want.Replica.Epoch, Keep: what})
	if err != nil {
		return fmt.Errorf("keep what the active replica lacks: %w", err)
	}
	return fmt.Errorf("%w: %w", errNewer, cairn.ErrStale)
}

// catchUp makes the standby's own data equal to what it has received last.
func (p *pass) catchUp(ctx context.Context, newest cairn.SnapshotID) error {
	row := p.want.Replica
	pool := p.pools()[row.Pool]
	receiver, receives := pool.(drivers.Receiver)
	reverter, reverts := pool.(drivers.Reverter)
	if !receives || !reverts {
		return fmt.Errorf("pool %s: cannot revert: %w", row.Pool, cairn.ErrNotSupported)
	}
	if err := receiver.Abandon(ctx, p.id, row.Epoch); err != nil && !errors.Is(err, cairn.ErrNotFound) {
		return err
	}
	if differs, err := p.differs(ctx, newest); err != nil || !differs {
		return err
	}
	return reverter.Revert(ctx, p.id, row.Epoch, newest)
}

func (a *Actor) propose(ctx context.Context, c fsm.Command) error {
	ctx, cancel := context.WithTimeout(ctx, a.cfg.StepTimeout)
	defer cancel()
	meta := fsm.Meta{At: a.cfg.Now().UnixNano(), Actor: "node/" + string(a.cfg.Node)}
	result, err := a.cfg.Applier.Apply(ctx, meta, c)
	return cmp.Or(err, result.Err)
}

// Both are multiplied by Config.Patience.
const (
	// askTimeout bounds a question to a standby's node.
	askTimeout = 500 * time.Millisecond
	// askFor is how long a process that has just started waits for standbys that do not answer. The cluster notices within that time that a
	// node is down, and nobody waits for those.
	askFor = 5 * time.Second
)

// giveWay lets a standby take over that has newer data, before an active replica is served for the first time since its process started. Later
// nothing is asked: the standby keeps what it has when it finds out.
func (p *pass) giveWay(ctx context.Context) error {
	row := p.want.Replica
	_, isServed := p.have.export("")
	gone := !p.have.ready() && row.Have.Presence == cairn.Present
	if p.cfg.Asker == nil || p.asked || isServed || !gone && !(p.want.serves() && p.want.told()) {
		return nil
	}
	newest, err := p.newestElsewhere(ctx)
	early := p.cfg.Now().Sub(p.started) < askFor*time.Duration(p.cfg.Patience)
	if newest.Replica != "" && (err == nil || !early) {
		err = p.yield(ctx, newest)
	}
	if err != nil && (early || errors.Is(err, cairn.ErrStale)) {
		return err
	}
	if p.asked = true; err != nil {
		p.cfg.Logger.Warn("it is not certain that no standby has newer data; the share is served anyway", "replica", p.id, "share", row.Share, "error", err)
	}
	return nil
}

// newestElsewhere asks the standbys on nodes that are up, and returns the state of the one that is furthest ahead of this active replica; the
// zero value if none is. The error says that one did not answer. An active replica that has cut a later sync point has been served since it was
// restored, and goes on: clocks only decide here which data is served, not what is kept.
func (p *pass) newestElsewhere(ctx context.Context) (best SyncState, err error) {
	newest := cairn.SnapshotID("")
	if p.have.ready() {
		newest = newestSyncPoint(inOrder(p.have.Object.Snapshots))
	}
	own, _ := ParseSyncPoint(newest)
	for _, standby := range p.want.Standbys {
		node := p.view.Node(standby.Node)
		if standby.Have.Presence != cairn.Present || standby.Want.Presence != cairn.Present || !standby.Corrupt.Healthy() || node == nil || node.State != cairn.NodeUp {
			continue
		}
		state, silent := p.ask(ctx, standby)
		point, _ := ParseSyncPoint(state.Newest)
		switch {
		case silent != nil:
			err = fmt.Errorf("node %s does not say whether it has newer data: %w", node.Name, silent)
		case point.Epoch == p.want.Replica.Epoch && state.Newest > newest && !point.At.Before(own.At):
			best, newest = state, state.Newest
		}
	}
	return best, err
}

func (p *pass) ask(ctx context.Context, standby *cairn.Replica) (SyncState, error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout*time.Duration(p.cfg.Patience))
	defer cancel()
	states, err := p.cfg.Asker.SyncStates(ctx, standby.Node, []cairn.ReplicaID{standby.ID})
	switch {
	case err != nil:
		return SyncState{}, err
	case len(states) == 0:
		return SyncState{}, fmt.Errorf("its process has just started: %w", cairn.ErrUnavailable)
	}
	return states[0], nil
}

// yield makes the standby active.
func (p *pass) yield(ctx context.Context, to SyncState) error {
	row := p.want.Replica
	c := &fsm.GiveWay{Node: p.cfg.Node, To: fsm.Failover{Share: row.Share, Replica: to.Replica, Epoch: row.Epoch, Snapshot: to.Newest}}
	if p.have.ready() {
		c.To.Keep = keepID(p.id, to.Newest+"@older") // when that one has come here, it may have to be kept as well
	}
	if err := p.propose(ctx, c); err != nil {
		return fmt.Errorf("replica %s has newer data and cannot take over: %w", to.Replica, err)
	}
	p.cfg.Logger.Warn("this node went back to older data, as after a restore from a backup; a standby with newer data takes over",
		"replica", p.id, "share", row.Share, "standby", to.Replica, "sync_point", to.Newest)
	return fmt.Errorf("replica %s has newer data: %w", to.Replica, cairn.ErrStale) // the next plan is that of a standby
}
