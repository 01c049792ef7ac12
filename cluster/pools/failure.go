package pools

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/cairn-storage/cairn"
)

// RunProbes probes the disks of all pools until ctx is done. It calls changed, which must not block,
// after a disk has failed or recovered.
func (s Set) RunProbes(ctx context.Context, timeoutScale int, changed func(), logger *slog.Logger) {
	var running sync.WaitGroup
	for _, p := range s {
		probe := &Probe{Driver: p.Driver, UsesTools: p.Config.Path == "", TimeoutScale: timeoutScale, Report: func(failure error) {
			if failure != nil {
				logger.Error("pool has failed", "pool", p.Config.Name, "error", failure)
				p.failure.Store(&failure)
			} else {
				logger.Info("pool works again", "pool", p.Config.Name)
				p.failure.Store(nil)
			}
			changed()
		}}
		probe.isNewDisk = func() bool { return p.isReplaced.Swap(false) }
		scale, poolLogger := time.Duration(max(1, timeoutScale)), logger.With("pool", p.Config.Name)
		var latency func() cairn.DiskLatency
		if probe.UsesTools {
			watcher := &diskWatcher{driver: p.Driver, readActivity: readActivity, timeoutScale: scale, logger: poolLogger}
			probe.Writes, latency = watcher.progress.Load, watcher.latency
			running.Go(func() { watcher.run(ctx) })
		} else {
			stats := &diskStats{dir: func() string { path, _ := p.realPath.Load().(string); return path }, logger: poolLogger, readWrites: completedWrites}
			probe.meter = &latencyMeter{readLoad: stats.load, timeoutScale: scale}
			probe.Writes, latency = stats.writes, probe.meter.latency
		}
		p.latency.Store(&latency)
		running.Go(func() { probe.Run(ctx) })
		running.Go(func() { p.watchLastUse(ctx, timeoutScale, changed, logger) })
	}
	running.Wait()
}

// Fault returns the fault of a pool whose disk has failed since it was opened, or the zero value.
func (p *Pool) Fault() cairn.Fault {
	if fault := p.outdated.Load(); fault != nil {
		return *fault
	}
	failure := p.failure.Load()
	if failure == nil {
		return cairn.Fault{}
	}
	fault := DescribeFailure(*failure)
	if missing := p.MissingDiskError(); missing != nil && !p.isClosing.Load() {
		// A repaired disk that is rejected must not look as if it were still dead.
		fault.Message += "; the server has closed it, so it can be unmounted; now its " + strings.TrimSuffix(missing.Error(), ": "+cairn.ErrUnavailable.Error())
	}
	return fault
}

// reasonInterval limits how often a new reason for a missing disk is published.
const reasonInterval = 15 * time.Second

// WatchMissingDisk calls changed whenever the disk is missing for another reason, such as an
// outdated copy in place of an empty mount point. It returns when the disk is available or ctx is done.
func (p *Pool) WatchMissingDisk(ctx context.Context, changed func()) {
	for last := p.MissingDiskError(); last != nil; {
		select {
		case <-time.After(reasonInterval):
		case <-ctx.Done():
			return
		}
		next := p.MissingDiskError()
		if next != nil && next.Error() != last.Error() {
			changed()
		}
		last = next
	}
}
