package samba

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tree"
)

const (
	recycleInterval = 2 * time.Second // between checks of the bins' permissions and of the free space
	expiryInterval  = time.Hour
	retryInterval   = 10 * time.Second // replaces expiryInterval after a failure
	// purgePauseFactor limits the walks of a share that stays full to a tenth of the time.
	purgePauseFactor = 10
	// maxUsedPercent is the usage above which the oldest deleted files are purged early.
	maxUsedPercent = 90
)

// updateRecycling starts the job that maintains an export's recycle bin, or stops it.
func (e *Exporter) updateRecycling(ctx context.Context, name string, spec drivers.ExportSpec) error {
	e.mu.Lock() // Unexport either sees the job, or has already withdrawn the export.
	current, wanted := e.desiredSettings(name)
	if wanted = wanted && !current.readOnly && spec.SMB.RecycleDays > 0; wanted {
		retention := time.Duration(spec.SMB.RecycleDays) * 24 * time.Hour
		r := &recycler{settings: current, id: spec.ID, size: spec.Size, retention: retention, used: e.config.Used}
		e.recycling.start(spec.ID, func(ctx context.Context) { e.recycleUntilDone(ctx, name, r) })
	}
	e.mu.Unlock()
	if wanted {
		return nil
	}
	return e.recycling.stop(ctx, spec.ID)
}

func (e *Exporter) recycleUntilDone(ctx context.Context, name string, r *recycler) {
	warn := e.config.WarnOfRecycling
	if warn == nil {
		warn = func(cairn.ReplicaID, error) {}
	}
	defer warn(r.id.Replica, nil)
	ticker := time.NewTicker(recycleInterval)
	defer ticker.Stop()
	folders := &binFolders{converter: converter{cluster: e.config.Cluster}}
	for nextWarning := (time.Time{}); ; {
		// A full share may have no space for a new bin until files are purged.
		err := errors.Join(prepareRecycleBin(r.root, r.access), r.purge(ctx, time.Now()), folders.update(ctx, r.root))
		if ctx.Err() != nil {
			return
		}
		if warn(r.id.Replica, err); err != nil && time.Now().After(nextWarning) {
			e.config.Logger.Warn("samba: cannot maintain the recycle bin; deleted files may be lost, or retained for too long", "share", name, "error", err)
			nextWarning = time.Now().Add(expiryInterval)
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
	}
}

// recycler purges the recycle bin of one export.
type recycler struct {
	settings
	id        drivers.ExportID
	size      int64
	retention time.Duration
	used      func(drivers.ExportID) int64 // see Config.Used

	nextExpiry, nextWalk time.Time
	walkErr              error // of the last walk
	// freed counts the bytes that were purged since the usage became lastUsed. A measurement can be a
	// minute old, and would otherwise empty the bin.
	lastUsed, freed int64
}

// excessBytes returns how much must be purged to get the share down to maxUsedPercent.
func (r *recycler) excessBytes() (int64, error) {
	var used int64
	if r.used != nil {
		used = r.used(r.id)
	}
	if used != r.lastUsed {
		r.lastUsed, r.freed = used, 0
	}
	// The file system is more recent, but also looks full if the share's pools lack space.
	if excess := used - r.size/100*maxUsedPercent; excess <= 0 || r.quota.size > 0 {
		return excess - r.freed, nil
	}
	var stat unix.Statfs_t
	if err := unix.Statfs(r.root, &stat); err != nil {
		return 0, fmt.Errorf("free space: %w", err)
	}
	return (int64(stat.Blocks-stat.Bavail) - int64(stat.Blocks)*maxUsedPercent/100) * stat.Bsize, nil
}

// purge deletes the expired files, and then the oldest ones while the share is too full. Between
// two walks, it returns the error of the last one.
func (r *recycler) purge(ctx context.Context, now time.Time) (err error) {
	excess, err := r.excessBytes()
	if err != nil || now.Before(r.nextWalk) || excess <= 0 && now.Before(r.nextExpiry) {
		return errors.Join(err, r.walkErr)
	}
	started := time.Now()
	defer func() {
		r.nextExpiry, r.nextWalk = now.Add(expiryInterval), now.Add(purgePauseFactor*time.Since(started))
		if r.walkErr = err; err != nil {
			r.nextExpiry = now.Add(retryInterval)
		}
	}()
	bin, err := openRecycleBin(r.root)
	if err != nil {
		return err
	}
	defer bin.Release()
	cutoff := now.Add(-r.retention).Unix()
	var atCutoff int64 // bytes to purge among the files that were deleted in that second
	if excess > 0 {
		sizes := make(map[int64]int64)
		err := tree.Walk(ctx, bin, binVisitor{now, func(n *tree.Node) { sizes[n.Stat.Ctim.Sec] += n.Stat.Blocks * 512 }})
		if err != nil {
			return err
		}
		for _, second := range slices.Sorted(maps.Keys(sizes)) {
			if second >= cutoff && excess > 0 {
				cutoff, atCutoff = second, excess
			}
			excess -= sizes[second]
		}
	}
	var firstErr error
	err = tree.Walk(ctx, bin, binVisitor{now, func(n *tree.Node) {
		// The move into the bin has set the time of the last status change.
		deletedAt, size := n.Stat.Ctim.Sec, n.Stat.Blocks*512
		if deletedAt > cutoff || deletedAt == cutoff && atCutoff <= 0 {
			return
		} else if deletedAt == cutoff {
			atCutoff -= size
		}
		if err := unix.Unlinkat(n.Dir.FD(), n.Name, 0); err == nil {
			r.freed += size
		} else if firstErr == nil && !errors.Is(err, unix.ENOENT) {
			firstErr = fmt.Errorf("purge %s: %w", tree.Short(n.Path()), err)
		}
	}})
	return errors.Join(err, firstErr)
}

// binVisitor is a tree.Visitor that passes on the files in the bins, and removes empty directories.
type binVisitor struct {
	now       time.Time
	visitFile func(*tree.Node)
}

func (binVisitor) Enter(string, *tree.Dir, []string) error { return nil }
func (binVisitor) Leave(*tree.Node) error                  { return nil }

func (v binVisitor) Visit(n *tree.Node) (into bool, _ error) {
	if !tree.IsDir(&n.Stat) {
		v.visitFile(n)
		return false, nil
	}
	// Samba may be about to move a file into a new directory. The top of a user's bin stays.
	isRemovable := v.now.Sub(time.Unix(n.Stat.Ctim.Unix())) > time.Minute && strings.Contains(n.Path(), "/")
	return !isRemovable || unix.Unlinkat(n.Dir.FD(), n.Name, unix.AT_REMOVEDIR) != nil, nil
}
