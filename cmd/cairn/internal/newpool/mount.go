package newpool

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
	"github.com/cairn-storage/cairn/drivers/tool"
)

// Mount mounts the file system that Format has created. It does nothing if path is a mount point
// already: the pool's ownership tag then decides whether that is the right disk.
func Mount(ctx context.Context, run tool.Runner, localDisks func() ([]string, error), id, path string) error {
	if is, err := isMountPoint(path); err != nil || is {
		return err
	}
	if err := os.Mkdir(path, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	devices, err := listMountableDevices("/sys/class/block", localDisks)
	if err == nil {
		err = mountOneOf(ctx, run, devices, id, path)
	}
	if err != nil {
		return fmt.Errorf("%v: %w", err, cairn.ErrUnavailable)
	}
	return nil
}

func mountOneOf(ctx context.Context, run tool.Runner, devices []string, id, path string) error {
	found, err := findDevice(ctx, run, devices, id)
	if err != nil {
		return err
	}
	mount := func(options string) error {
		_, err := run.Run(ctx, tool.Cmd{Name: "mount", Args: []string{"-t", found["TYPE"], "-o", "nosuid,nodev,noatime" + options, found["DEVNAME"], path}})
		return err
	}
	// A kernel without quotas rejects the option. The pool then reports that it has none.
	if found["TYPE"] == "xfs" && mount(",prjquota") == nil {
		return nil
	}
	return mount("")
}

// listMountableDevices reads only sysfs. It omits users' volumes, whose reads can wait indefinitely,
// and the parts of other devices, such as the paths of a multipath disk.
func listMountableDevices(class string, localDisks func() ([]string, error)) (devices []string, _ error) {
	local, err := localDisks()
	if err != nil {
		return nil, err
	}
	entries, err := os.ReadDir(class)
	for _, entry := range entries {
		sys, err := filepath.EvalSymlinks(filepath.Join(class, entry.Name()))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		} else if err != nil {
			return nil, err
		}
		// The parent directory of a partition is that of its disk.
		if isOwnDisk(sys, local) && !hasHolders(sys) && !hasHolders(filepath.Dir(sys)) {
			devices = append(devices, "/dev/"+entry.Name())
		}
	}
	return devices, err
}

func hasHolders(sys string) bool {
	holders, _ := os.ReadDir(filepath.Join(sys, "holders")) // The kernel rejects the mount of a held device anyway.
	return len(holders) > 0
}

// isOwnDisk reports whether a directory of sysfs is known to describe a local disk, or a loop device
// on an ordinary file. The files behind volumes are in mounts that no path reaches.
func isOwnDisk(sys string, local []string) bool {
	if slices.Contains(local, "/dev/"+filepath.Base(sys)) {
		return true
	}
	return slices.ContainsFunc([]string{sys, filepath.Dir(sys)}, func(disk string) bool {
		path, err := os.ReadFile(filepath.Join(disk, "loop", "backing_file"))
		if err != nil {
			return false
		}
		file, err := os.Lstat(strings.TrimSuffix(string(path), "\n"))
		return err == nil && file.Mode().IsRegular()
	})
}

// signature holds what blkid reports about a device, such as DEVNAME, TYPE and UUID.
type signature map[string]string

func readSignatures(ctx context.Context, run tool.Runner, devices []string) (all []signature, _ error) {
	if len(devices) == 0 { // blkid would read all devices.
		return nil, nil
	}
	out, err := run.Run(ctx, tool.Cmd{Name: "blkid", Args: append([]string{"--cache-file", "/dev/null", "--output", "export"}, devices...)})
	if exit, ok := errors.AsType[*tool.ExitError](err); ok && exit.Code == 2 {
		return nil, nil
	}
	for line := range strings.Lines(string(out.Stdout)) {
		if key, value, _ := strings.Cut(strings.TrimSpace(line), "="); key == "DEVNAME" {
			all = append(all, signature{key: value})
		} else if len(all) > 0 {
			all[len(all)-1][key] = value
		}
	}
	return all, err
}

// findDevice returns a device of a file system. It rejects a disk that has a copy, because the copy
// may have older data. The disks of one btrfs differ in their UUID_SUB.
func findDevice(ctx context.Context, run tool.Runner, devices []string, id string) (signature, error) {
	all, err := readSignatures(ctx, run, devices)
	if err != nil {
		return nil, err
	}
	if all = slices.DeleteFunc(all, func(s signature) bool { return s["UUID"] != id }); len(all) == 0 {
		return nil, fmt.Errorf("no local disk has the file system %s", id)
	}
	seen := make(map[string]string)
	for _, s := range all {
		if other := seen[s["UUID_SUB"]]; other != "" {
			return nil, fmt.Errorf("%s and %s are copies of one disk; detach the outdated one, or mount the right one yourself", other, s["DEVNAME"])
		}
		seen[s["UUID_SUB"]] = s["DEVNAME"]
	}
	return all[0], nil
}

func isMountPoint(path string) (bool, error) {
	all, err := mounts.Read(mounts.Own)
	_, is := all[path]
	return is, err
}
