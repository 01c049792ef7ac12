package btrfs

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers"
)

// kind is the type of object at a path.
type kind int

const (
	kindAbsent kind = iota
	kindSubvolume
	kindDirectory
	kindOther
)

// firstFree is the inode number of every subvolume's root directory, and of no other file
// (BTRFS_FIRST_FREE_OBJECTID).
const firstFree = 256

func pathKind(path string) (kind, error) {
	var st unix.Stat_t
	err := unix.Lstat(path, &st)
	switch {
	case errors.Is(err, unix.ENOENT):
		return kindAbsent, nil
	case err != nil:
		return kindOther, &fs.PathError{Op: "lstat", Path: path, Err: err}
	case st.Mode&unix.S_IFMT != unix.S_IFDIR:
		return kindOther, nil
	case st.Ino == firstFree:
		return kindSubvolume, nil
	}
	return kindDirectory, nil
}

// uuid identifies a subvolume across machines.
type uuid [16]byte

// subvolume is struct btrfs_ioctl_get_subvol_info_args of linux/btrfs.h.
type subvolume struct {
	ID   uint64
	Name [256]byte
	// ParentID is the ID of the containing subvolume, and Dir the inode of the containing
	// directory.
	ParentID, Dir uint64
	// Generation is the transaction that last changed the subvolume.
	Generation, Flags uint64
	// ParentUUID identifies the source of a snapshot, and Received the original of a received
	// subvolume. Each is zero if it does not apply.
	UUID, ParentUUID, Received uuid
	Changed, Created           uint64 // generations of the last change and of the creation
	Sent, ReceivedAt           uint64
	times                      [8]uint64
	reserved                   [8]uint64
}

// Kernel constants that golang.org/x/sys does not provide.
const (
	getSubvolInfo = 0x81f8943c // BTRFS_IOC_GET_SUBVOL_INFO
	flagReadOnly  = 1          // BTRFS_ROOT_SUBVOL_RDONLY
)

// isReadOnly reports whether the subvolume is read-only. Files that were already open for writing
// remain writable.
func (s subvolume) isReadOnly() bool { return s.Flags&flagReadOnly != 0 }

// statSubvolume returns the kernel's information about the subvolume at path, or fs.ErrNotExist if
// the path is certainly absent. The reported generation does not reflect unflushed writes.
func statSubvolume(path string) (subvolume, error) {
	kind, err := pathKind(path)
	switch {
	case err != nil:
		return subvolume{}, err
	case kind == kindAbsent:
		return subvolume{}, fmt.Errorf("subvolume %s: %w", path, fs.ErrNotExist)
	case kind != kindSubvolume:
		return subvolume{}, fmt.Errorf("%s is not a subvolume: %w", path, drivers.ErrForeign)
	}
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_DIRECTORY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return subvolume{}, err
	}
	defer f.Close()
	var s subvolume
	if err := ioctl(int(f.Fd()), getSubvolInfo, unsafe.Pointer(&s)); err != nil {
		return subvolume{}, fmt.Errorf("subvolume %s: %w", path, err)
	}
	return s, nil
}

func ioctl(fd int, request uintptr, arg unsafe.Pointer) error {
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), request, uintptr(arg)); errno != 0 {
		return os.NewSyscallError("ioctl", errno)
	}
	return nil
}

func (o *op) createSubvolume(path string) error {
	return o.runTool("make subvolume "+filepath.Base(path), "btrfs", "subvolume", "create", path)
}

// deleteSubvolume deletes a subvolume durably. The kernel frees its blocks in the background.
func (o *op) deleteSubvolume(path string) error {
	s, err := statSubvolume(path)
	if err != nil {
		return err
	}
	if err := o.runTool("delete subvolume "+filepath.Base(path), "btrfs", "subvolume", "delete", "--commit-after", path); err != nil {
		return err
	}
	return o.dropQuotaGroup(s.ID)
}

// snapshotSubvolume durably snapshots source at path, which must not exist. The snapshot inherits
// the source's quota limit, which callers usually must change. A read-only snapshot also inherits
// the received UUID.
func (o *op) snapshotSubvolume(step, source, path string, readOnly bool) error {
	args := []string{"subvolume", "snapshot"}
	if readOnly {
		args = append(args, "-r")
	}
	// If path were an existing directory, the tool would create the snapshot inside it.
	if exists, err := pathExists(path); err != nil {
		return err
	} else if exists {
		return fmt.Errorf("%s: %w", path, drivers.ErrForeign)
	}
	return o.runTool(step, "btrfs", append(args, source, path)...)
}

// setReadOnly sets or clears the read-only flag of a subvolume.
func (o *op) setReadOnly(path string, on bool) error {
	value := fmt.Sprint(on)
	return o.runTool("set read-only "+value, "btrfs", "property", "set", "-t", "subvol", path, "ro", value)
}

// cloneDataSubvolume creates a snapshot of source at path, to become a replica's live data. It
// removes unfinished uploads from the copy, and applies the size and quota limit in m. If sealed is
// set, it makes the copy read-only.
func (o *op) cloneDataSubvolume(source, path string, m metadata, sealed bool) error {
	if err := o.removePath(path); err != nil {
		return err
	}
	if err := o.snapshotSubvolume("make "+filepath.Base(path), source, path, false); err != nil {
		return err
	}
	if err := o.setQuotaLimit(path, unlimited); err != nil {
		return err
	}
	// Read the staging directory of the source subvolume, because reading that of the copy would
	// change its atime.
	uploads, err := os.ReadDir(filepath.Join(source, "staging"))
	if err != nil {
		return err
	}
	for _, upload := range uploads {
		if err := o.removePath(filepath.Join(path, "staging", upload.Name())); err != nil {
			return err
		}
	}
	if err := o.growDisk(m, path); err != nil {
		return err
	}
	if sealed {
		return o.blockWritesToSubvolume(path)
	}
	return o.setQuotaLimit(path, m.quotaLimit())
}
