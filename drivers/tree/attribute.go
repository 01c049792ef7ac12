package tree

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
)

const accessACL = "system.posix_acl_access"

// SetAttributes applies the owner, mode and times in st and the extended attributes to the open
// file fd. The order matters: chown clears the set-uid bit, and the other changes update the times.
func SetAttributes(fd int, st *unix.Stat_t, attributes map[string][]byte) error {
	if os.Geteuid() == 0 {
		if err := unix.Fchown(fd, int(st.Uid), int(st.Gid)); err != nil {
			return fmt.Errorf("chown: %w", err)
		}
	}
	for name, value := range attributes {
		err := unix.Fsetxattr(fd, name, value, 0)
		if errors.Is(err, unix.EPERM) && os.Geteuid() != 0 && !strings.HasPrefix(name, "user.") {
			// Skip extended attributes that only root may set. An unprivileged copy does not
			// preserve the owner either.
			continue
		}
		if err != nil {
			return explainAttributeError(fd, attributes, name, err)
		}
	}
	if err := unix.Fchmod(fd, st.Mode&0o7777); err != nil {
		return fmt.Errorf("chmod: %w", err)
	}
	if err := SetTimes(fd, st.Atim, st.Mtim); err != nil {
		return fmt.Errorf("set times: %w", err)
	}
	return nil
}

// explainAttributeError returns cairn.ErrNotSupported if the file system can never store a file's
// attributes. It then hides ENOSPC, because freeing space would not help.
func explainAttributeError(fd int, attributes map[string][]byte, name string, err error) error {
	if errors.Is(err, unix.ENOTSUP) || errors.Is(err, unix.ENOSPC) && exceedsAttributeLimit(fd, attributes) {
		return fmt.Errorf("the pool cannot store its extended attributes, which hold access lists and SMB streams; "+
			"use a pool on XFS, on ZFS with acltype=posix, or like the original one: %w", cairn.ErrNotSupported)
	}
	return fmt.Errorf("extended attribute %s: %w", name, err)
}

// exceedsAttributeLimit tells the two causes of ENOSPC apart. ext4 has one block for all attributes
// of a file, and btrfs has one tree node, by default of 16 KiB, for each.
func exceedsAttributeLimit(fd int, attributes map[string][]byte) bool {
	const ext4Header, ext4Entry, btrfsLimit = 36, 22, 16<<10 - 156
	var fs unix.Statfs_t
	if unix.Fstatfs(fd, &fs) != nil {
		return false
	}
	total, largest := ext4Header, 0
	for name, value := range attributes {
		total += ext4Entry + len(name) + len(value)
		largest = max(largest, len(name)+len(value))
	}
	return fs.Type == unix.EXT4_SUPER_MAGIC && int64(total) > fs.Bsize || fs.Type == unix.BTRFS_SUPER_MAGIC && largest > btrfsLimit
}

// IsPreservedXattr reports whether an extended attribute is part of the data and must be copied.
// That applies to the user and trusted namespaces, POSIX ACLs, Samba's Windows ACLs, and
// capabilities. All other attributes belong to the kernel.
func IsPreservedXattr(name string) bool {
	switch name {
	case accessACL, "system.posix_acl_default", "security.capability", "security.NTACL":
		return true
	}
	return strings.HasPrefix(name, "user.") || strings.HasPrefix(name, "trusted.")
}

// Attributes returns the extended attributes of the open file or directory fd for which
// IsPreservedXattr is true.
func Attributes(fd int) (map[string][]byte, error) { return SomeAttributes(fd, IsPreservedXattr) }

// SomeAttributes returns the extended attributes of an open file, filtered by name with the wanted
// function.
func SomeAttributes(fd int, wanted func(name string) bool) (map[string][]byte, error) {
	size, err := unix.Flistxattr(fd, nil)
	if errors.Is(err, unix.ENOTSUP) || err == nil && size == 0 {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	names := make([]byte, size)
	if size, err = unix.Flistxattr(fd, names); err != nil {
		return nil, err
	}
	attributes := make(map[string][]byte)
	for name := range strings.SplitSeq(string(names[:size]), "\x00") {
		if name == "" || !wanted(name) {
			continue
		}
		size, err := unix.Fgetxattr(fd, name, nil)
		if err != nil {
			return nil, err
		}
		value := make([]byte, size)
		if size, err = unix.Fgetxattr(fd, name, value); err != nil {
			return nil, err
		}
		if size > len(value) { // With an empty buffer, the call only returns the size.
			return nil, unix.ERANGE
		}
		attributes[name] = value[:size]
	}
	return attributes, nil
}

// readACL returns the access list of a special file, which must not be opened, or nil.
func (d *Dir) readACL(name string) ([]byte, error) {
	const maxAttributeSize = 64 << 10
	value := make([]byte, maxAttributeSize)
	size, err := unix.Lgetxattr(d.procPath(name), accessACL, value)
	if errors.Is(err, unix.ENODATA) || errors.Is(err, unix.ENOTSUP) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("access list of %s: %w", name, err)
	}
	return value[:size], nil
}

// procPath names an entry for the system calls that accept no directory descriptor.
func (d *Dir) procPath(name string) string { return fmt.Sprintf("/proc/self/fd/%d/%s", d.fd, name) }

// MakeSpecial creates a FIFO, socket or device with the metadata in st. No other process may write
// to the directory.
func (d *Dir) MakeSpecial(name string, st *unix.Stat_t) error {
	if err := unix.Mknodat(d.fd, name, st.Mode, int(st.Rdev)); err != nil {
		return fmt.Errorf("make special file %s: %w", name, err)
	}
	if err := d.chownIfRoot(name, st); err != nil {
		return err
	}
	// Set the mode last, because mknod applies the umask and chown clears set-uid.
	if err := unix.Fchmodat(d.fd, name, st.Mode&0o7777, 0); err != nil {
		return fmt.Errorf("chmod %s: %w", name, err)
	}
	return d.setTimes(name, st)
}

// MakeLink creates a symbolic link with the owner and times in st.
func (d *Dir) MakeLink(name, target string, st *unix.Stat_t) error {
	if err := unix.Symlinkat(target, d.fd, name); err != nil {
		return fmt.Errorf("make symbolic link %s: %w", name, err)
	}
	if err := d.chownIfRoot(name, st); err != nil {
		return err
	}
	return d.setTimes(name, st)
}

func (d *Dir) chownIfRoot(name string, st *unix.Stat_t) error {
	if os.Geteuid() != 0 {
		return nil
	}
	if err := unix.Fchownat(d.fd, name, int(st.Uid), int(st.Gid), unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return fmt.Errorf("chown %s: %w", name, err)
	}
	return nil
}

func (d *Dir) setTimes(name string, st *unix.Stat_t) error {
	if err := unix.UtimesNanoAt(d.fd, name, []unix.Timespec{st.Atim, st.Mtim}, unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return fmt.Errorf("set times of %s: %w", name, err)
	}
	return nil
}

// ResetDir prepares an existing directory for new entries. It gives an unprivileged owner write
// permission, and removes the selected extended attributes, because new files would inherit some of
// them. The caller sets the directory's attributes when it is done.
func ResetDir(dir *Dir, selected func(name string) bool, do Do) error {
	var st unix.Stat_t
	old, err := SomeAttributes(dir.fd, selected)
	if err = errors.Join(err, unix.Fstat(dir.fd, &st)); err != nil {
		return err
	}
	isWritable := st.Mode&0o700 == 0o700 || os.Geteuid() == 0
	if isWritable && len(old) == 0 {
		return nil
	}
	return do("begin directory", func() error {
		if !isWritable {
			if err := unix.Fchmod(dir.fd, st.Mode&0o7777|0o700); err != nil {
				return fmt.Errorf("chmod: %w", err)
			}
		}
		for name := range old {
			// XFS lists each access list under a second name, such as trusted.SGI_ACL_FILE.
			if err := unix.Fremovexattr(dir.fd, name); err != nil && !errors.Is(err, unix.ENODATA) {
				return fmt.Errorf("remove attribute %s: %w", name, err)
			}
		}
		return nil
	})
}
