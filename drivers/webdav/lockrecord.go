package webdav

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path"
	"slices"
	"strings"
	"syscall"
	"time"

	dav "golang.org/x/net/webdav"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
)

// A client's lock is stored as a symbolic link in the root of the export, so that every snapshot
// and replication stream includes it. The link is named after the lock token, and its dangling
// target is the lock record. It does not count against the share's size, and clients cannot access
// it.
const (
	lockNamePrefix   = ".cairn-lock-" // a lock link's name is this prefix and the token's UUID
	lockTargetPrefix = ".cairn-lock/" // a lock link's target is this prefix and the lockRecord as JSON
	tokenURN         = "urn:uuid:"
)

// lockRecord is the on-disk form of a lock.
type lockRecord struct {
	// Share is the share in which the lock was taken. A share created from a snapshot thus ignores
	// the locks of its source.
	Share  cairn.ShareID `json:"share"`
	Path   string        `json:"path"`
	Deep   bool          `json:"deep,omitempty"` // whether the lock covers the whole subtree
	Shared bool          `json:"shared,omitempty"`
	Holder holder        `json:"holder"`
	Owner  string        `json:"owner"` // owner element as XML
	Taken  int64         `json:"taken"` // acquisition time in Unix milliseconds
	Until  int64         `json:"until"` // expiry in Unix seconds; never earlier than the expiry reported to the client
}

// persistLockChange writes to disk the lock that the request created, refreshed or released.
func (q *request) persistLockChange(locks *requestLocks) error {
	if locks.released != nil {
		return q.commitChange(func() error { return q.x.removeLockSymlinks(locks.lockTable, locks.released) })
	}
	l := locks.acquired
	if l == nil || l.expires.Unix() < l.Until {
		return nil // Skip the write: the expiry on disk is already later than the new one.
	}
	// A lock that was never stored is new, so the client has not received its token yet.
	isNew := l.Until == 0
	err := q.commitChange(func() error {
		if err := q.x.removeLockSymlinks(locks.lockTable, locks.takeExpired()...); err != nil {
			return err
		}
		err := q.x.writeLock(locks.lockTable, l.token)
		if err != nil && isNew {
			err = errors.Join(err, q.x.removeLockSymlinks(locks.lockTable, l))
		}
		return err
	})
	if err != nil && isNew {
		_ = locks.release(time.Now(), l) // Ignore the error, which means only that the lock is already released.
	}
	return err
}

// writeLock durably stores the current state of the lock with the given token.
func (x *export) writeLock(t *lockTable, token string) error {
	dir, err := x.root.Open(".")
	if err != nil {
		return err
	}
	defer dir.Close()
	until, err := x.writeLockSymlink(t, token, dir)
	if err != nil || until == 0 {
		return err
	}
	// failpoint: lock-written
	if err := x.syncParent(entry{dir: dir, name: lockNamePrefix}); err != nil {
		return err
	}
	t.update(token, func(l *lock) { l.Until = max(l.Until, until) })
	return nil
}

// writeLockSymlink creates or replaces the symbolic link of a lock. It returns the recorded expiry,
// or 0 if the lock no longer exists.
func (x *export) writeLockSymlink(t *lockTable, token string, dir *os.File) (until int64, err error) {
	t.recording.Lock()
	defer t.recording.Unlock()
	l := t.find(token)
	if l == nil {
		return 0, nil
	}
	next := l.lockRecord
	next.Share = x.settings.Load().spec.Share
	next.Until = l.expires.Add(min(time.Until(l.expires), lockMargin)).Unix() + 1
	text, err := json.Marshal(next)
	if err != nil {
		return 0, err
	}
	staged := x.newStagingEntry()
	switch err := unix.Symlinkat(lockTargetPrefix+string(text), int(staged.dir.Fd()), staged.name); {
	case errors.Is(err, unix.ENAMETOOLONG):
		return 0, newHTTPError(http.StatusInsufficientStorage, "this path is too long to be locked on the file system of the node")
	case err != nil:
		return 0, fmt.Errorf("write lock: %w", err)
	}
	// failpoint: lock-staged
	if err := staged.rename(entry{dir: dir, name: l.symlinkName()}, 0); err != nil {
		x.discardStaged(staged)
		return 0, err
	}
	return next.Until, nil
}

func (l *lock) symlinkName() string { return lockNamePrefix + strings.TrimPrefix(l.token, tokenURN) }

// removeLockSymlinks removes the symbolic links that store the released locks. It does not fsync,
// because a lock that reappears after a power failure expires on its own.
func (x *export) removeLockSymlinks(t *lockTable, ended ...*lock) error {
	t.recording.Lock()
	defer t.recording.Unlock()
	for _, l := range ended {
		if err := x.root.Remove(l.symlinkName()); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("remove lock: %w", err)
		}
	}
	return nil
}

// releaseLocksUnder releases the locks of a deleted or moved file or directory. If their on-disk
// records cannot be removed, the next export cleans them up.
func (q *request) releaseLocksUnder(name string) {
	q.settings.locks.expireSubtree(name)
	ended := q.settings.locks.takeExpired()
	if len(ended) == 0 {
		return
	}
	if err := q.commitChange(func() error { return q.x.removeLockSymlinks(q.settings.locks, ended...) }); err != nil {
		q.x.owner.config.Logger.Debug("webdav: cannot remove the locks of a deleted file", "export", q.x.path, "err", err)
	}
}

// readLockRecords returns the lock records in the root directory, keyed by link name.
func readLockRecords(root *os.Root) (map[string]string, error) {
	dir, err := root.Open(".")
	if err != nil {
		return nil, err
	}
	defer dir.Close()
	entries, err := dir.ReadDir(-1)
	if err != nil {
		return nil, err
	}
	records := make(map[string]string)
	for _, en := range entries {
		if text, ok, err := readLockRecord(root, en.Name(), en.Type()); err != nil {
			return nil, err
		} else if ok {
			records[en.Name()] = text
		}
	}
	return records, nil
}

// readLockRecord returns the record stored under name. ok is false if name is not a lock link, for
// example a client's file.
func readLockRecord(root *os.Root, name string, kind fs.FileMode) (text string, ok bool, err error) {
	if kind.Type() != fs.ModeSymlink || !strings.HasPrefix(name, lockNamePrefix) {
		return "", false, nil
	}
	target, err := root.Readlink(name)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.EINVAL) {
		return "", false, nil // The link was removed or replaced concurrently.
	}
	text, ok = strings.CutPrefix(target, lockTargetPrefix)
	return text, ok, err
}

// isLockSymlink reports whether name is the path of a symbolic link that stores a WebDAV lock.
func (x *export) isLockSymlink(name string) (bool, error) {
	if !strings.HasPrefix(name, "/"+lockNamePrefix) || path.Dir(name) != "/" {
		return false, nil
	}
	info, err := x.root.Lstat(rootRelativePath(name))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	_, ok, err := readLockRecord(x.root, info.Name(), info.Mode())
	return ok, err
}

// loadLocks reads the share's valid locks from disk and removes the stale ones. No writes may be in
// progress.
func (x *export) loadLocks(share cairn.ShareID) (*lockTable, error) {
	records, err := readLockRecords(x.root)
	if err != nil {
		return nil, fmt.Errorf("read locks: %w", err)
	}
	now := time.Now()
	var live []*lock
	for name, text := range records {
		l := &lock{token: tokenURN + strings.TrimPrefix(name, lockNamePrefix)}
		if err := json.Unmarshal([]byte(text), &l.lockRecord); err != nil {
			x.owner.config.Logger.Warn("webdav: a lock cannot be read and is ignored", "export", x.path, "lock", name, "err", err)
			continue
		}
		l.expires = time.Unix(l.Until, 0)
		fileExists := true
		if l.Share == share && now.Before(l.expires) {
			if _, err := x.root.Lstat(rootRelativePath(l.Path)); errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
				fileExists = false
			} else if err != nil {
				return nil, fmt.Errorf("locked file: %w", err)
			}
		}
		if l.Share == share && now.Before(l.expires) && fileExists {
			live = append(live, l)
		} else {
			x.removeStaleLock(name)
		}
	}
	return x.buildLockTable(live, now)
}

// buildLockTable returns a table with the given locks. If two locks conflict, it drops the older
// one. That lock was already released, but a power failure undid the removal of its record.
func (x *export) buildLockTable(live []*lock, now time.Time) (*lockTable, error) {
	t := newLockTable()
	slices.SortFunc(live, func(a, b *lock) int { return cmp.Compare(b.Taken, a.Taken) })
	for _, l := range live {
		inner, err := t.acquire(now, dav.LockDetails{Root: l.Path, Duration: infiniteDuration, OwnerXML: l.Owner, ZeroDepth: !l.Deep}, l.Shared)
		switch {
		case err == nil:
			l.inner = inner
			t.add(l)
		case errors.Is(err, dav.ErrLocked):
			x.removeStaleLock(l.symlinkName())
		default:
			return nil, fmt.Errorf("lock %s: %w", l.Path, err)
		}
	}
	return t, nil
}

// removeStaleLock removes the link of a lock that is no longer valid. It only logs a failure, so
// that a disk error does not prevent the export.
func (x *export) removeStaleLock(link string) {
	if err := x.root.Remove(link); err != nil {
		x.owner.config.Logger.Warn("webdav: cannot remove a stale lock from the share", "export", x.path, "lock", link, "err", err)
	}
}

// EndLocks removes all client locks from a directory that is not exported.
func (e *Exporter) EndLocks(ctx context.Context, dir string) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return fmt.Errorf("end locks: %w", err)
	}
	defer root.Close()
	records, err := readLockRecords(root)
	if err != nil || len(records) == 0 {
		return err
	}
	for name := range records {
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := root.Remove(name); err != nil {
			return fmt.Errorf("end locks: %w", err)
		}
	}
	file, err := root.Open(".")
	if err != nil {
		return err
	}
	return errors.Join(e.disk.sync(file), file.Close())
}
