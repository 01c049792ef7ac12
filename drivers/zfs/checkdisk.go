package zfs

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/calls"
)

// CheckDisk implements drivers.DiskChecker. An idle zpool stays ONLINE without its disks, so it
// rewrites the ownership tag, for which ZFS commits a transaction group. That waits for all dirty
// data of the zpool, so the check has its own lock and does not delay Info.
func (p *Pool) CheckDisk(ctx context.Context) error {
	const action = "check the disk"
	_, err := calls.RunUnlocked(ctx, &p.calls, "", action, func() (struct{}, error) {
		return struct{}{}, p.calls.WithLock(ctx, action, (&op{Pool: p, ctx: ctx}).rewritePoolTag)
	})
	return err
}

func (o *op) rewritePoolTag() error {
	if err := o.checkHealth(); err != nil {
		return err
	}
	if _, err := o.readPoolDataset(); err != nil {
		return err
	}
	if err := o.runZFS("set", "cairn:pool="+string(o.poolID), o.dataset); err != nil && !errors.Is(err, cairn.ErrNoSpace) {
		return err
	}
	return o.checkHealth()
}

// CountCompletedIO returns how many requests the zpool's disks have completed without an error.
// Reads count too, because a commit can spend a long time reading, as with deduplication. It returns
// cairn.ErrUnavailable if the zpool is suspended or missing.
func (p *Pool) CountCompletedIO(ctx context.Context) (uint64, error) {
	return calls.Do(ctx, &p.calls, "zpool iostat", func() (uint64, error) {
		o := &op{Pool: p, ctx: ctx}
		if err := o.checkHealth(); err != nil {
			return 0, err
		}
		// Only the histograms have totals. The other formats print averages since the import.
		out, err := o.runTool("zpool", "iostat", "-Hpr", o.zpool)
		if err != nil {
			return 0, err
		}
		return sumHistogram(out)
	})
}

// sumHistogram adds all columns but the first, which has the request size. Their number depends on
// the version of OpenZFS.
func sumHistogram(out string) (sum uint64, _ error) {
	for line := range strings.Lines(out) {
		for _, field := range strings.Split(strings.TrimSpace(line), "\t")[1:] {
			n, err := strconv.ParseUint(field, 10, 64)
			if err != nil {
				return 0, fmt.Errorf("zpool iostat: %w", err)
			}
			sum += n
		}
	}
	if sum == 0 { // The import has read the disks.
		return 0, fmt.Errorf("zpool iostat: no requests in %.200q", out)
	}
	return sum, nil
}

// ListDisks returns the paths of the zpool's disks, with its logs, caches and spares.
func (p *Pool) ListDisks(ctx context.Context) ([]string, error) {
	return calls.Do(ctx, &p.calls, "zpool list", func() (paths []string, _ error) {
		o := &op{Pool: p, ctx: ctx}
		if err := o.checkHealth(); err != nil {
			return nil, err
		}
		out, err := o.runTool("zpool", "list", "-HLPv", o.zpool)
		for line := range strings.Lines(out) {
			if path, _, _ := strings.Cut(strings.TrimSpace(line), "\t"); strings.HasPrefix(path, "/") {
				paths = append(paths, path)
			}
		}
		return paths, err
	})
}

// suspendedError means that ZFS blocks all I/O of a zpool, because it has lost too many disks.
type suspendedError struct{ zpool string }

func (e suspendedError) Error() string {
	return fmt.Sprintf("zpool %s is SUSPENDED: %v", e.zpool, e.Unwrap())
}

func (suspendedError) Unwrap() error { return cairn.ErrUnavailable }

// Advice replaces the usual advice to give the pool up, because the disks may be only disconnected.
func (e suspendedError) Advice() string {
	return "do not restart the server; reboot if the disks are lost, or else reconnect them and run: zpool clear " + e.zpool
}
