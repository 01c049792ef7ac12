package dir

import (
	"context"
	"fmt"
	"path/filepath"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/image"
)

// Resize sets the quota limit and then records the size in the marker file. Without quotas,
// shrinking walks the data to measure its usage.
func (p *Pool) Resize(ctx context.Context, id cairn.ReplicaID, epoch uint64, size int64) error {
	return runWithReplicaLockNoResult(ctx, p, id, "resize", func(o *op) error {
		if err := cairn.CheckSize(size); err != nil {
			return err
		}
		f, err := o.findReadyReplica(epoch)
		if err == nil {
			err = o.finishIntent(f.marker)
		}
		if err != nil || f.Size == size {
			return err
		}
		if f.Volume {
			before := f.Size
			if f.Size = size; size < before {
				return fmt.Errorf("a volume cannot shrink: %w", cairn.ErrNotSupported)
			}
			if err := o.growImage(f.marker, filepath.Join(o.replicaDir(id), "data")); err != nil {
				return err
			}
			return o.writeMarker(o.replicaDir(id), f.marker)
		}
		if size < f.Size {
			used, err := o.usedBytes(f)
			if err == nil {
				err = checkUsageFits(used, size)
			}
			if err != nil {
				return err
			}
		}
		if err := o.setQuotaLimit(f.Project, size); err != nil {
			return err
		}
		f.Size = size
		return o.writeMarker(o.replicaDir(id), f.marker)
	})
}

// Usage returns the usage that counts against the replica's size. With quotas, this is the file
// system's figure, which includes directories and uploads in progress. Otherwise Usage walks the
// data and sums the apparent file sizes, counting hard-linked files once, as the exporter does when
// it enforces the size.
func (p *Pool) Usage(ctx context.Context, id cairn.ReplicaID) (int64, error) {
	return runWithReplicaLock(ctx, p, id, "usage", func(o *op) (int64, error) {
		f, err := o.findReplica()
		if err != nil {
			return 0, err
		}
		if err := f.checkReady(o.replicaDir(id)); err != nil {
			return 0, err
		}
		return o.usedBytes(f)
	})
}

func (o *op) usedBytes(f replicaState) (int64, error) {
	if f.Volume {
		_, used, err := image.Size(filepath.Join(o.replicaDir(o.id), "data"))
		return used, err
	}
	if f.Project == 0 || !o.quota.isEnabled() {
		return o.apparentSize(filepath.Join(o.replicaDir(o.id), "data"))
	}
	current, err := o.getQuota(f.Project)
	return int64(current.Space), err
}

// checkDirFits returns cairn.ErrDataLoss if a directory contains more than size bytes.
func (o *op) checkDirFits(dir string, size int64) error {
	used, err := o.apparentSize(dir)
	if err != nil {
		return err
	}
	return checkUsageFits(used, size)
}

func checkUsageFits(used, size int64) error {
	if used > size {
		return fmt.Errorf("%s (%d bytes) are used, more than %s: %w", cairn.FormatSize(used), used, cairn.FormatSize(size), cairn.ErrDataLoss)
	}
	return nil
}
