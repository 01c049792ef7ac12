package lvm

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
)

// Receive creates a snapshot from a stream, by writing its blocks to a writable snapshot of the
// base. A newly created replica has the snapshot's data. The data of an existing replica is
// unchanged until Revert makes it equal to the snapshot.
func (p *Pool) Receive(ctx context.Context, spec drivers.ReceiveSpec, r io.Reader) error {
	return runWithReplicaLockNoResult(ctx, p.store, spec.ID, "receive", func(o *op) error {
		if err := errors.Join(o.checkSpec(spec.CreateSpec), cairn.CheckName("snapshot", string(spec.Snapshot))); err != nil {
			return err
		}
		if spec.Exchange {
			return o.receiveArchive(spec, r)
		}
		f, err := o.findReplica()
		switch {
		case err == nil && f.isReady():
			return o.receiveIncremental(f, spec, r)
		case err != nil && !errors.Is(err, cairn.ErrNotFound):
			return err
		case spec.Base != "":
			return fmt.Errorf("base %s: the replica does not exist: %w", spec.Base, cairn.ErrPrecondition)
		}
		stream, err := openStream(r, spec.Snapshot, "")
		if err != nil {
			return err
		}
		if stream.isContinuationOf(f.head) {
			if err := o.acceptEpoch(&f, spec.Epoch); err != nil {
				return err
			}
			if err := o.finishFullReceive(f, stream); err != nil {
				return err
			}
			return o.ensureMounted(&f.head)
		}
		if stream.From > 0 {
			return fmt.Errorf("stream: resumes at offset %d, but the earlier data has not been received: %w", stream.From, cairn.ErrPrecondition)
		}
		spec.Size = stream.Size
		_, err = o.ensureReplica(spec.CreateSpec, provenance{}, func(pool volume) error { return o.receiveFull(spec, pool, stream) })
		return err
	})
}

// receiveFull creates a replica from a full stream.
func (o *op) receiveFull(spec drivers.ReceiveSpec, pool volume, stream *streamReader) error {
	var extraTags []string
	if o.files != nil {
		extraTags = []string{"sealed=" + sealed}
	}
	if _, err := o.createThinVolume(spec.CreateSpec, pool, extraTags...); err != nil {
		return err
	}
	f, err := o.findReplica()
	if err != nil {
		return err
	}
	return o.finishFullReceive(f, stream)
}

// finishFullReceive writes the stream to an incomplete replica, snapshots it and marks it complete.
func (o *op) finishFullReceive(f replicaVolumes, stream *streamReader) error {
	err := o.applyStream(&f.head, stream)
	if err == nil {
		err = o.takeSnapshot(f, stream.Snapshot)
	}
	if err == nil {
		return o.markVolumeComplete(f.head)
	}
	return o.cleanUpFailedReceive(err)
}

// findReceiveBase returns the base of an incremental stream, and the incomplete snapshot that an
// earlier attempt left, if any. The base is the zero value if the snapshot has already been
// received.
func (o *op) findReceiveBase(f *replicaVolumes, spec drivers.ReceiveSpec) (base, partial volume, err error) {
	if err := o.acceptEpoch(f, spec.Epoch); err != nil {
		return volume{}, volume{}, err
	}
	partial, err = f.findSnapshot(spec.Snapshot)
	switch {
	case err == nil:
		return volume{}, partial, nil
	case spec.Base == "":
		return volume{}, partial, fmt.Errorf("full stream for an existing replica: %w", cairn.ErrExists)
	}
	base, err = f.findSnapshot(spec.Base)
	if errors.Is(err, cairn.ErrNotFound) {
		err = fmt.Errorf("does not exist on this pool: %w", cairn.ErrPrecondition)
	}
	if err != nil {
		return volume{}, partial, fmt.Errorf("base %s: %w", spec.Base, err)
	}
	return base, partial, nil
}

// receiveIncremental creates a snapshot of an existing replica from an incremental stream.
func (o *op) receiveIncremental(f replicaVolumes, spec drivers.ReceiveSpec, r io.Reader) error {
	base, partial, err := o.findReceiveBase(&f, spec)
	if err != nil || base.Name == "" {
		return err
	}
	stream, err := openStream(r, spec.Snapshot, spec.Base)
	if err != nil {
		return err
	}
	if !stream.isContinuationOf(partial) {
		if stream.From > 0 {
			return fmt.Errorf("stream: resumes at offset %d, but the earlier data has not been received: %w", stream.From, cairn.ErrPrecondition)
		}
		if err := o.createReceiveVolume(base, partial, stream.Snapshot, stream.Size); err != nil {
			return err
		}
	}
	if err := o.writeReceivedSnapshot(stream.Snapshot, stream.Size, func(v *volume) error { return o.applyStream(v, stream) }); err != nil {
		return o.cleanUpFailedReceive(err)
	}
	return nil
}

// createReceiveVolume creates the writable snapshot of base that a stream is written to. It first
// removes the incomplete volume of an earlier attempt.
func (o *op) createReceiveVolume(base, partial volume, snap cairn.SnapshotID, size int64) error {
	if partial.Name != "" {
		if err := o.removeOrUnmanageVolume(partial); err != nil {
			return err
		}
	}
	args := append([]string{"-y", "-s", "-k", "y", "-p", "rw", "-n", o.snapshotName(snap)}, o.snapshotTagArgs(snap, size)...)
	return o.runLVM("lvcreate", append(args, o.lvPath(base.Name))...)
}

// writeReceivedSnapshot calls write on the volume from createReceiveVolume, and then makes the
// volume a complete, read-only snapshot.
func (o *op) writeReceivedSnapshot(snap cairn.SnapshotID, size int64, write func(*volume) error) error {
	f, err := o.findReplica()
	if err != nil {
		return err
	}
	v, err := f.findSnapshot(snap)
	if v.Name == "" {
		return err
	}
	if err := o.growVolume(&v, size); err != nil {
		return err
	}
	if err := o.activateSnapshot(v, o); err != nil {
		return err
	}
	if err := errors.Join(write(&v), o.withoutCancel().deactivateSnapshot(v.Name, o)); err != nil {
		return err
	}
	// Check again for missing disks. The write may have taken hours, and LVM would change the
	// metadata even while disks are missing.
	if _, err := o.listVolumes(); err != nil {
		return err
	}
	if err := o.runLVM("lvchange", "-p", "r", o.lvPath(v.Name)); err != nil {
		return err
	}
	return o.markVolumeComplete(v)
}

// applyStream durably writes all records of a stream to a volume. If the stream is interrupted, it
// records the offset reached.
func (o *op) applyStream(v *volume, stream *streamReader) (err error) {
	f, err := os.OpenFile(v.Path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	received, recorded := stream.From, stream.From
	for {
		at, length, data, err := stream.readRecord()
		switch {
		case errors.Is(err, errEndOfStream):
			if err := o.runModifyingStep("flush", f.Sync); err != nil {
				return err
			}
			// The stream is complete, so remove the tag with the resume offset. If a later step
			// fails, the whole stream must be sent again.
			return o.setTags(v, "at=")
		case errors.Is(err, errInterrupted) && received > recorded:
			return errors.Join(err, o.saveResumeOffset(v, f, stream, received))
		case err != nil:
			return err
		}
		if err := o.writeRecord(f, at, min(length, int64(v.Size)-at), data); err != nil {
			return err
		}
		if received = at + length; received-recorded >= checkpointInterval {
			if err := o.saveResumeOffset(v, f, stream, received); err != nil {
				return err
			}
			recorded = received
		}
	}
}

// writeRecord writes one stream record to the volume, or zeros if data is nil. It ignores a record
// with a length of zero or less. Such a record lies beyond the end of this volume, in the sender's
// last extent.
func (o *op) writeRecord(f *os.File, at, length int64, data []byte) error {
	if length <= 0 {
		return nil
	}
	return o.runModifyingStep("write blocks", func() error {
		if data == nil {
			return discardAndZero(f, at, at+length)
		}
		_, err := f.WriteAt(data[:length], at)
		return err
	})
}

// cleanUpFailedReceive removes the incomplete volumes of a failed stream, so that a full thin pool
// does not stay full. It retains them if the stream was only interrupted and can resume.
func (o *op) cleanUpFailedReceive(err error) error {
	if errors.Is(err, errInterrupted) {
		return err
	}
	return calls.Undo(o.ctx, err, func() error {
		f, err := o.findReplica()
		if errors.Is(err, cairn.ErrNotFound) {
			return nil
		}
		if err != nil {
			return err
		}
		return o.removePartialReceive(f)
	})
}

// removePartialReceive removes the incomplete replica or snapshots that a stream left.
func (o *op) removePartialReceive(f replicaVolumes) error {
	if !f.isReady() {
		return o.removeReplica(f)
	}
	for _, v := range f.snapshots {
		if v.tags["state"] == stateCreating {
			if err := o.removeVolume(v); err != nil {
				return err
			}
		}
	}
	return nil
}

// Abandon removes the incomplete replica or snapshots that a stream left.
func (p *Pool) Abandon(ctx context.Context, id cairn.ReplicaID, epoch uint64) error {
	return runWithReplicaLockNoResult(ctx, p.store, id, "abandon", func(o *op) error {
		f, err := o.findReplica()
		if errors.Is(err, cairn.ErrNotFound) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := o.acceptEpoch(&f, epoch); err != nil {
			return err
		}
		return o.removePartialReceive(f)
	})
}
