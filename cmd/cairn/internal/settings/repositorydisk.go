package settings

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/mounts"
)

// CheckSeparateDisk returns an error if a repository of the cluster is on a disk of one of this
// node's pools. Root has chosen the repositories of the node's file, so they are not checked.
func (s *Repositories) CheckSeparateDisk(ctx context.Context, name string, pool *cairn.Pool) error {
	location := s.Accepted()[name].Location
	if !filepath.IsAbs(location) || pool.Storage.Location == "" {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, pollInterval)
	defer cancel()
	// As in Check, a mount that hangs must not collect a thread for each attempt.
	found := s.pathChecks.DoChan(location+"\x00"+string(pool.ID), func() (any, error) { return findCommonDisk(location, pool) })
	var err error
	select {
	case result := <-found:
		if err = result.Err; err == nil && result.Val == "" {
			return nil
		} else if err == nil {
			return fmt.Errorf("repository %s: is on %s, like pool %s, so one failure loses the data and its backups; mount other storage at %s, or relocate the repository",
				name, result.Val, pool.Name, location)
		}
	case <-ctx.Done():
		err = fmt.Errorf("it or pool %s does not respond: %w", pool.Name, cairn.ErrTimeout)
	}
	return fmt.Errorf("repository %s: find its disk: %w", name, err)
}

// findCommonDisk describes a disk that a directory shares with a pool, or returns "".
func findCommonDisk(dir string, pool *cairn.Pool) (string, error) {
	mounted, err := mounts.Read(mounts.Own)
	if err != nil {
		return "", err
	}
	mount, err := findMount(mounted, dir)
	if err != nil {
		return "", err
	}
	var poolMount mounts.Mount
	var poolDisks []string
	switch top, _, _ := strings.Cut(pool.Storage.Location, "/"); {
	case top == "":
		if poolMount, err = findMount(mounted, pool.Storage.Location); err == nil {
			poolDisks, err = listDisksOfMount(poolMount)
		}
	case pool.Driver == "zfs":
		poolDisks = []string{"zpool " + top}
	default:
		poolDisks, err = listDisksOfVolumeGroup(top)
	}
	// A bind mount is how a container gets storage, and how root accepts a common disk. A subvolume
	// of btrfs looks the same in the mount table, but is neither.
	if isBind := mount.Root != "/" && mount.Type != "btrfs"; err != nil || isBind && mount.ID != poolMount.ID {
		return "", err
	}
	disks, err := listDisksOfMount(mount)
	if i := slices.IndexFunc(disks, func(disk string) bool { return slices.Contains(poolDisks, disk) }); i >= 0 {
		return disks[i], nil
	}
	return "", err
}

func findMount(mounted map[string]mounts.Mount, path string) (mounts.Mount, error) {
	dir, err := resolvePath(path)
	for ; err == nil; dir = filepath.Dir(dir) {
		// A chroot has no mount at its root, and all its files are then on one file system.
		if mount, ok := mounted[dir]; ok || dir == "/" {
			return mount, nil
		}
	}
	return mounts.Mount{}, err
}

// listDisksOfMount describes the disks of a file system. One without a device stands for itself.
func listDisksOfMount(m mounts.Mount) ([]string, error) {
	device := fmt.Sprintf("/sys/dev/block/%d:%d", m.Device.Major, m.Device.Minor)
	switch m.Type {
	case "zfs":
		zpool, _, _ := strings.Cut(m.Source, "/")
		return []string{"zpool " + zpool}, nil
	case "btrfs": // Its device number is anonymous.
		source, err := resolvePath(m.Source)
		if err != nil {
			return nil, err
		}
		device = "/sys/class/block/" + filepath.Base(source)
	}
	disks, err := listDisksOfDevice(device)
	if errors.Is(err, fs.ErrNotExist) {
		return []string{fmt.Sprintf("file system %d:%d", m.Device.Major, m.Device.Minor)}, nil
	}
	return disks, err
}

// listDisksOfVolumeGroup describes the disks of the active logical volumes of an LVM volume group.
func listDisksOfVolumeGroup(group string) (disks []string, err error) {
	files, _ := filepath.Glob("/sys/class/block/dm-*/dm/name") // The pattern is valid.
	for _, file := range files {
		name, err := os.ReadFile(file)
		// The device mapper joins the names with a hyphen, and doubles their own hyphens.
		volume, isInGroup := strings.CutPrefix(string(name), strings.ReplaceAll(group, "-", "--")+"-")
		if err == nil && isInGroup && !strings.HasPrefix(volume, "-") {
			var more []string
			more, err = listDisksOfDevice(filepath.Dir(filepath.Dir(file)))
			disks = append(disks, more...)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) { // A volume can be deleted meanwhile.
			return nil, err
		}
	}
	return disks, nil
}

// listDisksOfDevice describes the whole disks below a block device's directory in sysfs. It follows
// partitions, the device mapper and software RAID.
func listDisksOfDevice(device string) (disks []string, err error) {
	if device, err = filepath.EvalSymlinks(device); err != nil {
		return nil, err
	}
	lower, err := os.ReadDir(filepath.Join(device, "slaves"))
	if errors.Is(err, fs.ErrNotExist) { // A partition lacks it, and is below its disk.
		device = filepath.Dir(device)
		lower, err = os.ReadDir(filepath.Join(device, "slaves"))
	}
	if err != nil {
		return nil, err
	}
	if len(lower) == 0 {
		return []string{"disk " + filepath.Base(device)}, nil
	}
	for _, entry := range lower {
		more, err := listDisksOfDevice(filepath.Join(device, "slaves", entry.Name()))
		if err != nil {
			return nil, err
		}
		disks = append(disks, more...)
	}
	return disks, nil
}
