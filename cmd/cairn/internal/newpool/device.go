package newpool

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// probeSize is how much of each end of a device must be readable. Signatures are there.
const probeSize = 4 << 20

func (c Checker) checkFormat(ctx context.Context, path string, disk Disk) error {
	if err := cmp.Or(c.checkPath(ctx, path), checkPermanent(path, c.DataDir)); err != nil {
		return err
	}
	if is, err := isMountPoint(path); err != nil {
		return err
	} else if is {
		return reject(path, "has a mounted file system; choose another directory, or add it without a device")
	}
	if err := checkEmpty(path); err != nil {
		return err
	}
	kind := fileSystems()[disk.FileSystem]
	return cmp.Or(c.checkBlank(ctx, disk.Device, kind.minSize), checkKernelSupport(disk.FileSystem), checkInstalled("mkfs."+disk.FileSystem, kind.pkg))
}

// checkBlank returns an error unless a device is known to be unused and without a signature.
func (c Checker) checkBlank(ctx context.Context, device string, minSize int64) error {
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
	case size < minSize:
		return reject(device, "is smaller than the %s that the file system needs; choose another disk", cairn.FormatSize(minSize))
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
	// A user's volume need not have a signature, and need not be open.
	if !isOwnDisk(sys, local) {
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
