package zfs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/calls"
)

// Resize sets the dataset's quotas and reservations in an order that OpenZFS accepts, and records
// the new size last.
func (p *Pool) Resize(ctx context.Context, id cairn.ReplicaID, epoch uint64, size int64) error {
	return runWithReplicaLockNoResult(ctx, p, id, "resize", func(o *op) error {
		if err := cairn.CheckSize(size); err != nil {
			return err
		}
		f, err := o.observeReadyReplica(epoch)
		if err != nil || f.size() == size {
			return errors.Join(err, o.growDiskFile(f))
		}
		if f.isVolume() {
			return o.extendVolume(f, size)
		}
		if size < f.size() {
			if f, err = o.checkDataFitsAfterSync(f, size); err != nil {
				return err
			}
		}
		return o.setSizeLimits(f, size)
	})
}

// extendVolume grows a volume to size. Shrinking is not supported.
func (o *op) extendVolume(f observation, size int64) error {
	now, err := f.diskSize()
	if err != nil {
		return err
	}
	if size < max(f.size(), now) {
		return fmt.Errorf("a volume cannot shrink: %w", cairn.ErrNotSupported)
	}
	if err := o.setSizeLimits(f, size); err != nil {
		return err
	}
	return o.rereadAndGrowDiskFile(f)
}

// checkDataFitsAfterSync flushes the zpool and reads the replica again. It returns
// cairn.ErrDataLoss if the data exceeds size.
func (o *op) checkDataFitsAfterSync(f observation, size int64) (observation, error) {
	if err := o.syncPool(); err != nil {
		return observation{}, err
	}
	f, err := o.observeDataset(f.name)
	if err != nil {
		return observation{}, err
	}
	return f, checkDataFits(f.row, size)
}

// checkDataFits returns cairn.ErrDataLoss if a dataset or snapshot references more than size bytes.
func checkDataFits(r row, size int64) error {
	if used := r.intValue("referenced"); used > size {
		return fmt.Errorf("%s: %s (%d bytes) are used, more than %s: %w", r["name"], cairn.FormatSize(used), used, cairn.FormatSize(size), cairn.ErrDataLoss)
	}
	return nil
}

func (o *op) setSizeLimits(f observation, size int64) error {
	var limits []string
	if !f.isVolume() {
		limits = append(limits, "refquota="+formatBytes(size))
	}
	reserve, thick := f.row["cairn:reserve"], f.row["cairn:thick"] != ""
	if reserve != "" {
		percent, err := strconv.ParseInt(reserve, 10, 64)
		if err != nil {
			return fmt.Errorf("dataset %s: snapshot reserve %q is not a number: %w", f.name, reserve, cairn.ErrCorrupt)
		}
		limits = append(limits, "quota="+formatBytes(sizeWithSnapshotReserve(size, percent)))
	}
	if thick {
		limits = append(limits, "refreservation="+formatBytes(size))
	}
	if size < f.size() {
		// When shrinking, lower the reservation first, because it must never exceed a quota.
		slices.Reverse(limits)
	}
	// Set each limit separately, because "zfs set" applies some properties even if it rejects
	// others.
	for _, limit := range append(limits, "cairn:size="+formatBytes(size)) {
		if err := o.runZFS("set", limit, f.name); err != nil {
			return o.addUsageToError(f, size, err)
		}
	}
	if f.row["cairn:raised"] != "" {
		return o.runZFS("inherit", "cairn:raised", f.name)
	}
	return nil
}

// addUsageToError adds the current usage to an errTooSmall error. Clients may have written more
// data since checkDataFitsAfterSync.
func (o *op) addUsageToError(f observation, size int64, err error) error {
	if !errors.Is(err, errTooSmall) {
		return err
	}
	now, observeErr := o.observeDataset(f.name)
	if observeErr != nil {
		return err
	}
	return fmt.Errorf("%s (%d bytes) are used, more than %s: %w",
		cairn.FormatSize(now.row.intValue("referenced")), now.row.intValue("referenced"), cairn.FormatSize(size), err)
}

func formatBytes(n int64) string { return strconv.FormatInt(n, 10) }

// Usage returns the bytes that count against the replica's size: all that its data references,
// whether shared with snapshots or not. It flushes the zpool so that recent writes are included.
func (p *Pool) Usage(ctx context.Context, id cairn.ReplicaID) (int64, error) {
	return runReadOnlyCall(ctx, p, id, "usage", func(o *op) (int64, error) {
		// Check the health first, because syncPool would hang on an unresponsive zpool.
		if err := o.checkHealth(); err != nil {
			return 0, err
		}
		if err := o.syncPool(); err != nil {
			return 0, err
		}
		f, err := o.observeReplica()
		if err != nil {
			return 0, err
		}
		return f.row.intValue("referenced"), f.checkReady()
	})
}

// syncPool waits until all earlier writes are on disk and accounted for. Concurrent callers share
// one flush.
func (o *op) syncPool() error {
	seq := o.syncs.started.Load() + 1
	_, err := calls.Do(o.ctx, &o.calls, "zpool sync", func() (struct{}, error) {
		if o.syncs.finished >= seq {
			return struct{}{}, nil
		}
		seq := o.syncs.started.Add(1)
		_, err := o.runTool("zpool", "sync", o.zpool)
		if err == nil {
			o.syncs.finished = seq
		}
		return struct{}{}, err
	})
	return err
}

// syncCounter numbers the flushes of a zpool.
type syncCounter struct {
	started  atomic.Uint64
	finished uint64 // number of the last successful flush; guarded by the "zpool sync" lock
}
