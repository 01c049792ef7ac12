package zfs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// snapshotTag marks a snapshot as Cairn's. Datasets never have this property, because all their
// snapshots would inherit it.
const snapshotTag = "cairn:snapshot=on"

// CreateSnapshot takes a snapshot with one command.
func (p *Pool) CreateSnapshot(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) (drivers.SnapshotObject, error) {
	return runWithReplicaLock(ctx, p, id, "create snapshot", func(o *op) (drivers.SnapshotObject, error) {
		if err := cairn.CheckName("snapshot", string(snap)); err != nil {
			return drivers.SnapshotObject{}, err
		}
		f, err := o.observeReadyReplica(epoch)
		if err != nil {
			return drivers.SnapshotObject{}, err
		}
		err = f.checkManagedSnapshotExists(snap)
		if errors.Is(err, cairn.ErrNotFound) {
			if err := o.freeSnapshotName(f, snap); err != nil {
				return drivers.SnapshotObject{}, err
			}
			if err = o.runZFS("snapshot", "-o", snapshotTag, f.name+"@"+string(snap)); err == nil {
				f, err = o.observeDataset(f.name)
			}
		}
		if err != nil {
			return drivers.SnapshotObject{}, err
		}
		object, err := o.mountAndStat(f)
		i := slices.IndexFunc(object.Snapshots, func(s drivers.SnapshotObject) bool { return s.ID == snap })
		if err != nil || i < 0 {
			return drivers.SnapshotObject{}, errors.Join(err, fmt.Errorf("snapshot %s: no longer exists: %w", snap, cairn.ErrPrecondition))
		}
		return object.Snapshots[i], nil
	})
}

// freeSnapshotName renames a deleted snapshot that still has the name, because ZFS has deferred its
// destruction. A mirror that is rebuilt takes its snapshots again under their old names.
func (o *op) freeSnapshotName(f observation, snap cairn.SnapshotID) error {
	for _, r := range snapshotsOf(f.name, f.deferred) {
		if r.snapshotName() == string(snap) && r["cairn:snapshot"] != "" {
			return o.runZFS("rename", r["name"], r["name"]+remnantInfix+r["createtxg"])
		}
	}
	return nil
}

// CreateGroupSnapshot takes all snapshots with one command, which the kernel runs in one
// transaction group.
func (p *Pool) CreateGroupSnapshot(ctx context.Context, requests []drivers.SnapshotRequest) error {
	requests = slices.Clone(requests)
	slices.SortFunc(requests, func(a, b drivers.SnapshotRequest) int { return strings.Compare(string(a.Replica), string(b.Replica)) })
	for i, request := range requests {
		if err := cairn.CheckName("snapshot", string(request.Snapshot)); err != nil {
			return fmt.Errorf("group snapshot: %w", err)
		}
		if i > 0 && request.Replica == requests[i-1].Replica {
			return fmt.Errorf("group snapshot: replica %s is listed twice: %w", request.Replica, cairn.ErrInvalid)
		}
	}
	return p.lockAndSnapshot(ctx, requests, nil)
}

// lockAndSnapshot recursively acquires the replicas' locks in order, and then takes the snapshots.
// ops holds the replicas that are locked so far.
func (p *Pool) lockAndSnapshot(ctx context.Context, requests []drivers.SnapshotRequest, ops []*op) error {
	if len(ops) < len(requests) {
		return runWithReplicaLockNoResult(ctx, p, requests[len(ops)].Replica, "group snapshot", func(o *op) error {
			return p.lockAndSnapshot(ctx, requests, append(ops, o))
		})
	}
	var missing []string
	for i, o := range ops {
		f, err := o.observeReadyReplica(requests[i].Epoch)
		if err != nil {
			return fmt.Errorf("replica %s: %w", o.id, err)
		}
		switch err := f.checkManagedSnapshotExists(requests[i].Snapshot); {
		case errors.Is(err, cairn.ErrNotFound):
			missing = append(missing, f.name+"@"+string(requests[i].Snapshot))
		case err != nil:
			return fmt.Errorf("replica %s: %w", o.id, err)
		}
	}
	switch len(missing) {
	case 0:
		return nil
	case len(requests):
		return ops[0].runZFS(append([]string{"snapshot", "-o", snapshotTag}, missing...)...)
	}
	return fmt.Errorf("group snapshot: %d of %d snapshots exist, but %s does not: %w", len(requests)-len(missing), len(requests), missing[0], cairn.ErrExists)
}

// DeleteSnapshot removes one snapshot by its exact name. It returns cairn.ErrInUse if a running
// send needs the snapshot.
func (p *Pool) DeleteSnapshot(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) error {
	return runWithReplicaLockNoResult(ctx, p, id, "delete snapshot", func(o *op) error {
		if err := cairn.CheckName("snapshot", string(snap)); err != nil {
			return err
		}
		f, err := o.observeReplica()
		if errors.Is(err, cairn.ErrNotFound) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := o.acceptEpoch(&f, epoch); err != nil {
			return err
		}
		if s, ok := f.findAdoptedSnapshot(snap); ok && s.row["cairn:snapshot"] == "" {
			return o.untagAndRenameSnapshot(s) // The snapshot is partly adopted or released, so it belongs to the user.
		}
		switch err := f.checkManagedSnapshotExists(snap); {
		case errors.Is(err, cairn.ErrNotFound):
			return o.pruneBookmarks(f)
		case err != nil:
			return err
		}
		return o.removeSnapshot(f, snap)
	})
}

// removeSnapshot destroys a snapshot. If it has clones or another program's hold, ZFS defers the
// destruction until those are gone, and the snapshot is absent for all callers meanwhile.
func (o *op) removeSnapshot(f observation, snap cairn.SnapshotID) error {
	r := f.findSnapshot(snap)
	destroy := []string{"destroy", r["name"]}
	if r["clones"] != "" || r.intValue("userrefs") > 0 {
		destroy = []string{"destroy", "-d", r["name"]}
	}
	if r.intValue("userrefs") > 0 {
		if err := o.releaseStaleHold(r["name"]); err != nil {
			return err
		}
	}
	if err := o.runZFS(destroy...); err != nil {
		return err
	}
	f.snapshots = slices.DeleteFunc(f.snapshots, func(s row) bool { return s["name"] == r["name"] })
	if len(f.siblings) > 0 {
		if err := o.rereadAndRecoverRevert(&f, f.name); err != nil {
			return err
		}
	}
	return o.pruneBookmarks(f)
}

// maxOrphanBookmarks limits the bookmarks that are kept for deleted snapshots. Each bookmark can
// serve as the base of an incremental stream. A receiver that lags by more snapshots needs a full
// stream.
const maxOrphanBookmarks = 64

// pruneBookmarks removes the oldest bookmarks of deleted snapshots, keeping maxOrphanBookmarks.
func (o *op) pruneBookmarks(f observation) error {
	var orphans []string
	for name := range f.bookmarks {
		if f.findAnySnapshot(cairn.SnapshotID(name)) == nil {
			orphans = append(orphans, name)
		}
	}
	if len(orphans) <= maxOrphanBookmarks {
		return nil
	}
	slices.SortFunc(orphans, func(a, b string) int { return int(f.bookmarks[a] - f.bookmarks[b]) })
	for _, name := range orphans[:len(orphans)-maxOrphanBookmarks] {
		if err := o.runZFS("destroy", f.name+"#"+name); err != nil {
			return err
		}
	}
	return nil
}

// Revert rolls the dataset back if snap is its newest snapshot. For any other snapshot it uses a
// clone, so that newer snapshots survive; see revert.go. Bookmarks of newer, deleted snapshots
// describe a discarded history and are removed.
func (p *Pool) Revert(ctx context.Context, id cairn.ReplicaID, epoch uint64, snap cairn.SnapshotID) error {
	return runWithReplicaLockNoResult(ctx, p, id, "revert", func(o *op) error {
		f, err := o.observeReadyReplica(epoch)
		if err != nil {
			return err
		}
		if err := f.checkManagedSnapshotExists(snap); err != nil {
			return err
		}
		r := f.findSnapshot(snap)
		shrinks, err := o.wouldShrinkDisk(f, r)
		if err != nil {
			return err
		}
		if f.datasetOf(r)["name"] != f.name || len(f.snapshotsNewerThan(r)) > 0 || shrinks {
			return o.revertByClone(f, r)
		}
		if err := o.rollBackToNewestSnapshot(f, r); err != nil {
			return err
		}
		return o.runZFS("set", "cairn:reverted="+string(snap), f.name)
	})
}

// rollBackToNewestSnapshot rolls the dataset back to its newest snapshot, after destroying any
// newer bookmarks.
func (o *op) rollBackToNewestSnapshot(f observation, newest row) error {
	if err := o.raiseRefquota(f, newest); err != nil {
		return err
	}
	for name, txg := range f.bookmarks {
		if txg > newest.intValue("createtxg") {
			if err := o.runZFS("destroy", f.name+"#"+name); err != nil {
				return err
			}
		}
	}
	return o.runZFS("rollback", newest["name"])
}

// Clone creates a replica that shares its blocks with a snapshot, with one command. The snapshot
// keeps its space while the clone exists.
func (p *Pool) Clone(ctx context.Context, spec drivers.CreateSpec, source cairn.ReplicaID, snap cairn.SnapshotID) (drivers.Object, error) {
	return runWithReplicaLock(ctx, p, spec.ID, "clone", func(o *op) (drivers.Object, error) {
		w, err := o.parseCreateSpec(spec)
		if err != nil {
			return drivers.Object{}, err
		}
		return o.ensureReplica(spec, provenance{source: snap}, func() error {
			origin := &op{Pool: p, ctx: ctx, id: source}
			from, err := origin.observeCloneSource(snap, spec)
			if err != nil {
				return fmt.Errorf("source replica %s: %w", source, err)
			}
			if err := o.checkEncryptionMatches(w, from.row); err != nil {
				return err
			}
			w.limits = raiseLimits(w.limits, spec.Size, from.findSnapshot(snap).intValue("referenced"))
			args := append([]string{"clone", "-o", "cairn:source=" + string(snap)}, w.cloneOptions(from)...)
			return o.createDataset(createOptions{tuning: w.tuning}, append(args, replicaTagOptions(spec, initialReplicaState(spec.Format))...), from.findSnapshot(snap)["name"], o.replicaDataset(spec.ID))
		})
	})
}

// observeCloneSource reads the source replica and verifies that the snapshot exists and fits spec.
func (o *op) observeCloneSource(snap cairn.SnapshotID, spec drivers.CreateSpec) (observation, error) {
	if err := cairn.CheckName("replica", string(o.id)); err != nil {
		return observation{}, err
	}
	f, err := o.observeReplica()
	if err != nil {
		return observation{}, err
	}
	if err := f.checkManagedSnapshotExists(snap); err != nil {
		return observation{}, err
	}
	return f, o.checkCloneable(f, f.findSnapshot(snap), spec.Format, spec.Size)
}

// cloneOptions returns the options for "zfs clone". A clone uses the key of its origin.
func (w createOptions) cloneOptions(from observation) []string {
	args := slices.Concat(w.limits, w.tuningOptions())
	if key := from.row["cairn:key"]; key != "" {
		args = append(args, "-o", "cairn:key="+key)
	}
	return append(args, "-o", "readonly=off")
}
