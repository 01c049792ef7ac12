package pools

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/mounts"
)

// The fields of a block device's statistics. See Documentation/block/stat.rst in the kernel.
const (
	statReads          = 0
	statReadSectors    = 2
	statReadTicks      = 3
	statWrites         = 4
	statWriteSectors   = 6
	statWriteTicks     = 7
	statInFlight       = 8
	statIOTicks        = 9
	statDiscards       = 11
	statDiscardSectors = 13

	sectorSize = 512
)

// diskLoad counts completed I/O.
type diskLoad struct{ requests, bytes uint64 }

// diskActivity is what a block device has done so far. Discards count only as load, because they
// are slow on many good disks.
type diskActivity struct {
	requests   uint64        // completed reads and writes
	waited     time.Duration // the sum of their latencies
	worked     time.Duration // the time in which the device had a request
	hasPending bool
	load       diskLoad // of the whole disks under the device
}

// diskStats reads the statistics of a pool's disk, and logs the first error.
type diskStats struct {
	dir        func() string
	readWrites func(dir string) (uint64, error)
	logger     *slog.Logger

	warning    sync.Once
	lastWrites uint64
}

// writes implements Probe.Writes. Its result keeps changing while the statistics are unreadable,
// because a disk that may be only busy must not be taken for one that hangs.
func (s *diskStats) writes() uint64 {
	n, err := s.readWrites(s.dir())
	if err != nil {
		s.warn(err)
		n = s.lastWrites + 1
	}
	s.lastWrites = n
	return n
}

func (s *diskStats) load() (diskLoad, error) {
	load, err := readLoad(s.dir())
	if err != nil {
		s.warn(err)
	}
	return load, err
}

func (s *diskStats) warn(err error) {
	s.warning.Do(func() {
		s.logger.Warn("pool: cannot read the statistics of its disk, so a slow disk is not detected, and a hung one later", "error", err)
	})
}

// findDevice returns the sysfs directory of the block device under a directory, or "" if its file
// system has none. It does not access the directory, which may hang.
func findDevice(dir string) (string, error) {
	table, err := mounts.Read("/proc/self/mountinfo")
	if err == nil {
		dir, err = filepath.Abs(dir)
	}
	if err != nil {
		return "", err
	}
	mount, found := table[dir]
	for !found && dir != filepath.Dir(dir) {
		dir = filepath.Dir(dir)
		mount, found = table[dir]
	}
	// btrfs has a device number of its own, which belongs to no block device.
	if mount.Type == "btrfs" {
		var source unix.Stat_t
		if unix.Stat(mount.Source, &source) != nil { // A container may lack the device's node.
			return filepath.EvalSymlinks(filepath.Join("/sys/class/block", filepath.Base(mount.Source)))
		}
		mount.Device = mounts.Device{Major: unix.Major(source.Rdev), Minor: unix.Minor(source.Rdev)}
	}
	if mount.Device.Major == 0 {
		return "", nil
	}
	return sysfsDirectory(mount.Device)
}

func sysfsDirectory(device mounts.Device) (string, error) {
	return filepath.EvalSymlinks(fmt.Sprintf("/sys/dev/block/%d:%d", device.Major, device.Minor))
}

// readCounters returns the numbers in a file, without their labels. The file must have the one at
// index last. Later ones may be missing, like the discards before Linux 4.18, and are then 0.
func readCounters(path string, last int) (counters [statDiscardSectors + 1]uint64, _ error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return counters, err
	}
	fields := slices.DeleteFunc(strings.Fields(string(text)), func(f string) bool { return strings.HasSuffix(f, ":") })
	if len(fields) <= last {
		return counters, fmt.Errorf("%s: has only %d counters", path, len(fields))
	}
	for i := range min(len(fields), len(counters)) {
		if counters[i], err = strconv.ParseUint(fields[i], 10, 64); err != nil {
			return counters, fmt.Errorf("%s: %w", path, err)
		}
	}
	return counters, nil
}

// completedWrites returns how many writes the block device under a directory has completed, or 0 if
// there is no such device.
func completedWrites(dir string) (uint64, error) {
	device, err := findDevice(dir)
	if device == "" {
		return 0, err
	}
	stat, err := readCounters(filepath.Join(device, "stat"), statWrites)
	return stat[statWrites], err
}

// readLoad returns the I/O of the disks under a directory. A file system without a block device is
// charged with all bytes that this process reads and writes.
func readLoad(dir string) (diskLoad, error) {
	switch device, err := findDevice(dir); {
	case err != nil:
		return diskLoad{}, err
	case device != "":
		return readDeviceLoad(device)
	}
	const rchar, wchar = 0, 1
	process, err := readCounters("/proc/self/io", wchar)
	return diskLoad{bytes: process[rchar] + process[wchar]}, err
}

// readActivity returns the statistics of a block device. For any other file, such as one that a zpool
// uses, it returns fs.ErrNotExist.
func readActivity(path string) (diskActivity, error) {
	if !strings.HasPrefix(path, "/dev/") { // Its file system may hang.
		return diskActivity{}, fs.ErrNotExist
	}
	var file unix.Stat_t
	if err := unix.Stat(path, &file); err != nil {
		return diskActivity{}, fmt.Errorf("%s: %w", path, err)
	}
	if file.Mode&unix.S_IFMT != unix.S_IFBLK {
		return diskActivity{}, fs.ErrNotExist
	}
	device, err := sysfsDirectory(mounts.Device{Major: unix.Major(file.Rdev), Minor: unix.Minor(file.Rdev)})
	if err != nil {
		return diskActivity{}, err
	}
	stat, err := readCounters(filepath.Join(device, "stat"), statIOTicks)
	if err != nil {
		return diskActivity{}, err
	}
	load, err := readDeviceLoad(device)
	return diskActivity{
		requests:   stat[statReads] + stat[statWrites],
		waited:     time.Duration(stat[statReadTicks]+stat[statWriteTicks]) * time.Millisecond,
		worked:     time.Duration(stat[statIOTicks]) * time.Millisecond,
		hasPending: stat[statInFlight] > 0,
		load:       load,
	}, err
}

// readDeviceLoad returns the I/O of the whole disks under a device, because another partition, another
// logical volume or a RAID check can keep them busy.
func readDeviceLoad(device string) (load diskLoad, _ error) {
	if _, err := os.Stat(filepath.Join(device, "partition")); err == nil {
		device = filepath.Dir(device)
	} else if !errors.Is(err, fs.ErrNotExist) {
		return load, err
	}
	lower, err := os.ReadDir(filepath.Join(device, "slaves"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) { // A plain disk has none.
		return load, err
	}
	for _, entry := range lower {
		path, err := filepath.EvalSymlinks(filepath.Join(device, "slaves", entry.Name()))
		if err != nil {
			return load, err
		}
		part, err := readDeviceLoad(path)
		if err != nil {
			return load, err
		}
		load.requests, load.bytes = load.requests+part.requests, load.bytes+part.bytes
	}
	if load != (diskLoad{}) {
		return load, nil
	}
	stat, err := readCounters(filepath.Join(device, "stat"), statWriteSectors)
	return diskLoad{
		requests: stat[statReads] + stat[statWrites] + stat[statDiscards],
		bytes:    sectorSize * (stat[statReadSectors] + stat[statWriteSectors] + stat[statDiscardSectors]),
	}, err
}
