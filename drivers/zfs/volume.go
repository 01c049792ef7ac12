package zfs

import (
	"errors"
	"fmt"
	"io/fs"
	"path"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/image"
	"github.com/cairn-storage/cairn/drivers/pooldir"
)

// A volume is a file in its own dataset, so all dataset operations apply to it. DESIGN.md explains
// why it is not a zvol.
//
// A volume's size is that of its disk file. A revert, a clone or a stream can produce a file that
// is too small. cairn:size records the intended size, and calls that modify the replica grow the
// file to it.

// volumeRecordSize is the default record size of volumes. Hosts write smaller blocks than the 128
// KiB default for file systems.
const volumeRecordSize = "recordsize=16K"

func (f observation) isVolume() bool { return f.row["cairn:format"] != "" }

// isWritableForResize reports whether a read-only volume is temporarily writable so that its disk
// file can grow. This state is stored in cairn:format.
func (f observation) isWritableForResize() bool { return f.row["cairn:format"] == formatOpened }

const (
	formatBlock  = "block"
	formatOpened = "opened"
)

func (f observation) format() cairn.Format {
	if f.isVolume() {
		return cairn.FormatBlock
	}
	return cairn.FormatFiles
}

func isVolume(format cairn.Format) bool { return format == cairn.FormatBlock }

// exportPathIn returns the path to export for a dataset or snapshot that is mounted at dir.
func (f observation) exportPathIn(dir string) string {
	if f.isVolume() {
		return image.Path(dir)
	}
	return dir
}

// zfsEntry is the directory that appears at the root of a file system if snapdir=visible.
const zfsEntry = ".zfs"

// snapshotSize returns the size of a snapshot. For a volume, this is the size of its disk file. For
// a share, it is the bytes that the snapshot references.
func (f observation) snapshotSize(snapshot row) int64 {
	if size, _, err := image.Size(snapshotDir(f.row, snapshot)); f.isVolume() && err == nil {
		return size
	}
	return snapshot.intValue("referenced")
}

// diskSize returns the size of a mounted volume's disk file. A missing file is cairn.ErrCorrupt
// unless the volume is still being created.
func (f observation) diskSize() (int64, error) {
	size, _, err := image.Size(f.row["mountpoint"])
	if errors.Is(err, fs.ErrNotExist) && f.state != stateCreating {
		err = fmt.Errorf("dataset %s: its disk is missing: %w", f.name, cairn.ErrCorrupt)
	}
	return size, err
}

// initialReplicaState returns the state of a new replica. A volume starts in stateCreating, because
// creating it takes several steps.
func initialReplicaState(format cairn.Format) state {
	if isVolume(format) {
		return stateCreating
	}
	return stateReady
}

// hasInterruptedVolumeReceive reports whether a sealed (read-only) volume has partly received a
// stream. The partial data stays valid only while the disk matches the newest snapshot. The disk
// therefore cannot grow until the stream is completed or abandoned.
func (f observation) hasInterruptedVolumeReceive() bool {
	return f.isVolume() && f.isSealed() && f.row["receive_resume_token"] != ""
}

// growDiskFile creates or extends a volume's disk file to the replica's size. It makes a read-only
// volume temporarily writable to do so. shrinkDiskToSnapshot undoes the growth before the next
// stream is received.
func (o *op) growDiskFile(f observation) error {
	if !f.isVolume() || f.hasInterruptedVolumeReceive() {
		return nil
	}
	if err := o.mountReplica(f); err != nil {
		return err
	}
	extend := image.Grow
	switch size, err := f.diskSize(); {
	case errors.Is(err, fs.ErrNotExist):
		extend = image.Make
	case err != nil:
		return err
	case size >= f.size():
		return nil
	}
	if f.isSealed() {
		if err := o.runZFS("set", "cairn:format="+formatOpened, "readonly=off", f.name); err != nil {
			return err
		}
	}
	dir := f.row["mountpoint"]
	err := extend(dir, f.size())
	if err == nil {
		err = pooldir.Sync(dir)
	}
	if f.isSealed() {
		err = errors.Join(err, o.restoreVolumeReadOnly(f))
	}
	return err
}

// restoreVolumeReadOnly makes a volume read-only again after growDiskFile made it writable.
func (o *op) restoreVolumeReadOnly(f observation) error {
	return o.runZFS("set", readonly, "cairn:format="+formatBlock, f.name)
}

// finishVolumeCreation creates or extends the disk file of a new volume and marks the volume ready.
func (o *op) finishVolumeCreation() error {
	f, err := o.observeDataset(o.replicaDataset(o.id))
	if err == nil {
		err = o.growDiskFile(f)
	}
	if err == nil && !f.isReady() {
		err = o.runZFS("set", "cairn:state="+string(stateReady), f.name)
	}
	return err
}

// ensureDiskSize grows a volume's disk to the size that its clients expect. It abandons an
// interrupted stream that would prevent this.
func (o *op) ensureDiskSize(f observation) error {
	if f.hasInterruptedVolumeReceive() {
		return o.abortReceive(f)
	}
	return o.growDiskFile(f)
}

// rereadAndGrowDiskFile reads the dataset again, after a command has changed it, and calls
// growDiskFile.
func (o *op) rereadAndGrowDiskFile(f observation) error {
	if !f.isVolume() {
		return nil
	}
	f, err := o.observeDataset(o.replicaDataset(o.id))
	if err != nil {
		return err
	}
	return o.growDiskFile(f)
}

// growRevertCloneDisk grows the disk file in the clone that a revert has created, before the clone
// replaces the replica's dataset.
func (o *op) growRevertCloneDisk(f observation) error {
	if !f.isVolume() {
		return nil
	}
	f, err := o.observeDataset(f.name)
	if err != nil {
		return err
	}
	revertClone := f.findSiblingDataset(f.name + revertCloneSuffix)
	return o.growDiskFile(observation{name: revertClone["name"], row: revertClone})
}

// wouldShrinkDisk reports whether a rollback to the snapshot would make the disk smaller than the
// replica's size.
func (o *op) wouldShrinkDisk(f observation, snapshot row) (bool, error) {
	if !f.isVolume() {
		return false, nil
	}
	if err := o.mountReplica(f); err != nil {
		return false, err
	}
	size, _, err := image.Size(snapshotDir(f.datasetOf(snapshot), snapshot))
	return size < f.size(), err
}

// shrinkDiskToSnapshot rolls a read-only volume back to its newest snapshot if the disk file has
// grown since that snapshot. ZFS receives an incremental stream only into an unmodified dataset.
func (o *op) shrinkDiskToSnapshot(f observation) error {
	own := snapshotsOf(f.name, f.snapshots)
	if !f.isVolume() || len(own) == 0 || f.row["receive_resume_token"] != "" {
		return nil
	}
	newest := newestSnapshot(own)
	before, _, err := image.Size(snapshotDir(f.row, newest))
	if err != nil {
		return err
	}
	if now, err := f.diskSize(); err != nil || now == before {
		return err
	}
	return o.runZFS("rollback", newest["name"])
}

// snapshotDir returns the directory of a snapshot of a mounted dataset.
func snapshotDir(dataset, snapshot row) string {
	return path.Join(dataset["mountpoint"], zfsEntry, "snapshot", snapshot.snapshotName())
}

// checkCloneable returns cairn.ErrPrecondition if the snapshot has another format, and
// cairn.ErrDataLoss if it is larger than size.
func (o *op) checkCloneable(f observation, snapshot row, format cairn.Format, size int64) error {
	switch {
	case f.isVolume() != isVolume(format):
		return fmt.Errorf("snapshot %s: has another format: %w", snapshot["name"], cairn.ErrPrecondition)
	case !f.isVolume():
		return checkCloneFits(f, snapshot, size)
	}
	if err := o.mountReplica(f); err != nil {
		return err
	}
	diskSize, _, err := image.Size(snapshotDir(f.datasetOf(snapshot), snapshot))
	if err == nil && diskSize > size {
		err = fmt.Errorf("snapshot %s: has %s, more than %s: %w", snapshot["name"], cairn.FormatSize(diskSize), cairn.FormatSize(size), cairn.ErrDataLoss)
	}
	return err
}

// checkAdoptableDiskFile verifies that an unmanaged dataset contains a disk file of the given size
// and nothing else.
func (o *op) checkAdoptableDiskFile(r row, size int64) error {
	if r["mounted"] != "yes" {
		return fmt.Errorf("dataset %s: is not mounted, so Cairn cannot tell whether it has a volume; run: zfs mount '%s': %w", r["name"], r["name"], cairn.ErrPrecondition)
	}
	return image.Check(r["mountpoint"], size, zfsEntry)
}
