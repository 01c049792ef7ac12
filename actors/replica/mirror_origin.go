package replica

import (
	"context"
	"iter"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/volume"
)

// A clone's mirror that is rebuilt starts as a clone too, or it would need the space of all its data.
// Its origin is the replica of the source volume in the same pool, which may itself be being rebuilt.

// originWait is the state of a mirror that waits for the source snapshot to arrive in its pool.
type originWait struct {
	since time.Time
	// idleSince is when the origin was first found without a primary, or zero if it has one.
	idleSince time.Time
}

// findOrigin returns the replica with which a missing mirror could share its space, or nil.
func (m *syncStrategy) findOrigin() *cairn.Replica {
	row, share, info := m.want.Replica, m.want.Share, m.have.Info
	snap := m.view.Snapshot(share.Source)
	switch {
	case !isMirroredSnapshot(snap), m.view.MirrorSet(snap.Share) == nil, m.view.CommandVersion() < fsm.ChecksumsVersion:
		return nil
	case row.Role != cairn.RoleStandby, share.Status == cairn.StatusCreating, row.Have.Generation == 0 && m.view.CloneSource(row) != nil:
		return nil // It is no rebuild.
	case info.Thick, info.CopiesClones, !slices.Contains(m.view.Pool(row.Pool).Capabilities, cairn.CapClone):
		return nil
	case info.LinkedClones && row.CreatedAt != share.CreatedAt: // See fsm.View.CloneSource.
		return nil
	}
	scrub := m.view.MirrorSet(snap.Share).Scrub
	for r := range m.view.ReplicasOf(snap.Share) {
		// A clone would inherit the damage, but not the spares.
		isDamaged := slices.ContainsFunc(slices.Concat(scrub.Damage, scrub.Spared), func(d cairn.Damage) bool { return d.Replica == r.ID })
		if r.Pool == row.Pool && r.Want.Presence == cairn.Present && r.Corrupt.Healthy() && !isDamaged {
			return r
		}
	}
	return nil
}

// awaitOrigin reports whether the mirror's creation is postponed. Otherwise it sets m.origin, if that has
// the snapshot.
func (m *syncStrategy) awaitOrigin(ctx context.Context) bool {
	origin := m.findOrigin()
	isReported := m.want.Replica.Have.Presence == cairn.Present
	switch {
	case origin == nil, isReported && m.have.Object != nil:
	case isReported: // The cluster must learn that the old data and its snapshots are gone.
		return true
	case m.hasSourceSnapshot(ctx, origin.ID):
		m.origin = origin
	case m.set.HasEnoughCopies() || !m.view.MirrorSet(origin.Share).HasEnoughCopies():
		// Hosts wait only for an origin that is as urgent, and so not slowed down.
		return m.isOriginArriving(origin.ID)
	}
	return false
}

// hasSourceSnapshot asks the pool, because the cluster may still list the snapshots of a replaced disk.
func (m *syncStrategy) hasSourceSnapshot(ctx context.Context, origin cairn.ReplicaID) bool {
	volume := m.findMirrorVolume(origin)
	if volume == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, m.cfg.StepTimeout)
	defer cancel()
	ids, err := volume.StoredSnapshots(ctx)
	// After an error, the attempt to clone finds out, and reports it.
	return err != nil || slices.Contains(ids, m.want.Share.Source)
}

// isOriginArriving reports whether the origin catches up, waits for its own origin, or may be about to.
func (m *syncStrategy) isOriginArriving(origin cairn.ReplicaID) bool {
	now, volume := time.Now(), m.findMirrorVolume(origin)
	state := m.view.Replica(origin).DisplayState()
	m.mu.Lock()
	defer m.mu.Unlock()
	wait, isKnown := m.originWaits[m.id]
	if !isKnown {
		wait.since = now
	}
	if _, isWaiting := m.originWaits[origin]; isWaiting || volume != nil && volume.HasSession() && state == cairn.ReplicaOutOfSync {
		wait.idleSince = time.Time{}
	} else if wait.idleSince.IsZero() {
		wait.idleSince = now
	}
	if now.Sub(wait.since) > maxCopyDuration || !wait.idleSince.IsZero() && now.Sub(wait.idleSince) > m.cfg.StepTimeout {
		m.cfg.Logger.Warn("mirror: the source snapshot has not arrived in the pool; the primary sends all data instead", "replica", m.id)
		return false
	}
	m.originWaits[m.id] = wait
	return true
}

// originRecheck grows with the wait, because thousands of clones may wait for hours.
func (m *syncStrategy) originRecheck() time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	if wait, ok := m.originWaits[m.id]; ok {
		return max(cloneRecheck, time.Since(wait.since)/8)
	}
	return cloneRecheck
}

func (m *syncStrategy) endOriginWait() {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.originWaits, m.id)
}

func (m *syncStrategy) markClone(ctx context.Context, clone drivers.Object) error {
	switch {
	case m.origin != nil:
		return volume.MarkSeeded(ctx, m.pool(), clone)
	case m.view.CloneSource(m.want.Replica) != nil:
		return volume.MarkCloned(ctx, m.pool(), clone)
	}
	return nil
}

// missingMirrorsOfBlockedClone yields the mirrors that may have to stop waiting for their origins.
func missingMirrorsOfBlockedClone(v *fsm.View, id cairn.ShareID) iter.Seq[*cairn.Replica] {
	return func(yield func(*cairn.Replica) bool) {
		if set := v.MirrorSet(id); set == nil || set.HasEnoughCopies() {
			return
		}
		if share := v.Share(id); share == nil || share.Source == "" || share.Status == cairn.StatusCreating {
			return
		}
		for r := range v.ReplicasOf(id) {
			if r.Have.Presence != cairn.Present && r.Settled() && !yield(r) {
				return
			}
		}
	}
}
