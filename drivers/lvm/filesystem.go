package lvm

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
	"github.com/cairn-storage/cairn/internal/xfs"
)

// fsType describes a file system that a share can use. The type of an existing share is detected
// from its volume, so a share keeps its type when it is received or adopted, or when the
// configuration changes.
type fsType struct {
	name     string
	pkg      string // Debian package that provides the tools
	tools    []string
	mkfsArgs []string
	// grow returns the command that extends the file system to fill its device, given the device
	// and the mount point.
	grow func(device, root string) tool.Cmd
	// writable and readOnly are mount options. The readOnly options prevent all writes, including
	// journal recovery.
	writable, readOnly string
	repair             string
}

// fsTypes returns the supported file systems by name.
//
// Clones and snapshots have the UUID of their origin, which xfs does not mount twice without
// nouuid. A new thin volume is all zeros, so there is nothing to discard, and ext4 need not
// initialize its tables. Sectors and blocks have 4096 bytes, so that a replica also mounts on disks
// with such sectors.
func fsTypes() map[string]fsType {
	return map[string]fsType{
		"xfs": {
			name: "xfs", pkg: "xfsprogs", tools: []string{"mkfs.xfs", "xfs_growfs"},
			mkfsArgs: []string{"mkfs.xfs", "-q", "-K", "-s", "size=4096"},
			grow:     func(_, root string) tool.Cmd { return tool.Cmd{Name: "xfs_growfs", Args: []string{"-d", root}} },
			writable: "nouuid", readOnly: "nouuid,norecovery", repair: "xfs_repair",
		},
		"ext4": {
			name: "ext4", pkg: "e2fsprogs", tools: []string{"mkfs.ext4"},
			mkfsArgs: []string{"mkfs.ext4", "-q", "-b", "4096", "-m", "0", "-E", "nodiscard,assume_storage_prezeroed=1"},
			grow:     func(device, _ string) tool.Cmd { return tool.Cmd{Name: "resize2fs", Args: []string{device}} },
			writable: "errors=remount-ro", readOnly: "noload", repair: "fsck.ext4 -f",
		},
	}
}

// FileSystems returns the names of the file systems that a share can use.
func FileSystems() []string { return slices.Sorted(maps.Keys(fsTypes())) }

// errUnknownFS means that the volume contains no supported file system.
var errUnknownFS = errors.New("contains neither an xfs nor an ext4 file system")

// detectFS returns the file system type of a device, and whether its superblock records errors.
func detectFS(device string) (k fsType, hasErrors bool, err error) {
	f, err := os.Open(device)
	if err != nil {
		return fsType{}, false, err
	}
	defer f.Close()
	var head [2048]byte
	if _, err := io.ReadFull(f, head[:]); err != nil {
		return fsType{}, false, fmt.Errorf("%s: %w", device, err)
	}
	ext4 := head[1024:] // superblock; see Documentation/filesystems/ext4/super.rst in Linux
	switch {
	case string(head[:4]) == "XFSB":
		return fsTypes()["xfs"], false, nil
	case binary.LittleEndian.Uint16(ext4[0x38:]) == 0xef53:
		return fsTypes()["ext4"], binary.LittleEndian.Uint16(ext4[0x3a:])&2 != 0, nil
	}
	return fsType{}, false, fmt.Errorf("%s: %w: %w", device, errUnknownFS, cairn.ErrPrecondition)
}

// checkMinSize returns an error if a share is too small for its file system.
func (o *op) checkMinSize(size int64) error {
	if o.files == nil {
		return nil
	}
	name := o.files.fsType.name
	if minSize := (cairn.PoolStorage{FileSystem: name}).MinShareSize(); size < minSize {
		return fmt.Errorf("%s: a share with %s needs at least %s: %w", cairn.FormatSize(size), name, cairn.FormatSize(minSize), cairn.ErrInvalid)
	}
	return nil
}

// mkfs creates the file system on a volume that the current call has created.
func (o *op) mkfs() error {
	if o.files == nil {
		return nil
	}
	f, err := o.findReplica()
	if err != nil {
		return err
	}
	args := o.files.fsType.mkfsArgs
	var options []string
	if o.files.fsType.name == "xfs" {
		if options, err = xfs.CompatibleOptions(o.ctx, o.runner); err != nil {
			return err
		}
	}
	return o.runFSTool(tool.Cmd{Name: args[0], Args: slices.Concat(args[1:], options, []string{f.head.Path})})
}

// checkHasSupportedFileSystem returns an error if a volume to be adopted as a share contains no
// supported file system.
func (o *op) checkHasSupportedFileSystem(v volume) error {
	if o.files == nil {
		return nil
	}
	isActive, err := v.isActive()
	if err == nil && !isActive {
		err = o.runLVM("lvchange", "-a", "y", o.lvPath(v.Name))
	}
	if err == nil {
		_, _, err = detectFS(v.Path)
	}
	return err
}

// runFSTool runs a file system tool, such as mkfs, through runModifyingStep. Killing the tool is
// safe: the next call repeats an interrupted mkfs or resize.
func (o *op) runFSTool(c tool.Cmd) error {
	return o.runModifyingStep(c.String(), func() error {
		_, err := o.runTool(c)
		return err
	})
}

// shutDownFS flushes a mounted file system and shuts it down, so that all later writes fail.
func shutDownFS(root string) error {
	f, err := os.Open(root)
	if err != nil {
		return err
	}
	// XFS_IOC_GOINGDOWN, which ext4 also implements. The argument 0 flushes everything first.
	const goingDown = 0x8004587d
	return errors.Join(unix.IoctlSetPointerInt(int(f.Fd()), goingDown, 0), f.Close())
}
