package lvm

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// Values of the tag cairn.state. A complete, managed volume has no such tag.
const (
	stateCreating  = "making"    // the volume is being created and is safe to remove
	stateAdopting  = "adopting"  // the volume still belongs to the user and is never removed
	stateReleasing = "releasing" // the volume already belongs to the user again
	stateClearing  = "clearing"  // the volume is being zeroed before removal and is safe to remove
)

// replicaVolumes holds the logical volumes that belong to one replica.
type replicaVolumes struct {
	id        cairn.ReplicaID
	head      volume // volume with the replica's current data
	epoch     uint64
	leftovers []volume // volumes left by interrupted calls; safe to remove
	retired   []volume // thick volumes replaced by a revert and retained for their snapshots
	snapshots []volume // all snapshots, including incomplete ones, sorted by name
}

// replacementSuffix ends the name of a volume that will replace the replica's volume.
// retiredSuffix, followed by a number, ends the name of a replaced volume that still has snapshots.
const (
	replacementSuffix = "+"
	retiredSuffix     = "++"
)

// snapshotName returns the name of a snapshot's logical volume. IDs contain no plus sign, so the
// name is unique.
func (o *op) snapshotName(snap cairn.SnapshotID) string { return string(o.id) + "+" + string(snap) }

// findReplica returns the volumes of o's replica. It returns cairn.ErrNotFound only if the replica
// is certainly absent, that is, missing from a listing in which the pool had the expected ownership
// tag.
func (o *op) findReplica() (replicaVolumes, error) {
	all, err := o.listVolumes()
	if err != nil {
		return replicaVolumes{}, err
	}
	return o.replicaFromListing(all)
}

func (o *op) replicaFromListing(all listing) (replicaVolumes, error) {
	f := replicaVolumes{id: o.id}
	var heads, others []volume
	for _, v := range all.volumes {
		switch {
		case v.Pool != o.thin:
		case v.tags["id"] == string(o.id) && strings.HasPrefix(v.Name, string(o.id)+retiredSuffix):
			// A volume that a revert replaced has old data and must never become the current
			// volume.
			others = append(others, v)
		case v.tags["id"] == string(o.id):
			heads = append(heads, v)
		case v.tags["of"] == string(o.id):
			f.snapshots = append(f.snapshots, v)
		}
	}
	if len(heads) == 0 {
		return replicaVolumes{}, o.missingReplicaError(all, f)
	}
	slices.SortFunc(heads, func(a, b volume) int { return cmp.Compare(currentVolumeRank(b), currentVolumeRank(a)) })
	f.head = heads[0]
	for _, v := range append(heads[1:], others...) {
		if o.isThick() && all.hasSnapshots(v) {
			f.retired = append(f.retired, v)
		} else {
			f.leftovers = append(f.leftovers, v)
		}
	}
	slices.SortFunc(f.snapshots, func(a, b volume) int { return cmp.Compare(a.tags["snapshot"], b.tags["snapshot"]) })
	var err error
	f.epoch, err = f.head.numericTag("epoch")
	return f, err
}

// currentVolumeRank ranks the volumes tagged with one replica's ID. The complete volume from the
// latest revert ranks highest and holds the replica's current data.
func currentVolumeRank(v volume) int {
	if v.tags["state"] != "" {
		return -1
	}
	turn, err := strconv.Atoi(cmp.Or(v.tags["turn"], "0"))
	if err != nil {
		return -1
	}
	return turn
}

// missingReplicaError returns the error for the case that no volume is tagged with the replica's
// ID.
func (o *op) missingReplicaError(all listing, f replicaVolumes) error {
	switch v := all.findVolume(string(o.id)); {
	case v != nil:
		return fmt.Errorf("logical volume %s has no Cairn tag for this replica: %w", o.lvPath(v.Name), drivers.ErrForeign)
	case len(f.snapshots) > 0:
		return fmt.Errorf("logical volume %s is a snapshot of the replica, but the replica itself is missing: %w", o.lvPath(f.snapshots[0].Name), cairn.ErrPrecondition)
	}
	return cairn.ErrNotFound
}

// creationOrder returns a number that orders volumes by creation: LVM's thin device ID, or the tag
// cairn.order of a thick snapshot.
func (v volume) creationOrder() uint64 {
	if order, err := v.numericTag("order"); err == nil && order > 0 {
		return order
	}
	return uint64(v.Thin)
}

func (f replicaVolumes) isReady() bool { return f.head.tags["state"] == "" }

// roundToExtents rounds size up to a multiple of the volume group's extent size.
func (v volume) roundToExtents(size int64) int64 {
	extent := int64(v.Extent)
	return (size + extent - 1) / extent * extent
}

// logicalSize returns the size that users see. It is stored in a tag, because LVM rounds sizes up
// to extents. A larger device means that a resize was interrupted before it updated the tag.
func (v volume) logicalSize() (int64, error) {
	tag, err := v.numericTag("size")
	size := int64(tag)
	switch {
	case err != nil:
		return 0, err
	case int64(v.Size) < size:
		return 0, fmt.Errorf("logical volume %s has %d bytes instead of %d; was it reduced?: %w", v.Name, v.Size, size, cairn.ErrCorrupt)
	case int64(v.Size) > v.roundToExtents(size) && !v.hasFileSystem:
		// Only a block volume reports the larger size. A file share reports the size in its tag,
		// because its file system may not have been extended yet.
		return int64(v.Size), nil
	}
	return size, nil
}

// findSnapshot returns a managed snapshot. The error is cairn.ErrNotFound if the replica certainly
// has no such snapshot, and cairn.ErrPrecondition if the snapshot is incomplete.
func (f replicaVolumes) findSnapshot(snap cairn.SnapshotID) (volume, error) {
	if err := cairn.CheckName("snapshot", string(snap)); err != nil {
		return volume{}, err
	}
	at := slices.IndexFunc(f.snapshots, func(v volume) bool { return v.tags["snapshot"] == string(snap) })
	switch {
	case at < 0:
		return volume{}, fmt.Errorf("snapshot %s: %w", snap, cairn.ErrNotFound)
	case f.snapshots[at].tags["state"] != "":
		return f.snapshots[at], fmt.Errorf("snapshot %s: is incomplete: %w", snap, cairn.ErrPrecondition)
	}
	return f.snapshots[at], nil
}

// findReadyReplica finds the replica, checks that it is complete, and rejects a stale epoch with
// acceptEpoch.
func (o *op) findReadyReplica(epoch uint64) (replicaVolumes, error) {
	f, err := o.findReplica()
	if err != nil {
		return replicaVolumes{}, err
	}
	if !f.isReady() {
		return replicaVolumes{}, fmt.Errorf("logical volume %s is incomplete: %w", o.lvPath(f.head.Name), cairn.ErrPrecondition)
	}
	if _, err := f.head.logicalSize(); err != nil {
		return replicaVolumes{}, err
	}
	err = o.acceptEpoch(&f, epoch)
	return f, err
}

// acceptEpoch rejects an epoch below the replica's, and persists a higher one before any work is
// done under it. It also finishes an interrupted revert.
func (o *op) acceptEpoch(f *replicaVolumes, epoch uint64) error {
	if epoch < f.epoch {
		return fmt.Errorf("epoch %d is below %d: %w", epoch, f.epoch, cairn.ErrStale)
	}
	if err := o.setTags(&f.head, "epoch="+strconv.FormatUint(epoch, 10)); err != nil {
		return err
	}
	f.epoch = epoch
	return o.cleanUpInterruptedCalls(f)
}

// cleanUpInterruptedCalls removes the volumes left by interrupted calls, and renames the volume
// with the current data to the replica ID.
func (o *op) cleanUpInterruptedCalls(f *replicaVolumes) error {
	name := string(o.id)
	for len(f.leftovers) > 0 {
		if left := f.leftovers[0].Name; left != name && !strings.HasPrefix(left, name+replacementSuffix) {
			return fmt.Errorf("logical volumes %s and %s are both tagged as this replica, and Cairn did not create %s: %w", o.lvPath(f.head.Name), o.lvPath(left), left, cairn.ErrPrecondition)
		}
		if err := o.removeVolume(f.leftovers[0]); err != nil {
			return err
		}
		f.leftovers = f.leftovers[1:]
	}
	if f.head.Name == name || !f.isReady() {
		return nil
	}
	for _, v := range f.retired {
		if v.Name == name {
			if err := o.renameVolume(&v, name+retiredSuffix+cmp.Or(v.tags["turn"], "0")); err != nil {
				return err
			}
		}
	}
	if err := o.renameVolume(&f.head, name); err != nil {
		return err
	}
	all, err := o.listVolumes()
	if err != nil {
		return err
	}
	renamed := all.findVolume(name) // The rename has changed the device path.
	if renamed == nil || renamed.tags["id"] != name {
		return fmt.Errorf("logical volume %s: no longer exists: %w", o.lvPath(name), cairn.ErrPrecondition)
	}
	f.head = *renamed
	return nil
}

// removeOrUnmanageVolume removes a volume. A partly adopted or released volume is returned to the
// user instead.
func (o *op) removeOrUnmanageVolume(v volume) error {
	switch v.tags["state"] {
	case stateAdopting:
		return o.unmanageVolume(v, v.tags["adopted"])
	case stateReleasing:
		return o.unmanageVolume(v, v.tags["released"])
	}
	return o.removeVolume(v)
}

// removeVolume removes a managed logical volume. It returns cairn.ErrInUse if the device is open.
func (o *op) removeVolume(v volume) error {
	if err := o.unmountVolume(v); err != nil {
		return err
	}
	if err := o.zeroBeforeRemoval(&v); err != nil {
		return err
	}
	if err := o.runLVM("lvremove", "-f", o.lvPath(v.Name)); err != nil && !errors.Is(err, errVolumeNotFound) {
		return err
	}
	return nil
}

// replicaToObject converts a replica's volumes to a drivers.Object. An inactive replica is not
// ready.
func (o *op) replicaToObject(f replicaVolumes) (drivers.Object, error) {
	size, err := f.head.logicalSize()
	if err != nil && f.isReady() {
		return drivers.Object{}, err
	}
	object := drivers.Object{
		ID: f.id, Epoch: f.epoch, Size: size, Format: drivers.FormatOf(o.files == nil), Label: f.head.tags["label"],
		Sealed: f.head.tags["sealed"] != "", Reverted: cairn.SnapshotID(f.head.tags["reverted"]), Source: cairn.SnapshotID(f.head.tags["source"]),
		WasActive: f.head.tags["active"] == strconv.FormatUint(f.epoch, 10),
	}
	if f.isReady() {
		if object.Ready, err = f.head.isActive(); err != nil {
			return drivers.Object{}, err
		}
		object.Ready = object.Ready && o.isExportable(f.head)
	}
	if object.Ready {
		object.Root = o.exportRoot(f.head)
	}
	for _, v := range f.snapshots {
		snap := drivers.SnapshotObject{ID: cairn.SnapshotID(v.tags["snapshot"]), Order: v.creationOrder()}
		if f.isReady() && v.tags["state"] == "" {
			snap.Ready, snap.Root = true, o.exportRoot(v)
		}
		object.Snapshots = append(object.Snapshots, snap)
	}
	return object, nil
}
