package btrfs

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/pooldir"
)

// Receive creates a snapshot from the stream, and removes the remains if the stream is interrupted.
//
// For a new replica, the received subvolume is the snapshot. The data is a sealed copy of it, and
// the replica is committed once both are complete.
//
// For an existing replica, the subvolume is received into a separate directory and then
// snapshotted, because the kernel cannot move a read-only subvolume. The data is unchanged until
// Revert.
func (p *Pool) Receive(ctx context.Context, spec drivers.ReceiveSpec, r io.Reader) error {
	return runWithReplicaLockNoResult(ctx, p, spec.ID, "receive", func(o *op) error {
		if err := cairn.CheckName("snapshot", string(spec.Snapshot)); err != nil {
			return err
		}
		if err := checkSpec(spec.CreateSpec); err != nil {
			return err
		}
		f, err := o.observeReplica()
		if errors.Is(err, cairn.ErrNotFound) || err == nil && !f.isReady() && !f.isDamaged() {
			return o.receiveFull(spec, r)
		}
		if err == nil {
			f, err = o.observeReadyReplica(spec.Epoch)
		}
		if err != nil {
			return err
		}
		return o.receiveIncremental(f, spec, r)
	})
}

// receiveFull creates a replica from a full stream.
func (o *op) receiveFull(spec drivers.ReceiveSpec, r io.Reader) error {
	if spec.Base != "" {
		return fmt.Errorf("does not exist, but the stream starts from snapshot %s: %w", spec.Base, cairn.ErrPrecondition)
	}
	want := newMetadata(spec.CreateSpec, stateReady)
	_, err := o.ensureReplica(spec.CreateSpec, want, func(work string) error {
		snapshot := filepath.Join(work, "snapshots", string(spec.Snapshot))
		if err := o.receiveSubvolume(snapshot, spec, r, &want.LeftOut); err != nil {
			return err
		}
		if want.LeftOut != "" {
			if err := o.writeMetadata(work, want); err != nil {
				return err
			}
		}
		return o.cloneDataSubvolume(snapshot, filepath.Join(work, "data"), want, true)
	})
	return err
}

// receiveIncremental adds a snapshot to an existing replica.
func (o *op) receiveIncremental(f observation, spec drivers.ReceiveSpec, r io.Reader) error {
	if _, err := f.findSnapshot(spec.Snapshot); !errors.Is(err, cairn.ErrNotFound) {
		return err
	}
	if spec.Base == "" {
		return fmt.Errorf("already exists, and the stream does not start from one of its snapshots: %w", cairn.ErrExists)
	}
	if _, err := f.findSnapshot(spec.Base); err != nil {
		return fmt.Errorf("base: %w: %w", cairn.ErrPrecondition, err)
	}
	// Remove the base snapshot's quota limit, which the received subvolume would inherit. That
	// limit dates from when the snapshot was taken.
	if err := o.setQuotaLimit(o.replicaPath("snapshots", string(spec.Base)), unlimited); err != nil {
		return err
	}
	leftOut := ""
	if err := o.receiveAndCommitSnapshot(spec, r, &leftOut); err != nil {
		return o.undoAfterError(err, func() error { return o.cleanUpInterruptedCalls(&f) })
	}
	if f.LeftOut == leftOut {
		return nil
	}
	f.LeftOut = leftOut
	return o.writeMetadata(o.replicaDir(o.id), f.metadata)
}

// receiveAndCommitSnapshot atomically adds the stream as a snapshot of an existing replica.
func (o *op) receiveAndCommitSnapshot(spec drivers.ReceiveSpec, r io.Reader, leftOut *string) error {
	receivedPath := o.replicaPath("receive", string(spec.Snapshot))
	if err := o.receiveSubvolume(receivedPath, spec, r, leftOut); err != nil {
		return err
	}
	if err := o.syncFS(); err != nil {
		return err
	}
	if err := o.snapshotSubvolume("COMMIT make snapshot", receivedPath, o.replicaPath("snapshots", string(spec.Snapshot)), true); err != nil {
		return err
	}
	return o.removePath(receivedPath)
}

// receiveSubvolume creates a subvolume at path from the stream. The parent directory must be empty.
// It stores in leftOut a description of the files that the stream could not carry. The required
// space is unknown because of compression and shared blocks, so the receive is cancelled if free
// space runs low.
func (o *op) receiveSubvolume(path string, spec drivers.ReceiveSpec, r io.Reader, leftOut *string) error {
	return o.budget.Run(o.ctx, pooldir.Cost{}, func(ctx context.Context) error {
		return (&op{Pool: o.Pool, ctx: ctx, id: o.id}).applyStream(path, spec, r, leftOut)
	})
}

func (o *op) applyStream(path string, spec drivers.ReceiveSpec, r io.Reader, leftOut *string) (err error) {
	if spec.Exchange {
		*leftOut, err = o.receiveFromOtherDriver(path, spec, r)
	} else {
		in := &commandReader{in: bufio.NewReaderSize(r, copyBytes)}
		err = o.runModifyingStep("receive", func() error { return o.runBtrfsWithStreams(in, nil, "receive", filepath.Dir(path)) })
		if errors.Is(err, errTreeFollows) {
			if err = o.removePath(path); err == nil {
				err = o.receiveFileArchive(path, spec, in.in)
			}
		}
	}
	if err != nil {
		return err
	}
	return checkReceivedSubvolume(path)
}

// checkReceivedSubvolume verifies that the stream contained exactly the requested snapshot, and
// that the snapshot is complete.
func checkReceivedSubvolume(path string) error {
	entries, err := os.ReadDir(filepath.Dir(path))
	if err != nil {
		return err
	}
	if len(entries) != 1 || entries[0].Name() != filepath.Base(path) {
		return fmt.Errorf("the stream must contain only snapshot %s, but it created %v: %w", filepath.Base(path), entries, cairn.ErrPrecondition)
	}
	s, err := statSubvolume(path)
	if err == nil && (!s.isReadOnly() || s.Received == uuid{}) {
		err = fmt.Errorf("the stream has ended and %s is not complete: %w", path, cairn.ErrCorrupt)
	}
	return err
}

// Partial always returns an empty token, because btrfs cannot resume a stream.
func (p *Pool) Partial(context.Context, cairn.ReplicaID) (token string, snap cairn.SnapshotID, err error) {
	return "", "", nil
}

// Abandon removes the remains of an interrupted receive. It also removes the replica if that
// receive created it.
func (p *Pool) Abandon(ctx context.Context, id cairn.ReplicaID, epoch uint64) error {
	return runWithReplicaLockNoResult(ctx, p, id, "abandon", func(o *op) error {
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
		switch {
		case !f.committed:
			return o.removeWorkDir()
		case f.isReady():
			return o.cleanUpInterruptedCalls(&f)
		}
		return nil
	})
}
