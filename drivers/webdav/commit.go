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

// entry is a name in an open directory. The *at system calls on it cannot leave the share: no symbolic link was followed to the
// directory, and one of that name is not followed either.
type entry struct {
	dir  *os.File
	name string
	// successorOf is what it has the attributes of, if it was prepared to replace that.
	successorOf version
}

// status is what an entry is now; the zero status is absence.
type status struct {
	version
	exists   bool
	dir      bool
	bytes    int64 // that are free when it is gone: of a regular file without another name, else 0
	uid, gid uint32
	mode     uint32 // with the file type
}

// plain: it can be opened without doing anything else.
func (s status) plain() bool { return s.dir || s.mode&unix.S_IFMT == unix.S_IFREG }

// entryOf opens the directory of a path without links. cause is the status for a directory that is not there.
func (x *export) entryOf(name string, cause int) (entry, error) {
	if name == "/" {
		return entry{}, refuse(http.StatusForbidden, "the root of the share cannot be changed")
	}
	dir, err := x.openDir(path.Dir(name))
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
		return entry{}, refuse(cause, "the directory "+path.Dir(name)+" does not exist")
	}
	return entry{dir: dir, name: path.Base(name)}, err
}

// sourceOf opens what is to be copied, which may be the root of the share.
func (x *export) sourceOf(name string) (entry, error) {
	if name != "/" {
		return x.entryOf(name, http.StatusNotFound)
	}
	dir, err := x.root.Open(".")
	return entry{dir: dir, name: "."}, err
}

func (en entry) close() { _ = en.dir.Close() } // opened for reading: nothing can be lost

func (en entry) status() (status, error) {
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
	if stat.Mode&unix.S_IFMT == unix.S_IFREG && stat.Nlink == 1 {
		found.bytes = stat.Size
	}
	return found, nil
}

func (en entry) rename(to entry, flags uint) error {
	if err := unix.Renameat2(int(en.dir.Fd()), en.name, int(to.dir.Fd()), to.name, flags); err != nil {
		return fmt.Errorf("rename %s to %s: %w", en.name, to.name, err)
	}
	return nil
}

func (en entry) unlink() error {
	if err := unix.Unlinkat(int(en.dir.Fd()), en.name, 0); err != nil {
		return fmt.Errorf("remove %s: %w", en.name, err)
	}
	return nil
}

// sync makes an entry's presence or absence durable. The kernel joins the journal commits of concurrent calls.
func (x *export) sync(en entry) error {
	if err := x.owner.disk.sync(en.dir); err != nil {
		return fmt.Errorf("sync directory of %s: %w", en.name, err)
	}
	return nil
}

// commit runs change unless the replica may not be written any more. Quiesce, Fence and Export wait for it.
func (q *request) commit(change func() error) error {
	if err := q.x.writes.enter(q.Context()); err != nil {
		return err
	}
	defer q.x.writes.leave()
	if err := q.mayWrite(); err != nil {
		return err
	}
	return change()
}

// stagingEntry is a fresh name in the staging directory.
func (x *export) stagingEntry() entry { return entry{dir: x.stagingDir, name: x.stagingName()} }

// createFor makes a file in the staging directory that is to get the name to. It has the group, ACL and flags that the kernel gives to files in
// the directory of that name. Where the file system cannot make such a file, or not link it (EXDEV), it has those of the staging directory.
func (x *export) createFor(to entry) (entry, *os.File, error) {
	en := x.stagingEntry()
	file, err := en.createLike(to)
	if errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EXDEV) {
		file, err = tree.OpenFile(int(en.dir.Fd()), en.name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o666)
	}
	return en, file, err
}

// createLike makes the file in the directory of another entry, where it has no name, and links it to its own.
func (en entry) createLike(to entry) (*os.File, error) {
	fd, err := unix.Openat(int(to.dir.Fd()), ".", unix.O_TMPFILE|unix.O_WRONLY|unix.O_CLOEXEC, 0o666)
	if err != nil {
		return nil, fmt.Errorf("make file for %s: %w", to.name, err)
	}
	file := os.NewFile(uintptr(fd), en.name)
	self := fmt.Sprintf("/proc/self/fd/%d", fd)
	if err := unix.Linkat(unix.AT_FDCWD, self, int(en.dir.Fd()), en.name, unix.AT_SYMLINK_FOLLOW); err != nil {
		return nil, errors.Join(fmt.Errorf("name file for %s: %w", to.name, err), file.Close())
	}
	return file, nil
}

// publish commits the move of an entry to its place, durably, and removes what was there, whose attributes it keeps. may forbids it for
// what is there now. It reports whether something was replaced.
func (q *request) publish(from, to entry, room *reservation, may func(old status) error) (replaced bool, err error) {
	trash := q.x.stagingEntry()
	var buried bool
	err = q.commit(func() error {
		if err := q.x.inherit(from, to, room.ledger); err != nil {
			return err
		}
		if replaced, buried, err = q.x.place(from, to, trash, room, may); err != nil {
			return err
		}
		// failpoint: placed
		if err := q.x.sync(to); err != nil || from.dir == q.x.stagingDir {
			return err
		}
		return q.x.sync(from)
	})
	// failpoint: published
	if err == nil && buried {
		q.x.empty(trash.name, room.ledger)
	}
	return replaced, err
}

// inherit is keepAttributes. An entry that a client moves counts already, so the properties that it
// inherits are booked here; they never need space, because their previous owner is being replaced.
func (x *export) inherit(from, to entry, l *ledger) error {
	if from.dir == x.stagingDir {
		return x.keepAttributes(from, to)
	}
	before, err := from.overhead(l)
	if err != nil {
		return err
	}
	keepErr := x.keepAttributes(from, to)
	after, err := from.overhead(l)
	if err == nil {
		l.free(0, before-after)
	}
	return errors.Join(keepErr, err)
}

// finalDemand returns the exact demand of putting from in the place of to. What is buried gives no
// credit: it is freed when the trash is emptied.
func (x *export) finalDemand(from, to entry, room *reservation, old status, buried bool) (d demand, err error) {
	d.bytes = room.bytes
	if from.dir == x.stagingDir {
		if d.overhead, err = from.overhead(room.ledger); err != nil {
			return demand{}, err
		}
		d.overhead += room.overhead - room.top
	}
	if !buried {
		d.credit = old.bytes
		d.overheadCredit, err = to.overhead(room.ledger)
	}
	return d, err
}

// place renames from to to and books the change of used bytes. A file replaces a file in one rename. Where a directory is involved, what
// was staged and the old are exchanged, so that a crash finds the old or the new in place, and the old is then buried in trash. What a
// client moves is not: after a crash its name would hold the old, and the client, told nothing, would move that over the new.
func (x *export) place(from, to, trash entry, room *reservation, may func(old status) error) (replaced, buried bool, err error) {
	x.placing.Lock()
	defer x.placing.Unlock()
	fresh, err := from.status()
	if err == nil && !fresh.exists {
		err = refuse(http.StatusNotFound, "no such file or directory")
	}
	if err != nil {
		return false, false, err
	}
	old, err := to.status()
	if err != nil {
		return false, false, err
	}
	if err := may(old); err != nil {
		return false, false, err
	}
	buried = old.exists && (old.dir || fresh.dir)
	needed, err := x.finalDemand(from, to, room, old, buried)
	if err == nil {
		err = room.set(needed)
	}
	if err != nil {
		return false, false, err
	}
	switch {
	case fresh.id == old.id:
		err = from.unlink() // another name of the same file: a rename would do nothing
	case !buried:
		err = from.rename(to, 0)
	case from.dir == x.stagingDir:
		err = exchange(from, to, trash)
	default:
		err = supplant(from, to, trash)
	}
	if err == nil {
		room.book()
	}
	return old.exists, buried, err
}

func exchange(from, to, trash entry) error {
	switch err := from.rename(to, unix.RENAME_EXCHANGE); {
	case errors.Is(err, unix.EINVAL):
		return refuse(http.StatusNotImplemented, "this file system cannot replace a directory in one step; delete the destination first")
	case err != nil:
		return err
	}
	// failpoint: exchanged
	return from.rename(trash, 0)
}

// supplant removes the old before the other takes its place, as RFC 4918 section 9.9.3 has it. A crash between finds the name free, and what
// is moved where it was.
func supplant(from, to, trash entry) error {
	if err := to.rename(trash, unix.RENAME_NOREPLACE); err != nil {
		return err
	}
	// failpoint: supplanting
	err := from.rename(to, unix.RENAME_NOREPLACE)
	if err != nil {
		err = errors.Join(err, trash.rename(to, unix.RENAME_NOREPLACE))
	}
	return err
}

// bury commits the removal of an entry: one rename into the staging directory, however large the tree.
func (q *request) bury(en entry) error {
	trash := q.x.stagingEntry()
	err := q.commit(func() error {
		if err := en.rename(trash, 0); err != nil {
			return err
		}
		// failpoint: buried
		return q.x.sync(en)
	})
	if err == nil {
		q.x.empty(trash.name, q.terms.ledger)
	}
	return err
}

// empty removes what has been replaced or deleted, and frees its bytes.
func (x *export) empty(trash string, l *ledger) {
	// failpoint: emptying
	x.clear(leftover{name: trash, committed: true, ledger: l})
}

// discard removes what was prepared and not published; what has been published has another name.
func (x *export) discard(en entry) { x.clear(leftover{name: en.name}) }

// createEmpty makes the empty file of a LOCK on a name that does not exist.
func (q *request) createEmpty() error {
	en, err := q.x.entryOf(q.place.leads, http.StatusConflict)
	if err != nil {
		return err
	}
	defer en.close()
	return q.commit(func() error {
		var file *os.File
		err := q.terms.ledger.change(0, nameCost, func() (err error) {
			file, err = tree.OpenFile(int(en.dir.Fd()), en.name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o666)
			return err
		})
		if err != nil {
			return err
		}
		// failpoint: empty-file-made
		return errors.Join(q.x.owner.disk.sync(file), file.Close(), q.x.sync(en))
	})
}

// makeDir makes a directory, durably.
func (q *request) makeDir(en entry) error {
	return q.commit(func() error {
		errExists := refuse(http.StatusMethodNotAllowed, "this name exists already")
		if old, err := en.status(); err != nil {
			return err
		} else if old.exists {
			return errExists // also in a full share: clients create the parents of every upload
		}
		err := q.terms.ledger.change(0, dirCost, func() error {
			if err := unix.Mkdirat(int(en.dir.Fd()), en.name, 0o777); err != nil {
				return fmt.Errorf("make directory %s: %w", en.name, err)
			}
			return nil
		})
		if errors.Is(err, unix.EEXIST) {
			return errExists
		} else if err != nil {
			return err
		}
		// failpoint: directory-made
		return q.x.sync(en)
	})
}
