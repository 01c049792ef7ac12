package webdav

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/tree"
)

// maxCopies limits how often one request copies a file that changes before the commit.
const maxCopies = 4

// errShared means that a commit changed nothing, because it needs a current copy of a shared file.
// A file is shared if it has a name outside the share, such as in a snapshot.
var errShared = errors.New("file has names outside the share")

func errKeepsChanging() error {
	return &httpError{status: http.StatusServiceUnavailable, message: "files were changed during the request; try again", retryAfter: "1"}
}

// fileState is the state of a file that a copy preserves.
type fileState struct {
	stat     unix.Stat_t
	extended map[string][]byte
}

func readFileState(file *os.File) (s fileState, err error) {
	if err := unix.Fstat(int(file.Fd()), &s.stat); err != nil {
		return fileState{}, fmt.Errorf("stat %s: %w", file.Name(), err)
	}
	if s.extended, err = tree.SomeAttributes(int(file.Fd()), func(string) bool { return true }); err != nil {
		return fileState{}, fmt.Errorf("extended attributes of %s: %w", file.Name(), err)
	}
	return s, nil
}

// equal ignores the change time, which every new snapshot alters by linking the file.
func (s fileState) equal(other fileState) bool {
	a, b := &s.stat, &other.stat
	return tree.IDOf(a) == tree.IDOf(b) && a.Size == b.Size && a.Mtim == b.Mtim &&
		a.Mode == b.Mode && a.Uid == b.Uid && a.Gid == b.Gid && maps.EqualFunc(s.extended, other.extended, slices.Equal)
}

// privateCopy is a durable copy of a shared file in the staging directory.
type privateCopy struct {
	entry
	original fileState
	record   *entry // nil if the original had one name in the share; see relink.go
}

func (x *export) discardCopy(staged *privateCopy) {
	if x.discardStaged(staged.entry); staged.record != nil {
		x.discardStaged(*staged.record)
	}
}

// commitUnsharing is commitChange for a change that calls changeAttributes on en. If the change
// returns errShared, commitUnsharing copies the file outside the commit section and tries again.
func (q *request) commitUnsharing(en entry, change func(*privateCopy) error) error {
	var staged *privateCopy
	for copies := 0; ; copies++ {
		err := q.commitChange(func() error { return change(staged) })
		if staged != nil {
			q.x.discardCopy(staged)
		}
		if !errors.Is(err, errShared) {
			return err
		}
		if copies == maxCopies {
			return errKeepsChanging()
		}
		if staged, err = q.copyIfShared(en); err != nil {
			return err
		}
	}
}

// namesInShare returns the paths of the file at en, and whether it is shared. The caller must hold
// renameMu.
func (x *export) namesInShare(en entry, stat *unix.Stat_t) (paths []string, shared bool, err error) {
	if !tree.IsFile(stat) || stat.Nlink <= 1 {
		return []string{en.path}, false, nil
	}
	if paths, err = x.verifyLinks(tree.IDOf(stat)); err != nil {
		return nil, false, err
	}
	shared = uint64(stat.Nlink) > uint64(len(paths))
	if !slices.Contains(paths, en.path) {
		paths = append(paths, en.path)
	}
	return paths, shared, nil
}

// copyIfShared copies the file at en to the staging directory. It returns nil if all names of the
// file turn out to be in the share.
func (q *request) copyIfShared(en entry) (*privateCopy, error) {
	if err := q.x.refreshLinks(q.Context()); err != nil {
		return nil, err
	}
	q.x.renameMu.Lock()
	in, original, err := en.openWithState()
	shared := false
	if err == nil {
		defer in.Close()
		_, shared, err = q.x.namesInShare(en, &original.stat)
	}
	q.x.renameMu.Unlock()
	if err != nil || !shared {
		return nil, err
	}
	staged, out, err := q.x.createStagedFile(en)
	if err != nil {
		return nil, err
	}
	err = out.Chmod(0o600)
	if err == nil {
		err = tree.CopyData(q.Context(), out, in, original.stat.Size, true)
	}
	if err == nil {
		err = original.applyToCopy(out, en)
	}
	if err == nil {
		err = q.x.owner.disk.sync(out)
	}
	if err = errors.Join(err, out.Close()); err == nil {
		err = q.x.refreshLinks(q.Context()) // The copy may have taken long.
	}
	copied := &privateCopy{entry: staged, original: original}
	if err == nil {
		err = q.x.recordRelink(copied)
	}
	if err != nil {
		q.x.discardCopy(copied)
		return nil, fmt.Errorf("copy %s: %w", en.name, err)
	}
	return copied, nil
}

// openWithState opens the regular file or directory at en for reading.
func (en entry) openWithState() (*os.File, fileState, error) {
	found, err := en.lstat()
	if err == nil {
		err = checkReplaceable(found)
	}
	if err != nil {
		return nil, fileState{}, err
	}
	file, err := en.open()
	if err != nil {
		return nil, fileState{}, err
	}
	state, err := readFileState(file)
	if err != nil {
		return nil, fileState{}, errors.Join(err, file.Close())
	}
	return file, state, nil
}

// applyToCopy gives out the attributes and times of the original file. A server without root
// becomes the owner, as with PUT, but only of a file that it may write.
func (s fileState) applyToCopy(out *os.File, original entry) error {
	a := attributes{uid: s.stat.Uid, gid: s.stat.Gid, mode: s.stat.Mode &^ (unix.S_ISUID | unix.S_ISGID), extended: map[string]string{}}
	for name, value := range s.extended {
		if name != "security.evm" { // The label of EVM covers the inode number.
			a.extended[name] = string(value)
		}
	}
	if err := a.applyTo(out); err != nil {
		return err
	}
	fd := int(out.Fd())
	var got unix.Stat_t
	err := unix.Fstat(fd, &got)
	switch {
	case err != nil:
	case got.Uid != a.uid:
		err = unix.Faccessat(int(original.dir.Fd()), original.name, unix.W_OK, unix.AT_EACCESS)
	case got.Gid == a.gid: // Set-uid and set-gid are safe only with the original owner and group.
		err = unix.Fchmod(fd, s.stat.Mode&0o7777)
	}
	if err != nil {
		return fmt.Errorf("owner and mode: %w", err)
	}
	return tree.SetTimes(fd, s.stat.Atim, s.stat.Mtim)
}

// changeAttributes durably changes the file or directory at en in place. The change function also
// receives its number of names in the share. A shared file is first replaced with staged; if staged
// is nil or outdated, the result is errShared. The caller must be in a commit section, so that no
// snapshot is completed between the check and the change.
func (q *request) changeAttributes(en entry, staged *privateCopy, change func(file *os.File, names int64) error) error {
	dirty, err := q.unshareAndChange(en, staged, change)
	// Sync after an error too, because later changes rely on the renames that were made.
	for _, file := range dirty {
		err = errors.Join(err, q.x.owner.disk.sync(file), file.Close())
	}
	return err
}

// unshareAndChange is the part of changeAttributes that holds renameMu. It returns the files and
// directories that the caller must sync and close.
func (q *request) unshareAndChange(en entry, staged *privateCopy, change func(*os.File, int64) error) (dirty []*os.File, err error) {
	q.x.renameMu.Lock()
	defer q.x.renameMu.Unlock()
	file, state, err := en.openWithState()
	if err != nil {
		return nil, err
	}
	paths, shared, err := q.x.namesInShare(en, &state.stat)
	if err == nil && !shared {
		return []*os.File{file}, change(file, int64(len(paths)))
	}
	if err := errors.Join(err, file.Close()); err != nil {
		return nil, err
	}
	if staged == nil || !staged.original.equal(state) || len(paths) > 1 && staged.record == nil {
		return nil, errShared
	}
	if file, err = staged.open(); err != nil {
		return nil, err
	}
	dirs, err := q.replaceWithCopy(paths, staged)
	if err == nil {
		err = change(file, int64(len(paths)))
	}
	return append(dirs, file), err
}

// replaceWithCopy makes all paths names of the staged copy. It returns their directories, which the
// caller must sync and close. The caller must hold renameMu.
func (q *request) replaceWithCopy(paths []string, staged *privateCopy) (dirs []*os.File, err error) {
	copied, err := staged.lstat()
	if err != nil {
		return nil, err
	}
	// Create all links before the first rename, so that a full disk does not split the names.
	from, to := []entry{staged.entry}, []entry(nil)
	defer func() {
		for _, link := range from[1:] {
			q.x.discardStaged(link)
		}
	}()
	for range paths[1:] {
		link := q.x.newStagingEntry()
		if err := staged.link(link); err != nil {
			return nil, err
		}
		from = append(from, link)
	}
	originalID := tree.IDOf(&staged.original.stat)
	for _, name := range paths {
		en, err := q.x.openEntry(name, http.StatusNotFound)
		if err != nil {
			return dirs, err
		}
		dirs, to = append(dirs, en.dir), append(to, en)
		if found, err := en.lstat(); err != nil {
			return dirs, err
		} else if found.id != originalID {
			return dirs, errShared // The path has led to another file since the request resolved it.
		}
	}
	done := 0
	for ; done < len(paths); done++ {
		if err = from[done].rename(to[done], 0); err != nil {
			break
		}
		// failpoint: unshared
	}
	q.x.links.set(copied.id, slices.Clone(paths[:done]))
	q.x.links.set(originalID, slices.Clone(paths[done:]))
	if done > 0 && done < len(paths) {
		q.settings.usage.subtractUsage(-copied.size, 0) // The share now holds both files.
	}
	return dirs, err
}
