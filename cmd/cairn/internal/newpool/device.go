package newpool

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/google/uuid"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/mounts"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// probeSize is how much of each end of a device must be readable. Signatures are there.
const probeSize = 4 << 20

func (c Checker) checkFormat(ctx context.Context, path, device string) error {
	if err := c.checkPath(ctx, path); err != nil {
		return err
	}
	if is, err := isMountPoint(path); err != nil {
		return err
	} else if is {
		return reject(path, "has a mounted file system; choose another directory, or add it with driver btrfs and without a device")
	}
	if err := checkEmpty(path); err != nil {
		return err
	}
	return cmp.Or(c.checkBlank(ctx, device), checkInstalled("mkfs.btrfs", "btrfs-progs"))
}

// checkBlank returns an error unless a device is known to be unused and without a signature.
func (c Checker) checkBlank(ctx context.Context, device string) error {
	var st unix.Stat_t
	if err := unix.Stat(device, &st); err != nil {
		return reject(device, "%v; name a disk of the node, as lsblk shows it", err)
	}
	if !filepath.IsAbs(device) || st.Mode&unix.S_IFMT != unix.S_IFBLK {
		return reject(device, "is not the absolute path of a block device; name a disk such as /dev/sdb")
	}
	if err := c.checkKernelUse(device, fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(st.Rdev), unix.Minor(st.Rdev))); err != nil {
		return err
	}
	// The exclusive open fails for a device that is mounted in any namespace, or is swap space.
	file, err := os.OpenFile(device, os.O_RDONLY|unix.O_EXCL, 0)
	if errors.Is(err, unix.EBUSY) {
		return reject(device, "is mounted or otherwise in use; choose a blank disk")
	} else if err != nil {
		return err
	}
	defer file.Close()
	// Probing tools can report a device that they cannot read as blank.
	size, err := file.Seek(0, io.SeekEnd)
	buffer := make([]byte, probeSize)
	for _, offset := range []int64{0, size - probeSize} {
		if err == nil {
			_, err = file.ReadAt(buffer, offset)
		}
	}
	if err != nil {
		return reject(device, "is too small or cannot be read (%v); choose another disk", err)
	}
	out, err := c.Runner.Run(ctx, tool.Cmd{Name: "wipefs", Args: []string{"--no-act", "--noheadings", "--output", "TYPE", device}})
	switch found := strings.Fields(string(out.Stdout)); {
	case err != nil:
		return fmt.Errorf("%s: cannot search it for signatures, so it is not formatted: %w", device, err)
	case len(found) > 0:
		return reject(device, "has a signature (%s), so it may hold data; choose a blank disk, or erase this one yourself", found[0])
	case len(out.Stderr) > 0:
		return reject(device, "cannot search it for signatures (%q), so it is not formatted", out.Stderr)
	}
	return nil
}

// checkKernelUse inspects the directory of a device in sysfs.
func (c Checker) checkKernelUse(device, sys string) error {
	sys, err := filepath.EvalSymlinks(sys)
	if err != nil {
		return err
	}
	local, err := c.LocalDisks()
	if err != nil {
		return err
	}
	// A user's volume need not have a signature, and need not be open. Cairn's own loop devices
	// always have a file system.
	if name := filepath.Base(sys); !slices.Contains(local, "/dev/"+name) && !strings.HasPrefix(name, "loop") {
		return reject(device, "is not a local disk, so it may be a user's volume; choose another, or format and mount it yourself")
	}
	entries, err := os.ReadDir(sys)
	if err != nil {
		return err
	}
	for _, entry := range entries {
		if strings.HasPrefix(entry.Name(), filepath.Base(sys)) {
			return reject(device, "has the partition %s; choose a blank disk", entry.Name())
		}
	}
	holders, err := os.ReadDir(filepath.Join(sys, "holders"))
	if len(holders) > 0 {
		return reject(device, "is used by %s; choose a blank disk", holders[0].Name())
	}
	return err
}

// Format creates a btrfs file system on a device that Check has accepted, and returns its UUID.
// Without --force, mkfs repeats the checks for signatures and users.
func Format(ctx context.Context, run tool.Runner, device string) (string, error) {
	id := uuid.NewString()
	if _, err := run.Run(ctx, tool.Cmd{Name: "mkfs.btrfs", Args: []string{"--quiet", "--nodiscard", "--uuid", id, "--label", labelPrefix + id, device}}); err != nil {
		return "", fmt.Errorf("format %s: %w", device, err)
	}
	return id, nil
}

// labelPrefix, followed by the UUID, is the label of a file system that Format has created.
const labelPrefix = "cairn-"

// FormattedUUID returns the UUID of the btrfs file system that is mounted at path if Format has
// created it, and otherwise "". Nothing but Cairn mounts such a file system after a reboot.
func FormattedUUID(ctx context.Context, run tool.Runner, path string) (string, error) {
	if all, err := mounts.Read("/proc/self/mountinfo"); err != nil || all[path].Type != "btrfs" {
		return "", err
	}
	if _, err := tool.Find("btrfs"); err != nil {
		return "", nil //nolint:nilerr // Format needs the same package.
	}
	out, err := run.Run(ctx, tool.Cmd{Name: "btrfs", Args: []string{"filesystem", "label", path}})
	if id, ok := strings.CutPrefix(strings.TrimSpace(string(out.Stdout)), labelPrefix); ok && uuid.Validate(id) == nil {
		return id, err
	}
	return "", err
}

// Mount mounts the file system that Format has created. It does nothing if path is a mount point
// already: the pool's ownership tag then decides whether that is the right disk.
func Mount(ctx context.Context, run tool.Runner, id, path string) error {
	if is, err := isMountPoint(path); err != nil || is {
		return err
	}
	if err := os.Mkdir(path, 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	device, err := findDevice(ctx, run, id)
	if err == nil {
		_, err = run.Run(ctx, tool.Cmd{Name: "mount", Args: []string{"-t", "btrfs", "-o", "nosuid,nodev,noatime", device, path}})
	}
	if err != nil {
		return fmt.Errorf("%v: %w", err, cairn.ErrUnavailable)
	}
	return nil
}

// findDevice returns a device of a btrfs file system. It rejects a disk that has a copy, because
// the copy may have older data. The disks of one file system differ in their UUID_SUB.
func findDevice(ctx context.Context, run tool.Runner, id string) (device string, _ error) {
	out, err := run.Run(ctx, tool.Cmd{Name: "blkid", Args: []string{"--cache-file", "/dev/null", "--match-token", "UUID=" + id, "--output", "export"}})
	if exit, ok := errors.AsType[*tool.ExitError](err); ok && exit.Code == 2 {
		return "", fmt.Errorf("no device has the file system %s", id)
	}
	seen := make(map[string]string)
	for line := range strings.FieldsSeq(string(out.Stdout)) {
		if name, ok := strings.CutPrefix(line, "DEVNAME="); ok {
			device = name
		} else if strings.HasPrefix(line, "UUID_SUB=") {
			if seen[line] != "" {
				return "", fmt.Errorf("%s and %s are copies of one disk; detach the outdated one, or mount the right one yourself", seen[line], device)
			}
			seen[line] = device
		}
	}
	return device, err
}

func isMountPoint(path string) (bool, error) {
	all, err := mounts.Read("/proc/self/mountinfo")
	_, is := all[path]
	return is, err
}
