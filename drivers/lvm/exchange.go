package lvm

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/archive"
	"github.com/cairn-storage/cairn/drivers/image"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// Snapshots are exchanged with pools of other drivers as archive streams. A share is sent as its
// files, and a volume as a directory with a single file.

// ExchangeVersion implements drivers.Exchanger.
func (p *Pool) ExchangeVersion() int { return archive.Version }

var _ drivers.Exchanger = (*Pool)(nil)

// sendArchive implements Send for a destination pool of another driver.
func (o *op) sendArchive(spec drivers.SendSpec, w io.Writer) error {
	snap, base, release, err := o.pinSendSnapshots(spec)
	if err != nil {
		return err
	}
	defer release()
	label := archive.Label{Tree: string(spec.Snapshot), Base: string(spec.Base)}
	if o.files == nil {
		return o.sendDisk(snap, base, label, w)
	}
	return o.sendFiles(snap, base, label, min(max(spec.Version, 1), archive.Version), w)
}

func (o *op) sendDisk(snap, base volume, label archive.Label, w io.Writer) (err error) {
	f, done, err := o.openSnapshot(snap)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, done()) }()
	d := archive.Disk{Name: image.Path(""), Data: uncachedReader{f}}
	if d.Size, err = snap.logicalSize(); err != nil {
		return err
	}
	if label.Base != "" {
		if d.Before, err = base.logicalSize(); err != nil {
			return err
		}
	}
	spans, err := o.diffVolumes(base, snap)
	if err != nil {
		return err
	}
	for _, part := range spans {
		d.Changes = append(d.Changes, tree.Difference{Start: part.start, End: part.end, Zero: part.isDiscarded})
	}
	return d.Write(o.ctx, w, label)
}

func (o *op) sendFiles(snap, base volume, label archive.Label, version int, w io.Writer) (err error) {
	d := archive.Diff{}
	top, done, err := o.openSnapshotTree(snap)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, done()) }()
	if d.Tree = top; label.Base != "" {
		top, done, err := o.openSnapshotTree(base)
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, done()) }()
		createdAt, err := base.numericTag("cut")
		if err != nil {
			return err
		}
		// Skip the files that are unchanged since the base's creation time, stored in its cairn.cut
		// tag. Without the tag the time is 1970, so all files are read.
		d.Base, d.Unchanged = top, archive.UnchangedSince(time.Unix(int64(createdAt), 0))
	}
	return d.Write(o.ctx, w, label, version)
}

// openSnapshotTree opens the file tree of a snapshot for a stream. The caller must call done to
// close it.
func (o *op) openSnapshotTree(v volume) (top *tree.Dir, done func() error, err error) {
	if err := o.activateSnapshot(v, o); err != nil {
		return nil, nil, err
	}
	deactivate := func() error { return o.withoutCancel().deactivateSnapshot(v.Name, o) }
	if top, err = mountDetached(v); err != nil {
		return nil, nil, errors.Join(err, deactivate())
	}
	return top, func() error { top.Release(); return deactivate() }, nil
}

// mountDetached mounts a snapshot's file system without attaching it to the directory tree. The
// mount lasts until the returned directory is closed, so it does not interfere with exporters and
// cannot outlive a crash.
func mountDetached(v volume) (*tree.Dir, error) {
	k, _, err := detectFS(v.Path)
	if err != nil {
		return nil, err
	}
	fsContext, err := unix.Fsopen(k.name, unix.FSOPEN_CLOEXEC)
	if err != nil {
		return nil, fmt.Errorf("fsopen %s: %w", k.name, err)
	}
	defer unix.Close(fsContext)
	err = unix.FsconfigSetString(fsContext, "source", v.Path)
	for option := range strings.SplitSeq("ro,"+k.readOnly, ",") {
		err = errors.Join(err, unix.FsconfigSetFlag(fsContext, option))
	}
	if err == nil {
		err = unix.FsconfigCreate(fsContext)
	}
	if err != nil {
		return nil, fmt.Errorf("mount %s: %w; see dmesg for details", v.Path, err)
	}
	mounted, err := unix.Fsmount(fsContext, unix.FSMOUNT_CLOEXEC, unix.MOUNT_ATTR_RDONLY|unix.MOUNT_ATTR_NODEV|unix.MOUNT_ATTR_NOSUID)
	if err != nil {
		return nil, fmt.Errorf("mount %s: %w", v.Path, err)
	}
	defer unix.Close(mounted)
	return tree.Open(mounted, ".")
}

// incomingArchive is an opened stream from a pool of another driver.
type incomingArchive struct {
	size  int64                 // size of the resulting snapshot
	write func(v *volume) error // durably applies the stream to a volume that is empty or equals the base
}

// openArchive reads the header of an archive stream.
func (o *op) openArchive(spec drivers.ReceiveSpec, r io.Reader) (incomingArchive, error) {
	stream, err := archive.Open(r, archive.Label{Tree: string(spec.Snapshot), Base: string(spec.Base)})
	if err != nil {
		return incomingArchive{}, err
	}
	if o.files != nil {
		return incomingArchive{spec.Size, func(v *volume) error { return o.applyFileArchive(*v, stream) }}, nil
	}
	disk, err := stream.Disk(image.Path(""))
	if err != nil {
		return incomingArchive{}, err
	}
	return incomingArchive{disk.Size, func(v *volume) error { return o.applyDiskArchive(*v, disk) }}, nil
}

// receiveArchive implements Receive for a stream from a pool of another driver.
func (o *op) receiveArchive(spec drivers.ReceiveSpec, r io.Reader) error {
	f, err := o.findReplica()
	switch {
	case err == nil && f.isReady():
		return o.receiveIncrementalArchive(f, spec, r)
	case err != nil && !errors.Is(err, cairn.ErrNotFound):
		return err
	case spec.Base != "":
		return fmt.Errorf("base %s: the replica does not exist: %w", spec.Base, cairn.ErrPrecondition)
	}
	from, err := o.openArchive(spec, r)
	if err != nil {
		return err
	}
	spec.Size = from.size
	_, err = o.ensureReplica(spec.CreateSpec, provenance{}, func(pool volume) error { return o.receiveFullArchive(spec, pool, from) })
	return err
}

// receiveFullArchive creates a replica from an archive stream.
func (o *op) receiveFullArchive(spec drivers.ReceiveSpec, pool volume, from incomingArchive) error {
	if err := o.checkMinSize(spec.Size); err != nil {
		return err
	}
	var extraTags []string
	if o.files != nil {
		extraTags = []string{"sealed=" + sealed}
	}
	if _, err := o.createThinVolume(spec.CreateSpec, pool, extraTags...); err != nil {
		return err
	}
	if err := o.mkfs(); err != nil {
		return err
	}
	f, err := o.findReplica()
	if err == nil {
		err = from.write(&f.head)
	}
	if err == nil {
		err = o.takeSnapshot(f, spec.Snapshot)
	}
	if err == nil {
		return o.markVolumeComplete(f.head)
	}
	return o.cleanUpFailedReceive(err)
}

// receiveIncrementalArchive creates a snapshot by applying an archive stream to its base.
func (o *op) receiveIncrementalArchive(f replicaVolumes, spec drivers.ReceiveSpec, r io.Reader) error {
	base, partial, err := o.findReceiveBase(&f, spec)
	if err != nil || base.Name == "" {
		return err
	}
	from, err := o.openArchive(spec, r)
	if err != nil {
		return err
	}
	// A size of 0 means that the volume has the same size as the base snapshot.
	if from.size == 0 {
		if from.size, err = base.logicalSize(); err != nil {
			return err
		}
	}
	if err = o.createReceiveVolume(base, partial, spec.Snapshot, from.size); err == nil {
		err = o.writeReceivedSnapshot(spec.Snapshot, from.size, from.write)
	}
	if err != nil {
		return o.cleanUpFailedReceive(err)
	}
	return nil
}

func (o *op) applyDiskArchive(v volume, disk *archive.DiskReader) (err error) {
	f, err := os.OpenFile(v.Path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	err = disk.Apply(o.ctx, func(at, length int64, data []byte) error {
		return o.writeRecord(f, at, min(length, int64(v.Size)-at), data)
	})
	if err != nil {
		return err
	}
	return o.runModifyingStep("flush", f.Sync)
}

// applyFileArchive durably applies an archive stream to the file system of a volume.
func (o *op) applyFileArchive(v volume, stream *archive.Reader) (err error) {
	if err := o.mount(v, false); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, o.withoutCancel().unmountPath(o.exportRoot(v))) }()
	if err := o.growFileSystem(v); err != nil {
		return err
	}
	top, err := tree.Open(unix.AT_FDCWD, o.exportRoot(v))
	if err != nil {
		return err
	}
	defer top.Release()
	missing, err := stream.Apply(o.ctx, top, tree.DoUntilCancelled(o.ctx))
	if err == nil && missing != (archive.Missing{}) {
		o.log.Warn("lvm: some data from the pool of another driver could not be stored", "replica", o.id, "missing", missing)
	}
	return err
}
