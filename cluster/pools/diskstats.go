package pools

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/mounts"
)

// The fields of a block device's statistics. See Documentation/block/stat.rst in the kernel.
const (
	statReads          = 0
	statReadSectors    = 2
	statWrites         = 4
	statWriteSectors   = 6
	statDiscards       = 11
	statDiscardSectors = 13

	sectorSize = 512
)

// diskLoad counts completed I/O.
type diskLoad struct{ requests, bytes uint64 }

// findDevice returns the sysfs directory of the block device under a directory, or "" if there is
// none. It does not access the directory, which may hang.
func findDevice(dir string) string {
	table, err := mounts.Read("/proc/self/mountinfo")
	if err == nil {
		dir, err = filepath.Abs(dir)
	}
	if err != nil {
		return ""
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
	device, err := filepath.EvalSymlinks(fmt.Sprintf("/sys/dev/block/%d:%d", mount.Device.Major, mount.Device.Minor))
	if err != nil {
		return ""
	}
	return device
}

// readCounters returns the first fields of a file. Those that are missing or not numbers are 0.
func readCounters(path string) (counters [statDiscardSectors + 1]uint64) {
	text, _ := os.ReadFile(path)
	fields := strings.Fields(string(text))
	for i := range min(len(fields), len(counters)) {
		counters[i], _ = strconv.ParseUint(fields[i], 10, 64)
	}
	return counters
}

// completedWrites returns how many writes the block device under a directory has completed, or 0 if
// that is unknown.
func completedWrites(dir string) uint64 {
	if device := findDevice(dir); device != "" {
		return readCounters(filepath.Join(device, "stat"))[statWrites]
	}
	return 0
}

// readLoad returns the I/O of the disks under a directory. A file system without a block device is
// charged with all bytes that this process reads and writes.
func readLoad(dir string) diskLoad {
	if device := findDevice(dir); device != "" {
		return readDeviceLoad(device)
	}
	const rchar, wchar = 1, 3
	process := readCounters("/proc/self/io")
	return diskLoad{bytes: process[rchar] + process[wchar]}
}

// readDeviceLoad returns the I/O of the whole disks under a device, because another partition, another
// logical volume or a RAID check can keep them busy.
func readDeviceLoad(device string) (load diskLoad) {
	if _, err := os.Stat(filepath.Join(device, "partition")); err == nil {
		device = filepath.Dir(device)
	}
	stat := readCounters(filepath.Join(device, "stat"))
	lower, _ := os.ReadDir(filepath.Join(device, "slaves")) // A plain disk has none.
	for _, entry := range lower {
		if path, err := filepath.EvalSymlinks(filepath.Join(device, "slaves", entry.Name())); err == nil {
			part := readDeviceLoad(path)
			load.requests, load.bytes = load.requests+part.requests, load.bytes+part.bytes
		}
	}
	if load != (diskLoad{}) {
		return load
	}
	return diskLoad{
		requests: stat[statReads] + stat[statWrites] + stat[statDiscards],
		bytes:    sectorSize * (stat[statReadSectors] + stat[statWriteSectors] + stat[statDiscardSectors]),
	}
}
