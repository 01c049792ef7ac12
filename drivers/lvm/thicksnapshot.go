package lvm

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"

	"github.com/cairn-storage/cairn"
)

// takeThickSnapshot creates a snapshot that can hold every block of the volume, because a snapshot
// that fills up becomes invalid. LVM reduces the requested size to the maximum usable one.
func (o *op) takeThickSnapshot(f replicaVolumes, snap cairn.SnapshotID, size int64) error {
	order := uint64(0)
	for _, s := range f.snapshots {
		order = max(order, s.creationOrder())
	}
	v := newIncompleteVolume(o.snapshotName(snap), size, f.head)
	args := append([]string{"-y", "-s", "-c", "64k", "-p", "r", "-L", formatBytes(2*int64(f.head.Size) + 16*int64(f.head.Extent)), "-n", v.Name}, o.snapshotTagArgs(snap, size)...)
	args = append(args, addTagArgs("order="+strconv.FormatUint(order+1, 10), "clear="+f.head.tags["clear"])...)
	if err := o.withExtentLock(func() error { return o.runLVM("lvcreate", append(args, o.lvPath(f.head.Name))...) }); err != nil {
		return err
	}
	return o.markVolumeComplete(v)
}

// copySnapshotTo overwrites v with the contents of a thick snapshot.
func (o *op) copySnapshotTo(v *volume, from volume) error {
	if err := o.activateThickVolume(from); err != nil {
		return err
	}
	f, err := os.Open(from.Path)
	if err != nil {
		return err
	}
	return errors.Join(o.overwriteVolume(v, newRangeCopier(f)), f.Close(), o.checkSnapshotValid(from))
}

// checkSnapshotValid returns an error if the kernel has invalidated the snapshot, for example after
// a disk error.
func (o *op) checkSnapshotValid(v volume) error {
	type row struct {
		Invalid string `json:"lv_snapshot_invalid"`
		Missing number `json:"vg_missing_pv_count"`
	}
	rows, err := queryLVMReport[row](o, "lvs", "lv_snapshot_invalid,vg_missing_pv_count", o.lvPath(v.Name), func(r row) int64 { return int64(r.Missing) })
	if err == nil && (len(rows) != 1 || rows[0].Invalid != "") {
		err = fmt.Errorf("snapshot %s is no longer valid; delete it: %w", o.lvPath(v.Name), cairn.ErrCorrupt)
	}
	return err
}

// OpenSnapshot activates a snapshot and checks that it is valid.
func (t *Thick) OpenSnapshot(ctx context.Context, id cairn.ReplicaID, snap cairn.SnapshotID) error {
	return runWithReplicaLockNoResult(ctx, t.store, id, "open snapshot", func(o *op) error {
		f, err := o.findReplica()
		if err != nil {
			return err
		}
		v, err := f.findSnapshot(snap)
		if err != nil {
			return err
		}
		if err := o.activateThickVolume(v); err != nil {
			return err
		}
		return o.checkSnapshotValid(v)
	})
}

// CloseSnapshot does nothing, because a thick snapshot is active as long as its origin is.
func (t *Thick) CloseSnapshot(context.Context, cairn.ReplicaID, cairn.SnapshotID) error { return nil }
