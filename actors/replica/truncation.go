package replica

import (
	"context"
	"errors"
	"fmt"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/fsm"
)

// checkNotTruncated returns cairn.ErrCorrupt if a volume has become shorter without going back to a
// snapshot. The planner would otherwise extend it again, with zeros.
func (w *Want) checkNotTruncated(object drivers.Object) error {
	row := w.Replica
	hasLiveData := row.Role == cairn.RoleActive || w.isMirrored && row.State == cairn.ReplicaInSync
	isChanging := row.Want.Presence != cairn.Present || row.Want.Revert != "" || w.Share.Restored != 0
	if !w.Share.HasBlockReplicas() || !object.Ready || !hasLiveData || isChanging || object.Size >= row.Have.Size {
		return nil
	}
	return fmt.Errorf("the volume's file was truncated from %d to %d bytes: %w", row.Have.Size, object.Size, cairn.ErrCorrupt)
}

// hasExactSize reports whether the cluster has taken the snapshot. One that it has only found or
// adopted has the size of its share at that later time.
func hasExactSize(v *fsm.View, snap *cairn.Snapshot) bool {
	return (snap.Creator != "" || snap.Scheduled || snap.GroupSnapshot != "") && !snap.Diverged && v.SnapshotOrigin(snap.ID) == ""
}

// checkSnapshotNotTruncated returns cairn.ErrCorrupt if a clone or a revert would get zeros for the
// end of a volume's snapshot. Other pools have read-only snapshots, and mirrors repair theirs.
func checkSnapshotNotTruncated(ctx context.Context, v *fsm.View, pool drivers.Pool, id cairn.ReplicaID, snapshot cairn.SnapshotID) error {
	files, hasFiles := pool.(drivers.LayeredPool)
	snap := v.Snapshot(snapshot)
	if !hasFiles || snap == nil || !hasExactSize(v, snap) || !v.Share(snap.Share).IsVolume() || v.MirrorSet(snap.Share) != nil {
		return nil
	}
	reader, err := files.OpenVolumeSnapshot(ctx, id, snapshot)
	if err != nil {
		return err
	}
	if size := reader.Size(); size < snap.Size {
		err = fmt.Errorf("the snapshot's file was truncated from %d to %d bytes: %w", snap.Size, size, cairn.ErrCorrupt)
	}
	return errors.Join(err, reader.Close())
}
