package pools

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

const (
	listTicks = 600 // between two listings of a pool's disks
	// A disk without I/O for forgetTicks no longer counts, such as one that ZFS has stopped using.
	forgetTicks = 5 * toolCheckTicks
)

// diskLister is a driver that uses block devices instead of a directory.
type diskLister interface {
	// ListDisks returns their paths. It may include files, and disks that are missing.
	ListDisks(ctx context.Context) ([]string, error)
}

// diskWatcher follows the kernel's statistics of the disks of a ZFS or LVM pool. The checks of these
// pools cannot be timed, because they run tools, which also wait for locks.
type diskWatcher struct {
	driver       func() drivers.Pool
	readActivity func(path string) (diskActivity, error)
	timeoutScale time.Duration
	logger       *slog.Logger

	disks    map[string]*watchedDisk
	slowest  atomic.Pointer[cairn.DiskLatency]
	progress atomic.Uint64 // grows while a disk completes requests, and none is stuck
}

type watchedDisk struct {
	last      *diskActivity // nil unless the last read has succeeded
	history   latencyHistory
	idleTicks int
	wasSlow   bool
	hasWarned bool
}

// run samples the disks until ctx is done.
func (w *diskWatcher) run(ctx context.Context) {
	ticker := time.NewTicker(checkTicks * time.Second * w.timeoutScale)
	defer ticker.Stop()
	for untilList := 0; ; untilList -= checkTicks {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
		if lister, ok := w.driver().(diskLister); ok && untilList <= 0 {
			untilList = listTicks
			if err := w.updateDisks(ctx, lister); err != nil && ctx.Err() == nil {
				untilList = toolCheckTicks
				w.logger.Warn("pool: cannot list its disks, so a slow one may not be detected", "error", err)
			}
		}
		w.sampleDisks()
	}
}

func (w *diskWatcher) updateDisks(ctx context.Context, lister diskLister) error {
	ctx, cancel := context.WithTimeout(ctx, hangTicks/2*time.Second*w.timeoutScale)
	defer cancel()
	paths, err := lister.ListDisks(ctx)
	if err != nil {
		return err
	}
	disks := make(map[string]*watchedDisk, len(paths))
	for _, path := range paths {
		if disks[path] = w.disks[path]; disks[path] == nil {
			disks[path] = new(watchedDisk)
		}
	}
	w.disks = disks
	return nil
}

func (w *diskWatcher) sampleDisks() {
	var slowest cairn.DiskLatency
	var hasCompleted, isStuck bool
	for path, disk := range w.disks {
		before, now := disk.last, w.readDisk(path, disk)
		disk.last = now
		switch {
		case before == nil || now == nil || now.requests < before.requests: // A new disk counts from 0.
			disk.history.clear()
		case now.requests > before.requests:
			hasCompleted, disk.idleTicks = true, 0
			disk.history.add(w.sampleBetween(*before, *now))
		default:
			isStuck = isStuck || before.hasPending && now.hasPending
			if disk.idleTicks += checkTicks; disk.idleTicks >= forgetTicks {
				disk.history.clear()
			}
		}
		latency := disk.history.latency()
		slowest.Typical, slowest.Sustained = max(slowest.Typical, latency.Typical), max(slowest.Sustained, latency.Sustained)
		limit := cairn.SlowDiskLatency * w.timeoutScale
		if !disk.wasSlow && latency.Sustained >= limit {
			w.logger.Warn("pool: one of its disks is slow", "disk", path, "latency", latency.Typical)
		}
		disk.wasSlow = latency.Sustained >= limit || disk.wasSlow && latency.Typical >= limit
	}
	w.slowest.Store(&slowest)
	if hasCompleted && !isStuck {
		w.progress.Add(1)
	}
}

// readDisk returns nil if the disk has no statistics. The driver reports a missing disk.
func (w *diskWatcher) readDisk(path string, disk *watchedDisk) *diskActivity {
	activity, err := w.readActivity(path)
	if err == nil {
		return &activity
	}
	if !disk.hasWarned && !errors.Is(err, fs.ErrNotExist) {
		disk.hasWarned = true
		w.logger.Warn("pool: cannot read the statistics of a disk, so it is not detected if it is slow", "disk", path, "error", err)
	}
	return nil
}

// sampleBetween returns the mean latency of the requests between two readings. The load counts only
// against the time in which the disk worked, because the requests of a burst wait for each other.
func (w *diskWatcher) sampleBetween(before, after diskActivity) latencySample {
	mean := (after.waited - before.waited) / time.Duration(after.requests-before.requests)
	return latencySample{
		took:    max(mean, latencyStep*w.timeoutScale),
		wasBusy: isBusy(before.load, after.load, max(after.worked-before.worked, mean)),
	}
}

func (w *diskWatcher) latency() cairn.DiskLatency {
	if slowest := w.slowest.Load(); slowest != nil {
		return *slowest
	}
	return cairn.DiskLatency{}
}
