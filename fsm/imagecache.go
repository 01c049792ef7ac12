package fsm

import (
	"cmp"
	"slices"
	"time"

	"github.com/cairn-storage/cairn"
)

// A cached image is a volume of cairn.ImageCacheProject. The command that completes its import also
// requests its snapshot and moves it to the recycle bin. So no host can ever attach it, it expires
// by itself, and it yields to a full pool and to the removal of a node.

const (
	// The limits apply unless the project has a quota. Bytes count each replica.
	defaultCachedImages    = 32
	defaultImageCacheBytes = 256 << 30
	// A use does not extend the lifetime, so that a pool without checksums cannot spread a damaged
	// block forever.
	cachedImageLifetime = 7 * 24 * time.Hour
)

// IsPinnedImage reports whether a share is a cached image that its pool cannot delete, because
// linked clones depend on it.
func (v *View) IsPinnedImage(s *cairn.Share) bool {
	if !s.IsCachedImage {
		return false
	}
	for snap := range v.SnapshotsOf(s.ID) {
		for clone := range v.SharesFrom(snap.ID) {
			if v.isLinkedClone(clone, snap) {
				return true
			}
		}
	}
	return false
}

// evictCachedImages purges the oldest images until the cache is within its limits. Pinned images do
// not count: their blocks are those of their clones, which quotas limit.
func (tx *Tx) evictCachedImages() error {
	images := slices.Collect(tx.InBin(cairn.ImageCacheProject))
	for s := range tx.Shares(cairn.ImageCacheProject) {
		if !s.Deleted() {
			images = append(images, s)
		}
	}
	images = slices.DeleteFunc(images, func(s *cairn.Share) bool { return !s.IsCachedImage || tx.IsPinnedImage(s) })
	slices.SortStableFunc(images, func(a, b *cairn.Share) int { return cmp.Compare(a.Bin.Until, b.Bin.Until) })
	free := tx.imageCacheLimits()
	for _, s := range images {
		free.Shares, free.Bytes = free.Shares-1, free.Bytes-tx.quotaUsageOf(s).Bytes
	}
	isFull := func() bool { return free.Shares < 0 || free.Bytes < 0 }
	for _, s := range images {
		// The purge fails while a volume is being created from the image.
		if size := tx.quotaUsageOf(s).Bytes; isFull() && s.Bin.At != 0 && tx.withSavepoint(func() error { return tx.purgeShare(s) }) == nil {
			free.Shares, free.Bytes = free.Shares+1, free.Bytes+size
		}
	}
	if isFull() {
		return wrapf(cairn.ErrQuota, "image cache: is too small for the image; an administrator can raise the quota of project %s", cairn.ImageCacheProject)
	}
	return nil
}

func (v *View) imageCacheLimits() cairn.Limits {
	limits := cairn.Limits{Shares: defaultCachedImages, Bytes: defaultImageCacheBytes}
	for _, r := range resources {
		if limit := r.limitAndUsage(cairn.Usage{}, v.Quota(cairn.ImageCacheProject), true).limit; limit != cairn.Unlimited {
			*r.field(&limits) = limit
		}
	}
	return limits
}

// admitCachedImage makes room for an image whose import is starting, or rejects it.
func (tx *Tx) admitCachedImage(s *cairn.Share) error {
	for r := range tx.ReplicasOf(s.ID) {
		// The image would occupy space that the pool promises to other volumes.
		if pool := tx.Pool(r.Pool); slices.Contains(pool.Capabilities, cairn.CapThick) {
			return wrapf(cairn.ErrNotSupported, "image cache: pool %s is thick", tx.poolLabel(pool))
		}
	}
	return tx.evictCachedImages()
}

// sealCachedImage ends the import of an image. The snapshot gets the task's ID.
func (tx *Tx) sealCachedImage(s *cairn.Share, task *cairn.Task) error {
	err := tx.withSavepoint(func() error {
		tx.endTask(task, cairn.TaskSucceeded, cairn.Fault{})
		_, err := (&CreateSnapshot{cairn.Snapshot{ID: cairn.SnapshotID(task.ID), Share: s.ID, Name: "image"}}).apply(tx)
		return err
	})
	if err != nil {
		tx.endTask(task, cairn.TaskFailed, cairn.Fault{Code: cairn.FaultUnsupport, Message: "the image cannot be cached without a snapshot", At: tx.meta.At})
		return tx.startDeletion(s)
	}
	tx.moveToRecycleBin(s, cachedImageLifetime)
	return nil
}

// expireCachedImage ends the use of an image. Its actor purges it when no clone needs it.
func (tx *Tx) expireCachedImage(s *cairn.Share) {
	if task := tx.RunningImport(s.ID); task != nil {
		tx.abortTask(task, cairn.TaskCancelled, cairn.Fault{})
		return
	}
	row := *s
	row.Bin.Until = row.Bin.At
	putRow(tx, tx.shares, &row)
}

// expireCachedImagesOf expires the images of a type that is deleted.
func (tx *Tx) expireCachedImagesOf(typeName string) {
	for _, s := range tx.sharesOfType(typeName) {
		if s.IsCachedImage {
			tx.expireCachedImage(s)
		}
	}
}

// expireImageOfFailedClone keeps an image that may be damaged from failing further volumes.
func (tx *Tx) expireImageOfFailedClone(s *cairn.Share) {
	if !s.IsFromCachedImage || s.Status != cairn.StatusCreating || s.Fault.Healthy() {
		return
	}
	if snap := tx.Snapshot(s.Source); snap != nil {
		tx.expireCachedImage(tx.Share(snap.Share))
	}
}
