package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/actors"
	"github.com/cairn-storage/cairn/drivers"
)

// What a standby has may be the only good copy by now, whatever the active replica looks like. So nothing that a user was
// told of is deleted here to be fetched anew before three things are certain: the cluster does not count this replica as in
// sync, the active replica has all of it, and it can be read there to the last byte.

// errRewind ends a stream that starts before something that is there.
var errRewind = errors.New("has to be rolled back first")

// rewinder takes a standby back to what it has in common with the active replica, during a transfer.
type rewinder struct {
	*transfer
	points points
}

// goBack takes the standby to the base of an offer.
func (r rewinder) goBack(ctx context.Context, l lineage) error {
	if l.rewinds() {
		return r.rewind(ctx, l)
	}
	return r.rollBack(ctx, l.object, l.offer.Base, errRewind)
}

// putAside asks the state machine to have the standby's data kept. The next plan does it. Where nothing was written since the base, the sync points
// that the active replica lacks say nothing new.
func (r rewinder) putAside(ctx context.Context, l lineage) error {
	newest := l.ahead()
	if err := r.points.catchUp(ctx, newest); err != nil {
		return fmt.Errorf("keep what the active replica lacks: %w", err)
	}
	if differs, err := r.points.differs(ctx, l.offer.Base); err != nil || !differs {
		return cmp.Or(err, r.goBack(ctx, l))
	}
	r.cfg.Logger.Warn("standby has data that the active replica lacks, and keeps it before it follows",
		"replica", r.id, "share", r.want.Share.ID, "node", r.want.ActiveNode, "sync_point", newest)
	return r.points.keep(ctx, cairn.Keep{Snapshot: keepID(r.id, newest), Base: l.offer.Base})
}

// discard deletes the data of a corrupt standby, after the active replica has proved that it can
// send a full copy. The copy starts when the state machine has cleared Want.Discard.
func (r rewinder) discard(ctx context.Context, receiver drivers.Receiver, object drivers.Object) error {
	if err := r.abandon(ctx, receiver); err != nil {
		return err
	}
	if object.ID == "" {
		return nil
	}
	return r.rewind(ctx, lineage{want: r.want, object: object})
}

// rewind takes the replica back to the base of an offer, or away if there is none, so that what follows can be fetched.
func (r rewinder) rewind(ctx context.Context, l lineage) error {
	object, offer := l.object, l.offer
	if err := r.uncounted(); err != nil {
		return err
	}
	later := laterThan(object, offer.Base)
	kept := inOrder(object.Snapshots)
	sendable, err := r.rehearse(ctx, kept[:len(kept)-len(later)])
	if err != nil {
		return err
	}
	for _, id := range later {
		if r.want.fed(id) != nil && !slices.Contains(sendable, id) {
			if l.ahead() != "" {
				return r.points.keep(ctx, cairn.Keep{})
			}
			return fmt.Errorf("must be fetched again from %q on, but has snapshot %s, which the active replica does not have: %w", offer.Base, id, cairn.ErrInUse)
		}
	}
	if offer.Base == "" {
		return r.clear(ctx, object)
	}
	return r.rollBack(ctx, object, offer.Base, errRewind)
}

// uncounted refuses to touch what the cluster counts on: who is in sync may be made active at any moment. That it is not is
// reported at the end of this pass, and the next one goes on.
func (r rewinder) uncounted() error {
	if r.want.Replica.State != cairn.ReplicaInSync {
		return nil
	}
	return fmt.Errorf("must be fetched again in part, but still counts as in sync: %w", cairn.ErrBusy)
}

// rehearse has the active replica send everything after what is had, and throws it away. It returns what was sent.
func (r rewinder) rehearse(ctx context.Context, have []cairn.SnapshotID) (sent []cairn.SnapshotID, err error) {
	row := r.want.Replica
	actors.Doing(ctx, "read what the active replica has, before deleting anything here")
	request := PullRequest{Share: row.Share, Standby: r.id, Epoch: row.Epoch, Have: slices.Clone(have)}
	var newest cairn.SnapshotID // when this began: what is cut while it goes on has no end
	for {
		offer, err := r.cfg.Puller.Pull(ctx, r.want.ActiveNode, request, func(_ Offer, stream io.Reader) error {
			_, err := io.Copy(io.Discard, stream)
			return err
		})
		switch {
		case err != nil:
			return nil, fmt.Errorf("%w from node %s, so the data here is kept: %w", errSource, r.want.ActiveNode, err)
		case offer.Snapshot == "":
			return sent, nil
		case slices.Contains(request.Have, offer.Snapshot):
			return nil, fmt.Errorf("%w from node %s: snapshot %s was offered twice", errSource, r.want.ActiveNode, offer.Snapshot)
		}
		sent, request.Have = append(sent, offer.Snapshot), append(request.Have, offer.Snapshot)
		if newest == "" {
			newest = offer.Newest
		}
		if _, ok := ParseSyncPoint(offer.Snapshot); ok && offer.Snapshot > newest {
			return sent, nil
		}
	}
}

// rollBack takes a standby's own data back to the base. Nothing is lost by that: what it wrote as an active replica has
// been put aside before (Want.Keep), and everything else came from an active one. Sync points behind the base are of a line
// that nobody follows any more; snapshots of users there were rehearsed.
func (r rewinder) rollBack(ctx context.Context, object drivers.Object, base cairn.SnapshotID, why error) error {
	epoch := r.want.Replica.Epoch
	pool := r.pool()
	snapshotter, cuts := pool.(drivers.Snapshotter)
	reverter, reverts := pool.(drivers.Reverter)
	if !cuts || !reverts {
		return errors.Join(why, cairn.ErrNotSupported)
	}
	for _, id := range doomed(laterThan(object, base)) {
		if _, ok := ParseSyncPoint(id); !ok && r.want.fed(id) == nil {
			continue
		}
		if err := r.uncounted(); err != nil {
			return err
		}
		r.forgetAfter(base) // a concurrent query must not return snapshots that are being removed
		if err := r.remove(ctx, snapshotter, id); err != nil {
			return fmt.Errorf("delete snapshot %s: %w", id, err)
		}
	}
	if err := reverter.Revert(ctx, r.id, epoch, base); err != nil {
		return fmt.Errorf("roll back to %s: %w", base, err)
	}
	r.forgetAfter(base)
	r.cfg.Logger.Info("standby rolled back to the newest snapshot that it has in common with the active replica",
		"replica", r.id, "share", r.want.Share.ID, "snapshot", base)
	return &rolledBack{base, why}
}

// doomed lists snapshots in the order in which they are removed: if that is cut off, no snapshot of a user is missing that is older than what is
// left, and no sync point is left that is older than the newest one was. The active replica may have pruned such a one, and seem to have
// lost it.
func doomed(ids []cairn.SnapshotID) []cairn.SnapshotID {
	newest := newestSyncPoint(ids)
	last := slices.DeleteFunc(slices.Clone(ids), func(id cairn.SnapshotID) bool {
		_, point := ParseSyncPoint(id)
		return point && id != newest
	})
	slices.Reverse(last)
	return append(slices.DeleteFunc(syncPoints(ids), func(id cairn.SnapshotID) bool { return id == newest }), last...)
}

// forgetAfter: what is told of the standby's progress is not there any more.
func (r rewinder) forgetAfter(base cairn.SnapshotID) {
	r.noteSync(r.id, func(s *SyncState) {
		if s.Newest != base {
			s.Newest, s.AsOf = "", time.Time{}
		}
	})
}

// clear removes a standby that has nothing in common with the active replica, so that it can be fetched anew. What only it
// has is a snapshot of a user's share by now, and keeps it from being removed.
func (r rewinder) clear(ctx context.Context, object drivers.Object) error {
	for _, s := range r.want.Snapshots {
		if s.Diverged {
			return fmt.Errorf("has no snapshot in common with the active replica, but has diverged snapshot %s; delete that one, and Cairn copies the replica again: %w",
				s.Snapshot, cairn.ErrInUse)
		}
	}
	pool, epoch := r.pool(), r.want.Replica.Epoch
	snapshotter, ok := pool.(drivers.Snapshotter)
	if !ok {
		return fmt.Errorf("pool %s: cannot delete snapshots: %w", r.want.Replica.Pool, cairn.ErrNotSupported)
	}
	r.forgetAfter("")
	all := inOrder(object.Snapshots)
	for _, snap := range object.Snapshots {
		if !snap.Ready {
			all = append(all, snap.ID)
		}
	}
	for _, id := range doomed(all) {
		if err := r.remove(ctx, snapshotter, id); err != nil {
			return fmt.Errorf("delete snapshot %s: %w", id, err)
		}
	}
	if err := pool.Delete(ctx, r.id, epoch); err != nil {
		return fmt.Errorf("delete: %w", err)
	}
	r.cfg.Logger.Warn("standby is corrupt or has nothing in common with the active replica, and is copied again", "replica", r.id, "share", r.want.Share.ID)
	return nil
}
