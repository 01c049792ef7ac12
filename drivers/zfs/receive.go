package zfs

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// Receive stores the stream as an untagged snapshot under its final name, and tags the snapshot
// once it is complete. The data of an interrupted stream is retained so that the stream can be
// resumed. The caller must call Abandon before it sends a different stream.
//
// A new replica is received into a child of a staging dataset that is created and tagged first.
// "zfs receive" creates a dataset in one transaction group and sets its properties in the next. If
// power fails in between, the dataset still inherits the tag of its parent.
func (p *Pool) Receive(ctx context.Context, spec drivers.ReceiveSpec, r io.Reader) error {
	return runWithReplicaLockNoResult(ctx, p, spec.ID, "receive", func(o *op) error {
		if err := cairn.CheckName("snapshot", string(spec.Snapshot)); err != nil {
			return err
		}
		w, err := o.parseCreateSpec(spec.CreateSpec)
		if err != nil {
			return err
		}
		f, err := o.prepareReceive(spec)
		if err != nil {
			return err
		}
		if f.findAnySnapshot(spec.Snapshot) == nil {
			before := f
			receive := o.receiveZFSStream
			if spec.Exchange {
				receive = o.receiveArchive
			}
			if f, err = receive(f, spec, w, r); err != nil {
				return o.restoreDiskSizeAfterFailure(before, err)
			}
		}
		return o.completeReceive(f, spec, w)
	})
}

// prepareReceive returns the replica that the stream applies to, or the zero value for a new
// replica. Before an incremental stream it records the snapshot's name, so that the snapshot is
// recognized as Cairn's even before it is tagged.
func (o *op) prepareReceive(spec drivers.ReceiveSpec) (observation, error) {
	f, err := o.observeReplica()
	if errors.Is(err, cairn.ErrNotFound) {
		if spec.Base != "" {
			return observation{}, fmt.Errorf("does not exist, but the stream starts from snapshot %s: %w", spec.Base, cairn.ErrPrecondition)
		}
		return observation{}, nil
	}
	if err != nil {
		return observation{}, err
	}
	if err := o.acceptEpoch(&f, spec.Epoch); err != nil {
		return observation{}, err
	}
	if f.state == stateReceiving && f.receiving == spec.Snapshot && (f.isStaging() || f.findAnySnapshot(spec.Snapshot) != nil) {
		return f, nil
	}
	if f.state != stateReady {
		return observation{}, o.removeReplica(f)
	}
	if f.isVolume() != isVolume(spec.Format) {
		return observation{}, fmt.Errorf("already exists with another format: %w", cairn.ErrExists)
	}
	switch err := f.checkManagedSnapshotExists(spec.Snapshot); {
	case err == nil:
		return f, nil
	case !errors.Is(err, cairn.ErrNotFound) && f.receiving != spec.Snapshot:
		return observation{}, err
	}
	if spec.Base == "" {
		return observation{}, fmt.Errorf("already exists, and the stream does not start from one of its snapshots: %w", cairn.ErrExists)
	}
	if err := f.checkManagedSnapshotExists(spec.Base); err != nil {
		return observation{}, fmt.Errorf("base: %w: %w", cairn.ErrPrecondition, err)
	}
	if err := o.shrinkDiskToSnapshot(f); err != nil {
		return observation{}, err
	}
	if f.receiving == spec.Snapshot {
		return f, nil
	}
	if f.row["receive_resume_token"] != "" {
		return observation{}, fmt.Errorf("a receive of snapshot %s was interrupted: resume or abandon it: %w", f.receiving, cairn.ErrPrecondition)
	}
	// Ignore a failed remount: receiving needs only the properties.
	return f, o.setProperties(f.name, readonly, "cairn:receiving="+string(spec.Snapshot))
}

// receiveZFSStream feeds the stream to "zfs receive" and returns the resulting state of the
// replica.
func (o *op) receiveZFSStream(f observation, spec drivers.ReceiveSpec, w createOptions, r io.Reader) (observation, error) {
	into := o.replicaDataset(spec.ID)
	if f.state != stateReady {
		staging := into + incomingSuffix
		if f.name == "" {
			// Set the properties on the staging dataset, so that the received dataset inherits
			// them. An unsupported value then fails before any data is received.
			options := append(propertiesToOptionArgs("cairn:receiving="+string(spec.Snapshot), "canmount=off", readonly), propertiesToOptionArgs(slices.Concat(w.poolDefaults, w.requested)...)...)
			if err := o.createDataset(createOptions{tuning: w.tuning}, slices.Concat([]string{"create"}, replicaTagOptions(spec.CreateSpec, stateReceiving), options), staging); err != nil {
				return observation{}, err
			}
		}
		into = staging + incomingData
	}
	_, err := o.runner.Stream(o.ctx, tool.Cmd{Name: "zfs", Args: []string{"receive", "-s", "-u", into + "@" + string(spec.Snapshot)}}, r, nil)
	if err != nil {
		return observation{}, o.raiseRefquotaForStream(f, o.abortOvertakenReceive(f, messages.Diagnose(err)))
	}
	if f.state != stateReady {
		return o.observeStagingDataset()
	}
	return o.observeDataset(f.name)
}

// abortOvertakenReceive discards an incremental stream that failed because another program took a
// snapshot while it arrived. ZFS retains such a stream, but rejects each resumption at its end.
func (o *op) abortOvertakenReceive(f observation, failure error) error {
	if !errors.Is(failure, errStreamRejected) || !f.isReady() {
		return failure
	}
	f, err := o.observeDataset(f.name)
	snapshots := snapshotsOf(f.name, f.snapshots)
	if err != nil || f.row["receive_resume_token"] == "" || len(snapshots) == 0 || !f.isForeignSnapshot(newestSnapshot(snapshots)) {
		return errors.Join(failure, err)
	}
	if err := o.abortReceive(f); err != nil {
		return err
	}
	return fmt.Errorf("%w, which starts again; exclude %s from the program that took snapshot %s",
		errStreamRejected, o.dataset, newestSnapshot(snapshots).snapshotName())
}

// restoreDiskSizeAfterFailure restores a volume's disk to its previous size after a receive failed
// with err. It returns err.
func (o *op) restoreDiskSizeAfterFailure(before observation, err error) error {
	if !before.isVolume() || before.state != stateReady {
		return err
	}
	return calls.Undo(o.ctx, err, func() error { return o.rereadAndGrowDiskFile(before) })
}

// incomingData is the child of the staging dataset that a full stream is received into.
const incomingData = "/data"

// isStaging reports whether f is the staging dataset of a full stream, which is not ready and does
// not have the replica's name.
func (f observation) isStaging() bool {
	return strings.HasSuffix(f.name, incomingSuffix) && f.state == stateReceiving
}

// observeStagingDataset reads the staging dataset of a full stream. If its child exists, the result
// contains the child's row and snapshots.
func (o *op) observeStagingDataset() (observation, error) {
	f, err := o.observeDataset(o.replicaDataset(o.id) + incomingSuffix)
	if err != nil {
		return observation{}, err
	}
	rows, err := o.listWithSnapshots(f.name + incomingData)
	if errors.Is(err, errNoDataset) {
		return f, nil
	}
	if err != nil {
		return observation{}, err
	}
	f.row, f.snapshots, f.children = rows[0], nil, nil
	for _, r := range rows[1:] {
		if r["type"] == "snapshot" {
			f.snapshots = append(f.snapshots, r)
		}
	}
	return f, nil
}

// completeReceive tags the received snapshot and marks the replica ready. Limits are set only here,
// because "zfs receive" succeeds even if it cannot set them.
func (o *op) completeReceive(f observation, spec drivers.ReceiveSpec, w createOptions) error {
	r := f.findAnySnapshot(spec.Snapshot)
	if r == nil {
		return fmt.Errorf("the stream ended without creating snapshot %s: %w", spec.Snapshot, cairn.ErrPrecondition)
	}
	if r["cairn:snapshot"] == "" {
		if err := o.runZFS("set", snapshotTag, r["name"]); err != nil {
			return err
		}
	}
	if f.isStaging() {
		if err := o.moveDatasetOutOfStaging(f, spec, w); err != nil {
			return err
		}
	}
	if err := o.lowerRefquota(f); err != nil {
		return err
	}
	target := o.replicaDataset(spec.ID)
	if f.state != stateReady {
		if err := o.destroyStagingDataset(); err != nil {
			return err
		}
		if err := o.runZFS("set", "cairn:state="+string(stateReady), target); err != nil {
			return err
		}
	}
	if f.receiving != "" {
		if err := o.runZFS("inherit", "cairn:receiving", target); err != nil {
			return err
		}
	}
	// Call statCreatedReplica only to mount the replica.
	if _, err := o.statCreatedReplica(); err != nil {
		return err
	}
	return o.rereadAndGrowDiskFile(f)
}

// moveDatasetOutOfStaging gives the received dataset its own tags, its limits and the replica's
// name.
func (o *op) moveDatasetOutOfStaging(f observation, spec drivers.ReceiveSpec, w createOptions) error {
	if err := o.checkEncryptionMatches(w, f.row); err != nil {
		return err
	}
	dataset := f.name + incomingData
	tags := append(optionArgsToProperties(replicaTagOptions(spec.CreateSpec, stateReceiving)), "cairn:receiving="+string(spec.Snapshot), readonly)
	if err := o.setProperties(dataset, tags...); err != nil {
		return err
	}
	limits := optionArgsToProperties(raiseLimits(w.limits, spec.Size, max(f.row.intValue("referenced"), f.row.intValue("used"))))
	if w.keyFile != "" {
		limits = append(limits, "cairn:key="+w.keyFile)
	}
	for _, property := range limits {
		if err := o.runZFS("set", property, dataset); err != nil {
			return err
		}
	}
	if err := o.applyTuningProperties(dataset, w.tuning); err != nil {
		return err
	}
	if err := o.unshare(dataset); err != nil {
		return err
	}
	return o.runZFS("rename", dataset, o.replicaDataset(spec.ID))
}

// destroyStagingDataset destroys the empty staging dataset of a full stream, if it exists.
func (o *op) destroyStagingDataset() error {
	f, err := o.observeDataset(o.replicaDataset(o.id) + incomingSuffix)
	if errors.Is(err, errNoDataset) {
		return nil
	}
	if err != nil {
		return err
	}
	return o.discardDataset(f, f.row)
}

// Partial returns the resume token and the snapshot of an interrupted receive, if there is one.
func (p *Pool) Partial(ctx context.Context, id cairn.ReplicaID) (token string, snap cairn.SnapshotID, err error) {
	f, err := runReadOnlyCall(ctx, p, id, "partial", (*op).observeReplica)
	switch {
	case errors.Is(err, cairn.ErrNotFound):
		return "", "", nil
	case err != nil:
		return "", "", err
	case f.row["receive_resume_token"] == "" || f.receiving == "":
		return "", "", nil
	}
	return f.row["receive_resume_token"], f.receiving, nil
}

// Abandon discards the data of an interrupted receive. It also removes the replica if that receive
// created it.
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
		case f.state == stateReceiving:
			return o.discardIncompleteReplica(f)
		case f.row["receive_resume_token"] != "":
			if err := o.abortReceive(f); err != nil {
				return err
			}
		}
		if f.receiving == "" {
			return nil
		}
		return o.runZFS("inherit", "cairn:receiving", f.name)
	})
}

// abortReceive discards the partially received stream of an existing replica.
func (o *op) abortReceive(f observation) error {
	if err := o.runZFS("receive", "-A", f.name); err != nil {
		return err
	}
	return o.rereadAndGrowDiskFile(f)
}

// discardIncompleteReplica removes a received replica that never became ready: first the received
// data, then the staging dataset.
func (o *op) discardIncompleteReplica(f observation) error {
	dataset := f.row["name"]
	switch {
	case f.isStaging() && dataset == f.name: // No data has been received.
	case f.row["receive_resume_token"] != "":
		if err := o.runZFS("receive", "-A", dataset); err != nil {
			return err
		}
	default:
		if err := o.discardData(f); err != nil {
			return err
		}
	}
	return o.destroyStagingDataset()
}
