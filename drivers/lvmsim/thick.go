package lvmsim

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// thick holds the state of a thick volume, which is stored directly on the disks instead of in the
// thin pool.
type thick struct {
	extents []int // extent numbers in the volume group, in logical order
	// originSize is the size of a snapshot's origin, and 0 if the volume is not a snapshot. A
	// snapshot's own size is that of its copy-on-write store.
	originSize int64
	// isInvalid means that the kernel has invalidated the snapshot.
	isInvalid bool
}

// snapshotInvalidColumn returns the value of the lvs column lv_snapshot_invalid.
func (v *volume) snapshotInvalidColumn() string {
	if v.thick.isInvalid {
		return "snapshot invalid"
	}
	return ""
}

// oldDataInterval is the distance, in extents, between the pieces of old data on a new disk.
const oldDataInterval = 16

// createDisk creates the file that backs the unallocated extents, and scatters old data over it.
func (l *LVM) createDisk() error {
	disk, err := os.Create(l.diskPath())
	if err != nil {
		return err
	}
	for at := int64(0); at < l.group.Size; at += oldDataInterval * extent {
		if _, err = disk.WriteAt([]byte(strings.Repeat("what others have left\n", 400)), at); err != nil {
			break
		}
	}
	return errors.Join(err, disk.Truncate(l.group.Size), disk.Close())
}

func (l *LVM) diskPath() string { return filepath.Join(l.dir, "disk") }

// freeExtents returns the unallocated extents. The thin pool's data and its spare metadata are at
// the start, and its metadata is on the last disk.
func (l *LVM) freeExtents() []int {
	taken := make(map[int]bool)
	if pool := l.volumes[0]; pool.name != "" {
		data := int(pool.size/extent) + 1
		for i := range data {
			taken[i] = true
		}
		taken[max(data, (len(l.group.Disks)-1)*l.extentsPerDisk())] = true
	}
	for _, v := range l.volumes[1:] {
		if v.thick != nil {
			for _, at := range v.thick.extents {
				taken[at] = true
			}
		}
	}
	var free []int
	for at := range int(l.group.Size / extent) {
		if !taken[at] {
			free = append(free, at)
		}
	}
	return free
}

// allocateExtents returns free extents for size bytes. If among is not empty, it chooses only from
// those.
func (l *LVM) allocateExtents(size int64, among []int) ([]int, error) {
	free, n := l.freeExtents(), int(size/extent)
	if len(among) > 0 {
		free = slices.DeleteFunc(free, func(at int) bool { return !slices.Contains(among, at) })
	}
	if len(free) < n && len(among) > 0 {
		return nil, newCommandError(fmt.Sprintf("Insufficient free space: %d extents needed, but only %d available", n, len(free)))
	}
	if len(free) < n {
		return nil, newCommandError(fmt.Sprintf("Volume group %q has insufficient free space (%d extents): %d required.", l.group.Name, len(free), n))
	}
	return free[:n], nil
}

// copyExtents copies extents from the disk to a volume's file, starting at the file offset at. With
// toDisk it copies the other way.
func (l *LVM) copyExtents(file string, at int64, extents []int, toDisk bool) (err error) {
	disk, err := os.OpenFile(l.diskPath(), os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, disk.Close()) }()
	own, err := os.OpenFile(file, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, own.Close()) }()
	for i, e := range extents {
		from, to, begin, end := disk, own, int64(e)*extent, at+int64(i)*extent
		if toDisk {
			from, to, begin, end = own, disk, end, begin
		}
		if err := copyExtent(from, to, begin, end); err != nil {
			return err
		}
	}
	return nil
}

// copyExtent copies one extent, preserving its holes.
func copyExtent(from, to *os.File, begin, end int64) error {
	if err := unix.Fallocate(int(to.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, end, extent); err != nil {
		return err
	}
	for at := begin; at < begin+extent; {
		data, err := unix.Seek(int(from.Fd()), at, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) || err == nil && data >= begin+extent {
			return nil
		}
		if err != nil {
			return err
		}
		hole, err := unix.Seek(int(from.Fd()), data, unix.SEEK_HOLE)
		if err != nil {
			return err
		}
		at = min(hole, begin+extent)
		if _, err := io.Copy(io.NewOffsetWriter(to, end+data-begin), io.NewSectionReader(from, data, at-data)); err != nil {
			return err
		}
	}
	return nil
}

// lvcreateThick simulates lvcreate for a thick volume or snapshot.
func (l *LVM) lvcreateThick(run *call, created *volume) error {
	size, err := parseSize("--size", run.optionValue("-L"))
	if err != nil {
		return err
	}
	group, name, _ := strings.Cut(run.args[0], "/")
	if err := l.findGroupWithAllDisks(run, group); err != nil {
		return err
	}
	created.thick = &thick{}
	if len(run.options["-s"]) == 0 {
		return l.createThickVolume(run, created, size)
	}
	origin := l.findVolume(name)
	switch {
	case origin == nil:
		return newCommandError(fmt.Sprintf("Snapshot origin LV %s not found in Volume group %s.", name, group))
	case origin.thick == nil || origin.thick.originSize > 0:
		return notSimulatedError("%s", run.cmd)
	}
	return l.createThickSnapshot(run, created, origin, size)
}

// createThickVolume creates a volume that retains the old data of its extents, except for the first
// 4 KiB.
func (l *LVM) createThickVolume(run *call, created *volume, size int64) (err error) {
	if !run.hasOptionValue("-W", "y") || run.optionValue("-k")+run.optionValue("-p")+run.optionValue("-c") != "" {
		return notSimulatedError("%s", run.cmd)
	}
	if created.size = roundToExtents(size); created.size > size {
		run.printLine("Rounding up size to full physical extent %s", formatSize(created.size))
	}
	if l.findVolume(created.name) != nil {
		return l.alreadyExistsError(created.name)
	}
	if created.thick.extents, err = l.allocateExtents(created.size, nil); err != nil {
		return err
	}
	if created.file, err = l.createBackingFile(created.size, nil); err != nil {
		return err
	}
	if err := errors.Join(l.copyExtents(created.file, 0, created.thick.extents, false), wipeSignatures(created.file)); err != nil {
		return err
	}
	return l.addThickVolume(run, created)
}

// wipeSignatures zeroes the first 4 KiB of a file.
func wipeSignatures(file string) error {
	f, err := os.OpenFile(file, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	_, err = f.Write(make([]byte, 4<<10))
	return errors.Join(err, f.Close())
}

// createThickSnapshot creates a copy-on-write snapshot of a thick volume.
func (l *LVM) createThickSnapshot(run *call, created, origin *volume, size int64) (err error) {
	if !run.hasOptionValue("-c", "64k") || run.optionValue("-k")+run.optionValue("-W") != "" {
		return notSimulatedError("%s", run.cmd)
	}
	if maxSize := copyOnWriteSize(origin.size); roundToExtents(size) > maxSize {
		run.printLine("Reducing COW size %s down to maximum usable size %s.", formatSize(roundToExtents(size)), formatSize(maxSize))
		size = maxSize
	} else if roundToExtents(size) < maxSize {
		return notSimulatedError("%s, which may get full", run.cmd)
	}
	if l.findVolume(created.name) != nil {
		return l.alreadyExistsError(created.name)
	}
	created.size, created.thick.originSize, created.origin = size, origin.size, origin
	if created.thick.extents, err = l.allocateExtents(created.size, nil); err != nil {
		return err
	}
	if created.file, err = l.createBackingFile(origin.size, origin); err != nil {
		return err
	}
	return l.addThickVolume(run, created)
}

// copyOnWriteSize returns the most space that a snapshot can need: a header, every chunk of the
// origin, and 16 bytes of metadata per chunk.
func copyOnWriteSize(origin int64) int64 {
	const chunk = 64 << 10
	chunks, described := (origin+chunk-1)/chunk, int64(chunk/16)
	return roundToExtents((1 + chunks + (chunks+described)/described) * chunk)
}

func (l *LVM) addThickVolume(run *call, created *volume) error {
	l.volumes = append(l.volumes, created)
	run.printLine("Logical volume %q created.", created.name)
	return l.activate(created)
}

// thickSnapshotsOf returns the snapshots of a thick volume, which are activated and deactivated
// with it.
func (l *LVM) thickSnapshotsOf(v *volume) []*volume {
	if v.thick == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(l.volumes), func(s *volume) bool { return s.origin != v || s.thick == nil })
}

// extentsForGrowth chooses the extents to add to a thick volume: from the given ranges if there are
// any, otherwise preferably those after its last extent.
func (l *LVM) extentsForGrowth(v *volume, to int64, among []string) ([]int, error) {
	if snapshots := l.thickSnapshotsOf(v); len(snapshots) > 0 && v.active {
		return nil, newCommandError("Snapshot origin volumes can be resized only while inactive: try lvchange -an.")
	}
	var wanted []int
	for _, part := range among {
		extents, err := l.parseExtentRange(part)
		if err != nil {
			return nil, err
		}
		wanted = append(wanted, extents...)
	}
	free, next := l.freeExtents(), v.thick.extents[len(v.thick.extents)-1]+1
	if at := slices.Index(free, next); at >= 0 && len(wanted) == 0 {
		if n := int((to - v.size) / extent); at+n <= len(free) && free[at+n-1] == next+n-1 {
			return free[at : at+n], nil
		}
	}
	return l.allocateExtents(to-v.size, wanted)
}

// extentsPerDisk returns the number of extents on each disk.
func (l *LVM) extentsPerDisk() int { return int(l.group.Size/extent) / len(l.group.Disks) }

// formatSegments formats extents as LVM's ranges, such as /dev/sdb:3-7.
func (l *LVM) formatSegments(extents []int) []string {
	var all []string
	for i := 0; i < len(extents); {
		first, disk := extents[i], extents[i]/l.extentsPerDisk()
		last := first
		for i++; i < len(extents) && extents[i] == last+1 && extents[i]/l.extentsPerDisk() == disk; i++ {
			last++
		}
		all = append(all, fmt.Sprintf("%s:%d-%d", l.group.Disks[disk], first%l.extentsPerDisk(), last%l.extentsPerDisk()))
	}
	return all
}

func (l *LVM) parseExtentRange(part string) ([]int, error) {
	for i, disk := range l.group.Disks {
		var first, last int
		if n, _ := fmt.Sscanf(part, disk+":%d-%d", &first, &last); n == 2 {
			var extents []int
			for at := first; at <= last; at++ {
				extents = append(extents, i*l.extentsPerDisk()+at)
			}
			return extents, nil
		}
	}
	return nil, notSimulatedError("physical extents %s", part)
}

// writeBackFreedExtents writes a thick volume's data back to the disk, where it remains as old
// data.
func (l *LVM) writeBackFreedExtents(v *volume) error {
	if v.thick == nil {
		return nil
	}
	if err := os.Chmod(v.file, 0o644); err != nil {
		return err
	}
	if err := os.Truncate(v.file, v.size); err != nil {
		return err
	}
	return l.copyExtents(v.file, 0, v.thick.extents, true)
}

// splitSnapshot simulates lvconvert --splitsnapshot, which turns a snapshot's copy-on-write store
// into an independent volume.
func (l *LVM) splitSnapshot(run *call) error {
	if len(run.args) != 1 || len(run.options["--splitsnapshot"]) == 0 || len(run.options["-y"]) == 0 {
		return notSimulatedError("%s", run.cmd)
	}
	return l.forEachNamedVolume(run, func(v *volume) error {
		if v.thick == nil || v.thick.originSize == 0 || run.missing > 0 {
			return notSimulatedError("%s", run.cmd)
		}
		if use, err := v.deviceUseState(); err != nil || use != Idle {
			return errors.Join(err, newCommandError(fmt.Sprintf("Logical volume %s/%s %s.", l.group.Name, v.name, use)))
		}
		v.thick.originSize, v.origin = 0, nil
		run.printLine("Logical Volume %s/%s split from its origin.", l.group.Name, v.name)
		return errors.Join(os.Chmod(v.file, 0o644), os.Truncate(v.file, v.size))
	})
}

// setThickActive activates or deactivates a thick volume together with all its snapshots. v may be
// the origin or any of the snapshots.
func (l *LVM) setThickActive(run *call, v *volume, active bool) error {
	if v.thick.originSize > 0 {
		v = v.origin
	}
	all := append([]*volume{v}, l.thickSnapshotsOf(v)...)
	if active && run.missing > 0 {
		return notSimulatedError("%s", run.cmd)
	}
	for _, one := range all {
		use, err := one.deviceUseState()
		switch {
		case err != nil:
			return err
		case use == Idle || active:
		case one != v:
			return newCommandError(fmt.Sprintf("Logical volume %s/%s %s.", l.group.Name, one.name, use),
				fmt.Sprintf("LV %s/%s has open 1 snapshot(s), not deactivating.", l.group.Name, v.name))
		default:
			return newCommandError(fmt.Sprintf("Logical volume %s/%s %s.", l.group.Name, v.name, use))
		}
	}
	for _, one := range all {
		var err error
		if active {
			err = l.activate(one)
		} else {
			err = l.deactivate(one)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// thickVolumeColumnValue returns the value of an lvs column that is specific to thick volumes.
func (l *LVM) thickVolumeColumnValue(v *volume, name string) (string, error) {
	snapshots := len(l.thickSnapshotsOf(v))
	switch name {
	case "lv_path":
		return l.devicePath(v.name), nil
	case "pool_lv", "thin_id":
		return "", nil
	case "lv_snapshot_invalid":
		if v.thick.originSize > 0 && v.active {
			return v.snapshotInvalidColumn(), nil
		}
		return "unknown", nil
	case "origin":
		if v.origin == nil {
			return "", nil
		}
		return v.origin.name, nil
	case "lv_permissions":
		if v.readOnly {
			return "read-only", nil
		}
		return "writeable", nil
	case "lv_layout":
		return "linear", nil
	case "lv_role":
		switch {
		case v.thick.originSize > 0:
			return "public,snapshot,thicksnapshot", nil
		case snapshots > 1:
			return "public,origin,thickorigin,multithickorigin", nil
		case snapshots == 1:
			return "public,origin,thickorigin", nil
		}
		return "public", nil
	case "origin_size":
		switch {
		case v.thick.originSize > 0:
			return strconv.FormatInt(v.thick.originSize, 10), nil
		case snapshots > 0:
			return strconv.FormatInt(v.size, 10), nil
		}
		return "", nil
	}
	return "", notSimulatedError("column %s of %s", name, v.name)
}
