package newpool

import (
	"context"
	"errors"
	"fmt"

	"github.com/google/uuid"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/mounts"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/internal/xfs"
)

// Disk is a blank device and the file system to create on it. The zero value formats nothing.
type Disk struct{ Device, FileSystem string }

// NewDisk checks that a driver can use the requested file system, which may be "" for btrfs.
func NewDisk(device, driver, fileSystem string) (Disk, error) {
	switch {
	case driver == "btrfs" && (fileSystem == "" || fileSystem == "btrfs"):
		return Disk{device, "btrfs"}, nil
	case driver == "dir" && (fileSystem == "xfs" || fileSystem == "ext4"):
		return Disk{device, fileSystem}, nil
	}
	return Disk{}, fmt.Errorf("driver %s with file system %q: Cairn formats btrfs for driver btrfs, and xfs or ext4 for driver dir: %w", driver, fileSystem, cairn.ErrInvalid)
}

type fileSystem struct {
	pkg         string // provides mkfs
	minSize     int64
	labelLength int
}

func fileSystems() map[string]fileSystem {
	return map[string]fileSystem{
		"btrfs": {"btrfs-progs", 109 << 20, 255},
		"ext4":  {"e2fsprogs", 16 << 20, 16},
		"xfs":   {"xfsprogs", 300 << 20, 12},
	}
}

// label marks a file system that Format has created. It has as much of the UUID as fits.
func (f fileSystem) label(id string) string { return fmt.Sprintf("%.*s", f.labelLength, "cairn-"+id) }

// checkKernelSupport loads a file system's module if necessary. /proc/filesystems would list only
// the loaded ones.
func checkKernelSupport(name string) error {
	fd, err := unix.Fsopen(name, unix.FSOPEN_CLOEXEC)
	switch {
	case err == nil:
		return unix.Close(fd)
	case errors.Is(err, unix.ENODEV):
		return reject(name, "the node's kernel cannot mount it; choose another file system of btrfs, xfs and ext4")
	case errors.Is(err, unix.ENOSYS): // Before Linux 5.2, only the mount can tell.
		return nil
	}
	return reject(name, "the server cannot mount it (%v); format and mount the disk yourself", err)
}

// Format creates the file system on a disk that Check has accepted, and returns its UUID. It never
// forces mkfs, which therefore rejects a device that is in use.
func Format(ctx context.Context, run tool.Runner, disk Disk) (id string, err error) {
	id = uuid.NewString()
	var args []string
	switch disk.FileSystem {
	case "btrfs":
		args = []string{"--nodiscard", "-U", id}
	case "ext4":
		args = []string{"-b", "4096", "-m", "0", "-e", "remount-ro", "-E", "nodiscard", "-U", id}
	case "xfs":
		args, err = xfs.CompatibleOptions(ctx, run)
		args = append(args, "-K", "-m", "reflink=1,uuid="+id)
	}
	if err == nil {
		args = append(args, "-q", "-L", fileSystems()[disk.FileSystem].label(id), disk.Device)
		_, err = run.Run(ctx, tool.Cmd{Name: "mkfs." + disk.FileSystem, Args: args})
	}
	if err != nil {
		return "", fmt.Errorf("format %s: %w", disk.Device, err)
	}
	return id, nil
}

// FormattedUUID returns the UUID of the file system that is mounted at path if Format has created
// it, and otherwise "". Nothing but Cairn mounts such a file system after a reboot.
func FormattedUUID(ctx context.Context, run tool.Runner, path string) (string, error) {
	all, err := mounts.Read(mounts.Own)
	kind, isKnown := fileSystems()[all[path].Type]
	if err != nil || !isKnown || all[path].Root != "/" {
		return "", err
	}
	if _, err := tool.Find("blkid"); err != nil {
		return "", nil //nolint:nilerr // Mount needs the same program.
	}
	found, err := readSignatures(ctx, run, []string{all[path].Source})
	if len(found) == 1 && found[0]["LABEL"] == kind.label(found[0]["UUID"]) {
		return found[0]["UUID"], err
	}
	return "", err
}
