// Package filecopy writes a tree of files into a share while clients use it. The tree comes from a
// client's directory, a snapshot or a backup. See DESIGN.md.
package filecopy

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"unicode/utf8"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/samba"
	"github.com/cairn-storage/cairn/drivers/tree"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

const (
	accessACL  = "system.posix_acl_access"
	defaultACL = "system.posix_acl_default"

	maxPathBytes = 4096
	// zfsControlDir lists the snapshots of a ZFS dataset in its root.
	zfsControlDir = ".zfs"
)

// isCopiedAttribute excludes the attributes that grant privileges, or that Cairn itself trusts.
func isCopiedAttribute(name string) bool {
	return name == accessACL || name == defaultACL || name == samba.ListAttribute || strings.HasPrefix(name, "user.")
}

func isDir(e *pb.FileEntry) bool  { return e.GetMode()&unix.S_IFMT == unix.S_IFDIR }
func isFile(e *pb.FileEntry) bool { return e.GetMode()&unix.S_IFMT == unix.S_IFREG }
func isLink(e *pb.FileEntry) bool { return e.GetMode()&unix.S_IFMT == unix.S_IFLNK }

func newEntry(st *unix.Stat_t) *pb.FileEntry {
	e := &pb.FileEntry{Mode: st.Mode, Uid: st.Uid, Gid: st.Gid, Modified: st.Mtim.Sec, ModifiedNanos: uint32(st.Mtim.Nsec), Accessed: st.Atim.Sec}
	if isFile(e) {
		e.Size = st.Size
	}
	return e
}

func statOf(e *pb.FileEntry) *unix.Stat_t {
	return &unix.Stat_t{
		Mode: e.GetMode(), Uid: e.GetUid(), Gid: e.GetGid(),
		Atim: unix.Timespec{Sec: e.GetAccessed()}, Mtim: unix.Timespec{Sec: e.GetModified(), Nsec: int64(e.GetModifiedNanos() % 1e9)},
	}
}

// describeOpen returns the entry of an open file or directory, with the selected attributes.
func describeOpen(fd int, isWanted func(string) bool) (e *pb.FileEntry, err error) {
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return nil, err
	}
	e = newEntry(&st)
	e.Attributes, err = tree.SomeAttributes(fd, isWanted)
	return e, err
}

// openExisting opens a regular file or a directory. It checks the type before the real open, because
// a client can replace the entry with a device, and opening that can have an effect.
func openExisting(dir *tree.Dir, name string, kind uint32) (int, error) {
	handle, err := openHandle(dir, name, kind)
	if err != nil {
		return -1, err
	}
	defer unix.Close(handle)
	return unix.Open(procPath(handle), unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
}

func openHandle(dir *tree.Dir, name string, kind uint32) (int, error) {
	handle, err := unix.Openat(dir.FD(), name, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return -1, err
	}
	var st unix.Stat_t
	if err = unix.Fstat(handle, &st); err == nil && st.Mode&unix.S_IFMT != kind&unix.S_IFMT {
		err = errChanged
	}
	if err != nil {
		return -1, errors.Join(err, unix.Close(handle))
	}
	return handle, nil
}

func procPath(fd int) string { return fmt.Sprint("/proc/self/fd/", fd) }

// SplitPath returns the components of a path below the root of a share.
func SplitPath(path string) ([]string, error) {
	names := slices.DeleteFunc(strings.Split(path, "/"), func(name string) bool { return name == "" || name == "." })
	if slices.Contains(names, "..") || strings.Contains(path, "\x00") {
		return nil, fmt.Errorf(`path %s: must not contain ".." or a NUL byte: %w`, tree.Short(path), cairn.ErrInvalid)
	}
	return names, nil
}

// describeError omits the raw name of a file, which may be invalid UTF-8.
func describeError(err error) string {
	if wrapper, ok := errors.AsType[*fs.PathError](err); ok {
		err = wrapper.Err
	}
	return strings.ToValidUTF8(err.Error(), "?")
}

// checkSMBName returns whether Samba shows a name in a changed form, and an error if it hides it.
func checkSMBName(name string) (isMangled bool, _ error) {
	if !utf8.ValidString(name) {
		return false, errors.New("its name is not UTF-8, so SMB clients could not use it; rename it")
	}
	stem, _, _ := strings.Cut(strings.ToUpper(name), ".")
	isPort := len(stem) == 4 && (stem[:3] == "COM" || stem[:3] == "LPT") && stem[3] >= '1' && stem[3] <= '4'
	return isPort || slices.Contains([]string{"CON", "PRN", "AUX", "NUL"}, stem) || strings.TrimRight(name, ". ") != name ||
		strings.ContainsFunc(name, func(c rune) bool { return c < ' ' || strings.ContainsRune(`\:*?"<>|`, c) }), nil
}
