package iostat

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/mounts"
)

// sectorSize is the unit of the kernel's block statistics, whatever the device's sector size is.
const sectorSize = 512

// Kernel reads the kernel's I/O statistics. It touches no pool, so a hung disk does not block it.
type Kernel struct {
	Proc, Sys string // mount points of procfs and sysfs
}

// Collect calls add for each replica that has a block device or a ZFS dataset to itself. roots has
// the paths that are exported. A replica whose statistics cannot be read is left out, and the first
// such error is returned.
func (k Kernel) Collect(roots map[cairn.ReplicaID]string, add func(cairn.ReplicaID, Reading)) (first error) {
	if len(roots) == 0 {
		return nil
	}
	table, first := mounts.Read(filepath.Join(k.Proc, "self/mountinfo"))
	datasets := make(map[string]map[string]Reading) // by pool, then by name
	for id, root := range roots {
		var reading Reading
		var err error
		mount, isMounted := table[root]
		if parent := table[filepath.Dir(root)]; !isMounted && parent.Type == "zfs" {
			mount, isMounted = parent, true // A volume is a file in a dataset of its own.
		}
		switch {
		case strings.HasPrefix(root, "/dev/"):
			reading, err = k.readDeviceNode(root)
		case !isMounted || mount.Root != "/":
		case mount.Type == "zfs":
			pool, _, _ := strings.Cut(mount.Source, "/")
			if datasets[pool] == nil {
				datasets[pool], err = k.readDatasets(pool)
			}
			reading = datasets[pool][mount.Source]
		case mount.Device.Major != 0: // Major 0 marks a file system without a device of its own.
			reading, err = k.readDevice(mount.Device)
		}
		if reading.source.path != "" {
			add(id, reading)
		}
		// A missing file belongs to a device that was removed after the exports were listed.
		if first == nil && err != nil && !errors.Is(err, fs.ErrNotExist) {
			first = fmt.Errorf("I/O statistics of %s: %w", root, err)
		}
	}
	return first
}

func (k Kernel) readDeviceNode(path string) (Reading, error) {
	var stat unix.Stat_t
	if err := unix.Stat(path, &stat); err != nil || stat.Mode&unix.S_IFMT != unix.S_IFBLK {
		return Reading{}, err
	}
	return k.readDevice(mounts.Device{Major: unix.Major(stat.Rdev), Minor: unix.Minor(stat.Rdev)})
}

// readDevice reads the file that Linux describes in Documentation/block/stat.rst.
func (k Kernel) readDevice(device mounts.Device) (Reading, error) {
	path := fmt.Sprintf("%s/dev/block/%d:%d/stat", k.Sys, device.Major, device.Minor)
	text, err := os.ReadFile(path)
	if err != nil {
		return Reading{}, err
	}
	// Reads and then writes have four fields each: requests, merges, sectors and milliseconds.
	var n [8]float64
	fields := strings.Fields(string(text))
	if len(fields) < len(n) {
		return Reading{}, fmt.Errorf("%s: has %d fields, want %d or more", path, len(fields), len(n))
	}
	for i := range n {
		if n[i], err = strconv.ParseFloat(fields[i], 64); err != nil {
			return Reading{}, fmt.Errorf("%s: %w", path, err)
		}
	}
	return Reading{source: source{path: path}, Amounts: Amounts{
		ReadOps: n[0], ReadBytes: n[2] * sectorSize, WriteOps: n[4], WriteBytes: n[6] * sectorSize, TimedOps: n[0] + n[4], Seconds: (n[3] + n[7]) / 1000,
	}}, nil
}

// readDatasets returns the kstats of a ZFS pool's mounted datasets, by name. The map is never nil.
func (k Kernel) readDatasets(pool string) (map[string]Reading, error) {
	dir, all := filepath.Join(k.Proc, "spl/kstat/zfs", pool), make(map[string]Reading)
	entries, failure := os.ReadDir(dir)
	for _, entry := range entries {
		if !strings.HasPrefix(entry.Name(), "objset-") {
			continue
		}
		name, reading, err := readDataset(filepath.Join(dir, entry.Name()))
		if err == nil {
			all[name] = reading
		} else if !errors.Is(err, fs.ErrNotExist) {
			failure = err
		}
	}
	return all, failure
}

// readDataset reads an objset kstat, whose rows have a key, a type number and a value.
func readDataset(path string) (name string, r Reading, err error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return "", Reading{}, err
	}
	wanted := map[string]*float64{"reads": &r.ReadOps, "writes": &r.WriteOps, "nread": &r.ReadBytes, "nwritten": &r.WriteBytes}
	for line := range strings.Lines(string(text)) {
		switch fields := strings.Fields(line); {
		case len(fields) < 3:
		case fields[0] == "dataset_name":
			name = strings.Join(fields[2:], " ")
		case wanted[fields[0]] != nil:
			if *wanted[fields[0]], err = strconv.ParseFloat(fields[2], 64); err != nil {
				return "", Reading{}, fmt.Errorf("%s: %w", path, err)
			}
			delete(wanted, fields[0])
		}
	}
	if len(wanted) > 0 {
		return "", Reading{}, fmt.Errorf("%s: lacks the counters of reads and writes", path)
	}
	r.source.path = path
	return name, r, nil
}
