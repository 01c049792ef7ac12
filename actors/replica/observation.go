package replica

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"sort"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/volume"
	"github.com/cairn-storage/cairn/internal/policy"
)

// observation is the state of a replica as its pool and exporter reported it at one moment.
type observation struct {
	// Object is the replica's dataset on the pool. It is nil only if the pool confirmed its
	// absence.
	Object *drivers.Object
	// Damage is set if the object of a synchronous volume exists but is unusable.
	Damage error
	// ReplayErr is why a formerly synchronous replica still has its write log. It blocks no other step.
	ReplayErr error
	// Exports lists the current exports of the replica and of its snapshots.
	Exports []drivers.ExportSpec
	// Info describes the capabilities of the pool.
	Info drivers.Info
	// CanSeal is true if the pool can make an object read-only (drivers.Sealer).
	CanSeal bool
	// SyncDue is true if an active replica may create or prune sync points in this pass, for
	// example because its sync interval has elapsed.
	SyncDue bool
	// SyncPoint is the newest sync point of an active replica, or "" if there is none.
	SyncPoint cairn.SnapshotID
	// UnsyncedBytes estimates how much clients have written to an active replica since SyncPoint.
	// It is measured only if SyncDue is true.
	UnsyncedBytes int64
	// StandbyBlocked is true if an out-of-sync standby may need a new sync point, even though no
	// client has written. That happens when a snapshot is newer than SyncPoint. The standby may
	// already have that snapshot, and can then receive only newer ones. It is also true if a task
	// waits for a new sync point.
	StandbyBlocked bool
	// HasUnusedSyncPoints is true if an active replica has sync points that no standby needs.
	HasUnusedSyncPoints bool
	// HasSourceSnapshot is true if the replica was copied from another pool and still has the
	// source's snapshot. The replica is not ready until it has reverted to that snapshot and
	// deleted it.
	HasSourceSnapshot bool
	// HasResizeFailed is true if a resize has failed in this attempt.
	HasResizeFailed bool
	// NeedsTuning is true if the object lacks the pool properties that its share type specifies.
	NeedsTuning bool
	// MatchesRevertTarget is true only if the data certainly equals the target of the requested
	// revert (see revertTarget), so that the revert can be skipped.
	MatchesRevertTarget bool
	// MirrorHistory is read from the mirror metadata during a recovery. It is zero if there is none.
	MirrorHistory cairn.ReplicaHistory
	// Key is the key that the pool records for the data, or "".
	Key cairn.VolumeKeyID
	// HasWritesAfterBase is true if the data may have changed since the snapshot Want.Keep.Base.
	// Such writes may exist on no other replica, so they must be saved in a snapshot before the
	// replica is rolled back.
	HasWritesAfterBase bool
	// CanExportStandby is true if the share's exporter can serve standbys read-only.
	CanExportStandby bool
	// SnapshotsInUse is true for each sync point or temporary snapshot that is being read.
	SnapshotsInUse map[cairn.SnapshotID]bool
}

// observeStorage queries the pool and the exporter for the replica's current state. Only two things
// are cached across passes, because no other process can change them: the pool's configuration and
// the exports that this process has created.
func (s *subject) observeStorage(ctx context.Context) (*observation, error) {
	id := s.want.Replica.Pool
	pool := s.pools()[id]
	if pool == nil {
		_, name := id.Split()
		return nil, fmt.Errorf("pool %s: not configured on this node: %w", name, errPool)
	}
	have := &observation{}
	var err error
	if have.Info, err = s.poolInfo(ctx, id, pool); err != nil {
		return nil, wrapPoolError("info", err)
	}
	object, err := pool.Stat(ctx, s.id)
	if err == nil {
		err = s.want.checkNotTruncated(object)
	}
	switch {
	case err == nil:
		have.Object = &object
		have.HasSourceSnapshot = s.want.Copied && object.Ready && have.findSnapshot(s.want.Replica.Want.Source) != nil
	case errors.Is(err, cairn.ErrCorrupt) && s.want.Replica.Want.Presence == cairn.Absent:
		// The replica is corrupt and being deleted. Substitute an empty, incomplete object, so that
		// the planner unexports the replica and deletes what remains of it.
		have.Object = &drivers.Object{}
	case errors.Is(err, cairn.ErrCorrupt) && s.want.isMirrored, s.isInaccessiblePrimary(err):
		// The replica must still stop mirroring and hand over, so plan as for an incomplete object.
		have.Object, have.Damage = &drivers.Object{}, fmt.Errorf("stat: %w", err)
	case errors.Is(err, cairn.ErrCorrupt):
		return nil, fmt.Errorf("stat: %w", err)
	case !errors.Is(err, cairn.ErrNotFound):
		return nil, wrapPoolError("stat", err)
	}
	if have.Exports, err = s.listExports(ctx); err != nil {
		return nil, err
	}
	if err := s.observeReaders(ctx, have); err != nil {
		return nil, err
	}
	if s.isFrozenForRecovery() && s.want.Share.HasBlockReplicas() && have.isReady() && s.findMirrorVolume(s.id) == nil {
		if have.MirrorHistory, _, err = volume.ReadHistory(ctx, pool, object); err != nil {
			return nil, wrapPoolError("history", err)
		}
	}
	if have.Object != nil {
		if err := s.observeKey(ctx, pool, have); err != nil {
			return nil, wrapPoolError("key", err)
		}
	}
	if have.isReady() {
		if err := s.replayLog(ctx, have); err != nil {
			return nil, wrapPoolError("replay the write log", err)
		}
	}
	_, have.CanSeal = pool.(drivers.Sealer)
	if tuner, ok := pool.(drivers.Tuner); ok && have.isReady() {
		wanted := tuner.Tuning(s.want.Specs)
		have.NeedsTuning = wanted != "" && have.Object.Tuning != wanted
	}
	if sender, ok := pool.(drivers.Sender); ok && have.isReady() {
		want := s.want.Replica.Want
		var n int64
		if want.Revert != "" {
			n, err = have.bytesChangedSince(ctx, sender, s.id, have.revertTarget(want.Revert))
			if isDamagedSnapshot(err) {
				return nil, s.explainRevertError(err)
			}
			have.MatchesRevertTarget = n == 0
		}
		if want.Keep != (cairn.Divergence{}) && err == nil {
			n, err = have.bytesChangedSince(ctx, sender, s.id, want.Keep.Base)
			have.HasWritesAfterBase = n > 0
		}
		if err != nil {
			return nil, wrapPoolError("changes", err)
		}
	}
	return have, nil
}

// isInaccessiblePrimary reports whether an error of Stat is a reason to hand over. A primary that is
// open handles the failures of its disk by itself, but does not notice the loss of its ownership mark.
func (s *subject) isInaccessiblePrimary(err error) bool {
	isClosed := s.findMirrorVolume(s.id) == nil && !errors.Is(err, cairn.ErrNotFound)
	return (isClosed || errors.Is(err, drivers.ErrForeign)) && s.shouldHandOver(policy.WorseData)
}

// bytesChangedSince estimates the bytes written since a snapshot. If the snapshot is missing or
// incomplete, it returns 1, so that callers never mistake the data for unchanged.
func (h *observation) bytesChangedSince(ctx context.Context, sender drivers.Sender, id cairn.ReplicaID, since cairn.SnapshotID) (int64, error) {
	if snap := h.findSnapshot(since); snap == nil || !snap.Ready {
		return 1, nil
	}
	return sender.Changed(ctx, id, since)
}

// revertTarget returns the snapshot to revert to when the state machine requests a revert to
// wanted. A user snapshot is returned unchanged. A sync point is replaced by the replica's newest
// sync point, of any epoch, if that is newer.
//
// This prevents data loss in a failover. The leader asks a standby for its newest sync point, say
// P1, and commits a failover that names P1. Until the standby's node applies that command, the
// standby may keep pulling: it can receive P2 and even prune P1. Reverting to P1 would then discard
// the writes in P2, or fail because P1 is gone.
//
// Using P2 is safe. P1 was the standby's newest sync point when it answered, so any newer one came
// from the same active replica that the leader asked about. A standby is never rolled back while it
// counts as in sync, so P2 descends from P1.
func (h *observation) revertTarget(wanted cairn.SnapshotID) cairn.SnapshotID {
	if _, isSyncPoint := ParseSyncPoint(wanted); !isSyncPoint {
		return wanted
	}
	return max(wanted, h.newestSyncPoint())
}

// poolInfo returns the pool's Info, which it reads once and caches. All of Info is static
// configuration except the free space, which callers must not use.
func (a *Actor) poolInfo(ctx context.Context, id cairn.PoolID, pool drivers.Pool) (drivers.Info, error) {
	a.mu.Lock()
	info, ok := a.infos[id]
	a.mu.Unlock()
	if ok {
		return info, nil
	}
	info, err := pool.Info(ctx)
	if err != nil {
		return info, err
	}
	a.mu.Lock()
	a.infos[id] = info
	a.mu.Unlock()
	return info, nil
}

// listExports returns the current exports of the replica and its snapshots.
func (s *subject) listExports(ctx context.Context) ([]drivers.ExportSpec, error) {
	table := s.exportTables()[s.want.Share.Protocol]
	if table == nil {
		return nil, nil
	}
	list, err := table.replicaExports(ctx, s.id)
	if err != nil {
		return nil, fmt.Errorf("exports: %w: %w", errExport, err)
	}
	return list, nil
}

// findExport returns the export of the snapshot, or of the replica itself if snapshot is "".
func (h *observation) findExport(snapshot cairn.SnapshotID) (drivers.ExportSpec, bool) {
	for _, spec := range h.Exports {
		if spec.ID.Snapshot == snapshot {
			return spec, true
		}
	}
	return drivers.ExportSpec{}, false
}

// findSnapshot returns the snapshot with the given ID, or nil if the pool does not have it.
func (h *observation) findSnapshot(id cairn.SnapshotID) *drivers.SnapshotObject {
	if h.Object == nil {
		return nil
	}
	list := h.Object.Snapshots
	// Pools sort snapshots by ID. A miss is confirmed by a scan, so that a pool that does not
	// cannot make a snapshot look lost.
	i := sort.Search(len(list), func(i int) bool { return list[i].ID >= id })
	if i == len(list) || list[i].ID != id {
		i = slices.IndexFunc(list, func(s drivers.SnapshotObject) bool { return s.ID == id })
	}
	if i < 0 {
		return nil
	}
	return &h.Object.Snapshots[i]
}

// mayHaveSnapshot reports whether the pool has the snapshot, or a cancelled call may yet create it.
func (h *observation) mayHaveSnapshot(id cairn.SnapshotID) bool {
	return h.findSnapshot(id) != nil || h.Object != nil && h.Object.Busy
}

// pairSnapshots yields each wanted snapshot with the result of findSnapshot for it. Both lists are
// sorted by ID, so most need no search.
func (h *observation) pairSnapshots(wanted []WantSnapshot) iter.Seq2[*WantSnapshot, *drivers.SnapshotObject] {
	return func(yield func(*WantSnapshot, *drivers.SnapshotObject) bool) {
		var rest []drivers.SnapshotObject
		if h.Object != nil {
			rest = h.Object.Snapshots
		}
		for i := range wanted {
			id := wanted[i].Snapshot
			for len(rest) > 0 && rest[0].ID < id {
				rest = rest[1:]
			}
			var object *drivers.SnapshotObject
			if len(rest) > 0 && rest[0].ID == id {
				object, rest = &rest[0], rest[1:]
			} else {
				object = h.findSnapshot(id)
			}
			if !yield(&wanted[i], object) {
				return
			}
		}
	}
}

// newestSyncPoint returns the object's newest sync point, or "" if it has none. The object must
// exist.
func (h *observation) newestSyncPoint() (newest cairn.SnapshotID) {
	for _, s := range h.Object.Snapshots {
		if _, ok := ParseSyncPoint(s.ID); ok && s.Ready {
			newest = max(newest, s.ID) // Sync point IDs sort by age.
		}
	}
	return newest
}

// isReady reports whether the object exists and is complete.
func (h *observation) isReady() bool {
	return h.Object != nil && h.Object.Ready && !h.HasSourceSnapshot
}
