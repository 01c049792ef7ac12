package pools

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/mounts"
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
		if p.Config.Path != "" {
			probe.Writes = func() uint64 { return completedWrites(p.realPath) }
		}
		running.Go(func() { probe.Run(ctx) })
	}
	running.Wait()
}

// Fault returns the fault of a pool whose disk has failed since it was opened, or the zero value.
func (p *Pool) Fault() cairn.Fault {
	if failure := p.failure.Load(); failure != nil {
		return DescribeFailure(*failure)
	}
	return cairn.Fault{}
}

// completedWrites returns how many writes the block device under a directory has completed, or 0 if
// that is unknown. It does not access the directory, which may hang.
func completedWrites(dir string) uint64 {
	table, err := mounts.Read("/proc/self/mountinfo")
	if err == nil {
		dir, err = filepath.Abs(dir)
	}
	if err != nil {
		return 0
	}
	mount, found := table[dir]
	for !found && dir != filepath.Dir(dir) {
		dir = filepath.Dir(dir)
		mount, found = table[dir]
	}
	// btrfs has a device number of its own, which belongs to no block device.
	var source unix.Stat_t
	if mount.Type == "btrfs" && unix.Stat(mount.Source, &source) == nil {
		mount.Device = mounts.Device{Major: unix.Major(source.Rdev), Minor: unix.Minor(source.Rdev)}
	}
	text, err := os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/stat", mount.Device.Major, mount.Device.Minor))
	const writesField = 4 // See Documentation/block/stat.rst in the kernel.
	fields := strings.Fields(string(text))
	if err != nil || len(fields) <= writesField {
		return 0
	}
	writes, _ := strconv.ParseUint(fields[writesField], 10, 64)
	return writes
}
