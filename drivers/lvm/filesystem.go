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
)

// kind is a file system that a share can have. Which one it has is read from the volume, so one that was received, adopted or made before the
// configuration has changed keeps its own.
type kind struct {
	name  string
	pkg   string // of Debian, with its tools
	tools []string
	least int64 // the smallest size that its mkfs takes
	make  []string
	// grow makes the file system fill its device, given the device and where it is mounted.
	grow func(device, root string) tool.Cmd
	// writable and readOnly are options of mount. What is mounted read-only has nothing written to it, its journal included.
	writable, readOnly string
	repair             string
}

// kinds are those that a share can have, by name.
//
// Clones and snapshots have the UUID of their origin, which xfs refuses to mount twice without nouuid. nrext64 is off since an older node of the
// cluster may not know it. A new thin volume is all zeros, so there is nothing to discard, and ext4 need not write its tables.
// Sectors and blocks have 4096 bytes, so that a replica also mounts on disks with such sectors.
func kinds() map[string]kind {
	return map[string]kind{
		"xfs": {
			name: "xfs", pkg: "xfsprogs", tools: []string{"mkfs.xfs", "xfs_growfs"}, least: 300 << 20,
			make:     []string{"mkfs.xfs", "-q", "-K", "-s", "size=4096", "-i", "nrext64=0"},
			grow:     func(_, root string) tool.Cmd { return tool.Cmd{Name: "xfs_growfs", Args: []string{"-d", root}} },
			writable: "nouuid", readOnly: "nouuid,norecovery", repair: "xfs_repair",
		},
		"ext4": {
			name: "ext4", pkg: "e2fsprogs", tools: []string{"mkfs.ext4"}, least: 16 << 20,
			make:     []string{"mkfs.ext4", "-q", "-b", "4096", "-m", "0", "-E", "nodiscard,assume_storage_prezeroed=1"},
			grow:     func(device, _ string) tool.Cmd { return tool.Cmd{Name: "resize2fs", Args: []string{device}} },
			writable: "errors=remount-ro", readOnly: "noload", repair: "fsck.ext4 -f",
		},
	}
}

// FileSystems are the names of those that a share can have.
func FileSystems() []string { return slices.Sorted(maps.Keys(kinds())) }

// errNoKind: the volume holds something else.
var errNoKind = errors.New("holds neither an xfs nor an ext4")

// kindOf reads which file system a device has, and whether that has noted errors in itself.
func kindOf(device string) (k kind, faulty bool, err error) {
	f, err := os.Open(device)
	if err != nil {
		return kind{}, false, err
	}
	defer f.Close()
	var head [2048]byte
	if _, err := io.ReadFull(f, head[:]); err != nil {
		return kind{}, false, fmt.Errorf("%s: %w", device, err)
	}
	ext4 := head[1024:] // its superblock, as in Documentation/filesystems/ext4/super.rst of Linux
	switch {
	case string(head[:4]) == "XFSB":
		return kinds()["xfs"], false, nil
	case binary.LittleEndian.Uint16(ext4[0x38:]) == 0xef53:
		return kinds()["ext4"], binary.LittleEndian.Uint16(ext4[0x3a:])&2 != 0, nil
	}
	return kind{}, false, fmt.Errorf("%s: %w: %w", device, errNoKind, cairn.ErrPrecondition)
}

// fits refuses a share that is too small for its file system.
func (o *op) fits(size int64) error {
	if o.files == nil || size >= o.files.kind.least {
		return nil
	}
	return fmt.Errorf("%s: a share with %s has at least %s: %w", cairn.FormatSize(size), o.files.kind.name, cairn.FormatSize(o.files.kind.least), cairn.ErrInvalid)
}

// mkfs makes the file system of a volume that this very call has made.
func (o *op) mkfs() error {
	if o.files == nil {
		return nil
	}
	f, err := o.look()
	if err != nil {
		return err
	}
	args := o.files.kind.make
	return o.command(tool.Cmd{Name: args[0], Args: append(args[1:len(args):len(args)], f.head.Path)})
}

// checkFiles refuses to take what holds no file system that a share can have.
func (o *op) checkFiles(v volume) error {
	if o.files == nil {
		return nil
	}
	there, err := v.active()
	if err == nil && !there {
		err = o.change("lvchange", "-a", "y", o.path(v.Name))
	}
	if err == nil {
		_, _, err = kindOf(v.Path)
	}
	return err
}

// command runs a tool of a file system. One that is killed harms nothing: half a file system is made anew, and one that is half extended
// is extended.
func (o *op) command(c tool.Cmd) error {
	return o.do(c.String(), func() error {
		_, err := o.run(c)
		return err
	})
}

// shutDown ends a file system that somebody uses: after it has written down what it has, every write fails.
func shutDown(root string) error {
	f, err := os.Open(root)
	if err != nil {
		return err
	}
	const goingDown = 0x8004587d // XFS_IOC_GOINGDOWN, and the same of ext4; 0 is to write down everything first
	return errors.Join(unix.IoctlSetPointerInt(int(f.Fd()), goingDown, 0), f.Close())
}
