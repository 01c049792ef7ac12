package webdav

import (
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/tree"
)

// entry is a name in an open directory. The *at system calls on it cannot escape the share: the
// directory was opened without following symbolic links, and the name is not followed either.
type entry struct {
	dir  *os.File
	name string
	path string // link-free path in the share, or "" for a staged entry
	// attributesFrom is set if this staged entry has inherited the attributes of an existing file.
	// It is that file's version at the time.
	attributesFrom version
}

// status is the result of lstat on an entry. The zero value means that the entry does not exist.
type status struct {
	version
	exists   bool
	dir      bool
	size     int64 // 0 unless the entry is a regular file
	uid, gid uint32
	mode     uint32 // includes the file type bits
}

// isFileOrDir reports whether the entry is a regular file or directory, which can be opened without
// side effects.
func (s status) isFileOrDir() bool { return s.dir || s.mode&unix.S_IFMT == unix.S_IFREG }

// openEntry opens the parent directory of name, which must contain no symbolic links. If the parent
// does not exist, the error has the HTTP status missingStatus.
func (x *export) openEntry(name string, missingStatus int) (entry, error) {
	if name == "/" {
		return entry{}, newHTTPError(http.StatusForbidden, "the root of the share cannot be changed")
	}
	dir, err := x.openDir(path.Dir(name))
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return entry{}, newHTTPError(missingStatus, "the directory "+path.Dir(name)+" does not exist")
	}
	return entry{dir: dir, name: path.Base(name), path: name}, err
}

// openSource opens the source of a copy or move. Unlike openEntry, it accepts the root of the
// share.
func (x *export) openSource(name string) (entry, error) {
	if name != "/" {
		return x.openEntry(name, http.StatusNotFound)
	}
	dir, err := x.root.Open(".")
	return entry{dir: dir, name: ".", path: name}, err
}

func (en entry) close() { _ = en.dir.Close() } // The directory was opened read-only, so Close loses no data.

func (en entry) lstat() (status, error) {
	var stat unix.Stat_t
	err := unix.Fstatat(int(en.dir.Fd()), en.name, &stat, unix.AT_SYMLINK_NOFOLLOW)
	if errors.Is(err, unix.ENOENT) {
		return status{}, nil
	} else if err != nil {
		return status{}, fmt.Errorf("stat %s: %w", en.name, err)
	}
	found := status{
		version: version{tree.IDOf(&stat), stat.Ctim}, exists: true, dir: stat.Mode&unix.S_IFMT == unix.S_IFDIR,
		uid: stat.Uid, gid: stat.Gid, mode: stat.Mode,
	}
	if stat.Mode&unix.S_IFMT == unix.S_IFREG {
		found.size = stat.Size
	}
	return found, nil
}

func (en entry) rename(dst entry, flags uint) error {
	if err := unix.Renameat2(int(en.dir.Fd()), en.name, int(dst.dir.Fd()), dst.name, flags); err != nil {
		return fmt.Errorf("rename %s to %s: %w", en.name, dst.name, err)
	}
	return nil
}

func (en entry) unlink() error {
	if err := unix.Unlinkat(int(en.dir.Fd()), en.name, 0); err != nil {
		return fmt.Errorf("remove %s: %w", en.name, err)
	}
	return nil
}

// syncParent makes the creation or removal of an entry durable. The kernel merges the journal
// commits of concurrent calls.
func (x *export) syncParent(en entry) error {
	if err := x.owner.disk.sync(en.dir); err != nil {
		return fmt.Errorf("sync directory of %s: %w", en.name, err)
	}
	return nil
}

// commitChange calls the change function if the replica is still writable. Quiesce, Fence and
// Export wait until that function has returned.
func (q *request) commitChange(change func() error) error {
	if err := q.x.writes.enter(q.Context()); err != nil {
		return err
	}
	defer q.x.writes.leave()
	if err := q.checkWritable(); err != nil {
		return err
	}
	return change()
}

// newStagingEntry returns an unused name in the staging directory.
func (x *export) newStagingEntry() entry { return entry{dir: x.stagingDir, name: x.newStagingName()} }

// createStagedFile creates a file in the staging directory that will be renamed to dst. The file
// gets the group, ACL and flags that the kernel gives to new files in dst's directory. If the file
// system lacks O_TMPFILE or cannot link the file (EXDEV), it gets those of the staging directory.
func (x *export) createStagedFile(dst entry) (entry, *os.File, error) {
	en := x.newStagingEntry()
	file, err := en.createFileViaTmpfile(dst)
	if errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EXDEV) {
		file, err = tree.OpenFile(int(en.dir.Fd()), en.name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o666)
	}
	return en, file, err
}

// createFileViaTmpfile creates an unnamed file in the directory of dst, and links it as en.
func (en entry) createFileViaTmpfile(dst entry) (*os.File, error) {
	fd, err := unix.Openat(int(dst.dir.Fd()), ".", unix.O_TMPFILE|unix.O_WRONLY|unix.O_CLOEXEC, 0o666)
	if err != nil {
		return nil, fmt.Errorf("create file for %s: %w", dst.name, err)
	}
	file := os.NewFile(uintptr(fd), en.name)
	self := fmt.Sprintf("/proc/self/fd/%d", fd)
	if err := unix.Linkat(unix.AT_FDCWD, self, int(en.dir.Fd()), en.name, unix.AT_SYMLINK_FOLLOW); err != nil {
		return nil, errors.Join(fmt.Errorf("link staged file for %s: %w", dst.name, err), file.Close())
	}
	return file, nil
}

// publishEntry durably renames src to dst, and reports whether that replaced an existing entry. The
// new entry inherits the old one's attributes, and the old one is deleted. The checkOld callback
// can reject the replacement.
func (q *request) publishEntry(src, dst entry, space *reservation, checkOld func(old status) error) (replaced bool, err error) {
	trash := trashEntry{entry: q.x.newStagingEntry()}
	var trashed bool
	err = q.commitUnsharing(src, func(staged *privateCopy) error {
		if err := q.inheritAttributes(src, dst, staged); err != nil {
			return err
		}
		if replaced, trashed, err = q.x.renameIntoPlace(src, dst, &trash, space, checkOld); err != nil {
			return err
		}
		// failpoint: placed
		if err := q.x.syncParent(dst); err != nil || src.dir == q.x.stagingDir {
			return err
		}
		return q.x.syncParent(src)
	})
	// failpoint: published
	if err == nil && trashed {
		q.x.emptyTrash(trash, space.tracker)
	}
	return replaced, err
}

// inheritAttributes copies the attributes of dst to its replacement src. If src is being moved
// within the share, it adds the inherited properties to the share's usage. They need no free space,
// because dst and its properties are being removed. The usage of a staged src is counted elsewhere.
func (q *request) inheritAttributes(src, dst entry, staged *privateCopy) error {
	differ, err := needsAttributesOf(src, dst)
	if err != nil || !differ {
		return err
	}
	return q.changeAttributes(src, staged, func(file *os.File, names int64) error {
		l := q.settings.usage
		if src.dir == q.x.stagingDir {
			l = nil
		}
		before, err := src.metadataOverhead(l)
		if err != nil {
			return err
		}
		_, keepErr := dst.copyAttributesTo(file)
		after, err := src.metadataOverhead(l)
		if err == nil {
			l.subtractUsage(0, names*(before-after))
		}
		return errors.Join(keepErr, err)
	})
}

// spaceNeededToReplace returns the exact space needed to replace dst with src. If dst is moved to
// the trash (trashed), its space is not subtracted, because it is freed only when the trash is
// emptied.
func (x *export) spaceNeededToReplace(src, dst entry, space *reservation, old status, trashed bool) (d demand, err error) {
	d.bytes = space.bytes
	if src.dir == x.stagingDir {
		if d.overhead, err = src.metadataOverhead(space.tracker); err != nil {
			return demand{}, err
		}
		d.overhead += space.overhead - space.top
	}
	if !trashed {
		if d.credit, err = x.bytesFreedByRemoving(dst, old); err != nil {
			return demand{}, err
		}
		d.overheadCredit, err = dst.metadataOverhead(space.tracker)
	}
	return d, err
}

// renameIntoPlace renames src to dst and updates the usage. A file replaces a file in one rename.
//
// If src or dst is a directory, a staged src is atomically exchanged with dst, and the old entry
// then moves to trash. After a crash the destination thus holds either the old or the new entry.
//
// The source of a client's MOVE is never exchanged. After a crash the source name would hold the
// old destination. The client, which got no response, would retry the MOVE and overwrite the new
// data with the old.
func (x *export) renameIntoPlace(src, dst entry, trash *trashEntry, space *reservation, checkOld func(old status) error) (replaced, trashed bool, err error) {
	x.renameMu.Lock()
	defer x.renameMu.Unlock()
	source, err := src.lstat()
	if err == nil && !source.exists {
		err = newHTTPError(http.StatusNotFound, "no such file or directory")
	}
	if err != nil {
		return false, false, err
	}
	old, err := dst.lstat()
	if err != nil {
		return false, false, err
	}
	if err := checkOld(old); err != nil {
		return false, false, err
	}
	trashed = old.exists && (old.dir || source.dir)
	needed, err := x.spaceNeededToReplace(src, dst, space, old, trashed)
	if source.id == old.id {
		needed.credit = 0
	}
	if err == nil {
		err = space.resize(needed)
	}
	if err != nil {
		return false, false, err
	}
	switch {
	case source.id == old.id:
		err = src.unlink() // src and dst are hard links to one file, so a rename would do nothing.
	case !trashed:
		err = src.rename(dst, 0)
	case src.dir == x.stagingDir:
		err = exchangeThenTrash(src, dst, trash.entry)
	default:
		err = trashThenRename(src, dst, trash.entry)
	}
	if err != nil {
		return false, false, err
	}
	space.commit()
	trash.kept = x.links.remove(dst.path, old)
	if src.dir != x.stagingDir {
		x.links.move(src.path, dst.path, source)
	}
	return old.exists, trashed, nil
}

func exchangeThenTrash(src, dst, trash entry) error {
	switch err := src.rename(dst, unix.RENAME_EXCHANGE); {
	case errors.Is(err, unix.EINVAL):
		return newHTTPError(http.StatusNotImplemented, "this file system cannot replace a directory in one step; delete the destination first")
	case err != nil:
		return err
	}
	// failpoint: exchanged
	return src.rename(trash, 0)
}

// trashThenRename moves dst to trash and then renames src to dst, as RFC 4918, section 9.9.3,
// specifies. A crash between the two steps leaves the destination absent and the source intact.
func trashThenRename(src, dst, trash entry) error {
	if err := dst.rename(trash, unix.RENAME_NOREPLACE); err != nil {
		return err
	}
	// failpoint: supplanting
	err := src.rename(dst, unix.RENAME_NOREPLACE)
	if err != nil {
		err = errors.Join(err, trash.rename(dst, unix.RENAME_NOREPLACE))
	}
	return err
}

// deleteEntry commits the removal of an entry with one rename into the staging directory, however
// large the tree is.
func (q *request) deleteEntry(en entry) error {
	trash := trashEntry{entry: q.x.newStagingEntry()}
	err := q.commitChange(func() error {
		if err := q.x.moveToTrash(en, &trash); err != nil {
			return err
		}
		// failpoint: buried
		return q.x.syncParent(en)
	})
	if err == nil {
		q.x.emptyTrash(trash, q.settings.usage)
	}
	return err
}

// trashEntry is the name in the staging directory for a replaced or deleted entry.
type trashEntry struct {
	entry
	kept seenFiles // files in the entry that still have a name in the share, and so free no bytes
}

func (x *export) moveToTrash(en entry, trash *trashEntry) error {
	x.renameMu.Lock()
	defer x.renameMu.Unlock()
	old, err := en.lstat()
	if err != nil {
		return err
	}
	// Drop the names that other programs have removed, so that they do not keep the file counted.
	if _, err := x.bytesFreedByRemoving(en, old); err != nil {
		return err
	}
	if err := en.rename(trash.entry, 0); err != nil {
		return err
	}
	trash.kept = x.links.remove(en.path, old)
	return nil
}

// emptyTrash removes a replaced or deleted entry from the staging directory and subtracts its size
// from the share's usage.
func (x *export) emptyTrash(trash trashEntry, l *spaceTracker) {
	// failpoint: emptying
	x.removeGarbageOrRetryLater(garbageEntry{name: trash.name, kept: trash.kept, committed: true, usage: l})
}

// discardStaged removes a staged entry that was not published. A published entry has been renamed,
// so it is not affected.
func (x *export) discardStaged(en entry) { x.removeGarbageOrRetryLater(garbageEntry{name: en.name}) }

// createEmptyFile creates the empty file for a LOCK request on a path that does not exist.
func (q *request) createEmptyFile() error {
	en, err := q.x.openEntry(q.resolved.target, http.StatusConflict)
	if err != nil {
		return err
	}
	defer en.close()
	return q.commitChange(func() error {
		var file *os.File
		err := q.settings.usage.withOverheadReserved(0, nameCost, func() (err error) {
			file, err = tree.OpenFile(int(en.dir.Fd()), en.name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o666)
			return err
		})
		if err != nil {
			return err
		}
		// failpoint: empty-file-made
		return errors.Join(q.x.owner.disk.sync(file), file.Close(), q.x.syncParent(en))
	})
}

// createDir creates a directory durably.
func (q *request) createDir(en entry) error {
	return q.commitChange(func() error {
		errExists := newHTTPError(http.StatusMethodNotAllowed, "this name exists already")
		if old, err := en.lstat(); err != nil {
			return err
		} else if old.exists {
			// Report "already exists" rather than "no space" in a full share, because clients send
			// MKCOL for the parents of every upload.
			return errExists
		}
		err := q.settings.usage.withOverheadReserved(0, dirCost, func() error {
			if err := unix.Mkdirat(int(en.dir.Fd()), en.name, 0o777); err != nil {
				return fmt.Errorf("create directory %s: %w", en.name, err)
			}
			return nil
		})
		if errors.Is(err, unix.EEXIST) {
			return errExists
		} else if err != nil {
			return err
		}
		// failpoint: directory-made
		return q.x.syncParent(en)
	})
}
