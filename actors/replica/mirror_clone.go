package replica

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
	"github.com/cairn-storage/cairn/internal/block/volume"
)

// Each replica of a synchronous clone clones the copy of the snapshot in its own pool: first the
// checksums, then the data. Only then is it marked as equal to the others.

// opCloneMirror never fails. If it leaves no replica, the mirror is created empty.
const opCloneMirror Op = "clone the mirror"

// cloneRecheck is how often a replica checks whether a clone still needs its temporary snapshot, or
// another primary.
const cloneRecheck = time.Second

func (m *syncStrategy) planMirrorCreation() []Step {
	row, share := m.want.Replica, m.want.Share
	if row.Have.Presence == cairn.Present || m.findCloneSource() == nil || m.results.hasSucceeded(opCloneMirror) {
		return []Step{{Op: OpCreate}}
	}
	if checkCopySource(m.view, share, m.view.Replica(share.Active)) != nil {
		return nil // The primary waits for the snapshot too, and reports why.
	}
	return []Step{{Op: opCloneMirror}}
}

func (m *syncStrategy) findCloneSource() *cairn.Replica {
	return cmp.Or(m.origin, m.view.CloneSource(m.want.Replica))
}

func (m *syncStrategy) cloneMirror(ctx context.Context) {
	if err := m.cloneWithSums(ctx, m.buildMirrorSpec(), m.findCloneSource().ID); err != nil {
		m.cfg.Logger.Warn("mirror: cannot clone the snapshot; the primary sends the data instead", "replica", m.id, "error", err)
	}
}

// cloneWithSums creates a replica whose metadata has just been reset.
func (m *syncStrategy) cloneWithSums(ctx context.Context, spec drivers.CreateSpec, source cairn.ReplicaID) error {
	object, err := m.clone(ctx, spec, source, m.want.Share.Source)
	if err != nil {
		return err
	}
	return m.markClone(ctx, object)
}

// continueClone takes over from the failed primary of an unfinished clone, and then returns
// cairn.ErrStale. Only the replica knows whether it has the data: an empty one has settled no era.
func (m *syncStrategy) continueClone(ctx context.Context, volume *mirrorVolume) error {
	row := m.want.Replica
	if !m.view.CanContinueClone(row) || volume.Settled() == 0 {
		return nil
	}
	if err := m.propose(ctx, &fsm.ClaimMirrors{Node: m.cfg.Node, Replica: m.id, Epoch: row.Epoch, HasCloned: true}); err != nil {
		return fmt.Errorf("continue the clone: %w", err)
	}
	return fmt.Errorf("has become the primary: %w", cairn.ErrStale)
}

// discardFailedClone removes the data and the checksums that an attempt to clone a mirror has left.
func (m *syncStrategy) discardFailedClone(ctx context.Context) error {
	if m.want.Share.Source != "" && m.have.Object != nil && m.want.Replica.Have.Presence != cairn.Present {
		if err := volume.DeleteData(ctx, m.ref(m.driverEpoch())); err != nil {
			return err
		}
	}
	if !m.results.hasSucceeded(opCloneMirror) {
		return nil
	}
	return volume.ResetMetadata(ctx, m.pool(), m.id)
}

// isSnapshotForCopy reports whether a step takes the temporary snapshot of a direct copy.
func (m *syncStrategy) isSnapshotForCopy(s Step) bool {
	return s.Op == OpSnapshot && m.view.Snapshot(s.Snapshot) == nil && m.view.Instance(s.Snapshot, m.id) != nil &&
		m.view.CommandVersion() >= fsm.ChecksumsVersion
}

// createSnapshotForCopy waits for the members, because the copy's mirrors look for the snapshot only
// once.
func (m *syncStrategy) createSnapshotForCopy(ctx context.Context, id cairn.SnapshotID) error {
	if !m.set.HasEnoughCopies() || len(slices.Collect(m.view.InstancesOf(id))) == 1 {
		return m.primary.SnapshotAlone(ctx, id)
	}
	// Both calls wait while there are too few members, which must not block the actor for long.
	ctx, cancel := context.WithTimeout(ctx, m.cfg.StepTimeout)
	defer cancel()
	if err := m.primary.Snapshot(ctx, id); err != nil {
		return err
	}
	_ = m.primary.Flush(ctx) // A mirror that does not find the snapshot gets the data from its primary.
	return nil
}

// isAwaitedByClone reports whether a step deletes a temporary snapshot that a mirror is about to
// clone. The copy does not wait for that mirror if it has enough others.
func (m *syncStrategy) isAwaitedByClone(s Step) bool {
	if s.Op != OpDeleteSnapshot {
		return false
	}
	for clone := range m.view.SharesFrom(s.Snapshot) {
		for r := range m.view.ReplicasOf(clone.ID) {
			isPending := clone.CopyOf != "" && r.Want.Presence == cairn.Present && r.Have.Presence != cairn.Present && r.Have.Fault.Healthy()
			if isPending && r.Pool == m.want.Replica.Pool && m.view.CloneSource(r) != nil {
				return true
			}
		}
	}
	return false
}
