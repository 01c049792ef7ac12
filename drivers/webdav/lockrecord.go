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

// A lock that a client holds is a symbolic link in the root of what is served, so that it is in every snapshot and stream of it. The link is
// named after the lock's token and points to nothing: what it points to is the record. It takes no room of the share, and no client can
// reach it.
const (
	lockLink = ".cairn-lock-" // and the UUID of the token
	lockMark = ".cairn-lock/" // and the record
	tokenURN = "urn:uuid:"
)

// lockRecord is what is on disk of a lock.
type lockRecord struct {
	Share  cairn.ShareID `json:"share"` // a share that was made from a snapshot of another one has none of its locks
	Path   string        `json:"path"`
	Deep   bool          `json:"deep,omitempty"` // with all that is under it
	Shared bool          `json:"shared,omitempty"`
	Holder holder        `json:"holder"`
	Owner  string        `json:"owner"` // XML
	Taken  int64         `json:"taken"` // Unix time in milliseconds
	Until  int64         `json:"until"` // Unix time; never before the end that the client was told
}

// record makes durable what the request has done to a lock.
func (q *request) record(locks *requestLocks) error {
	if locks.ended != nil {
		return q.commit(func() error { return q.x.erase(locks.lockTable, locks.ended) })
	}
	l := locks.taken
	if l == nil || l.expires.Unix() < l.Until {
		return nil // it is on disk for longer than that
	}
	unheard := l.Until == 0 // the client does not know of it yet
	err := q.commit(func() error {
		if err := q.x.erase(locks.lockTable, locks.takeEnded()...); err != nil {
			return err
		}
		err := q.x.write(locks.lockTable, l.token)
		if err != nil && unheard {
			err = errors.Join(err, q.x.erase(locks.lockTable, l))
		}
		return err
	})
	if err != nil && unheard {
		_ = locks.release(time.Now(), l) // fails only for a lock that has ended already
	}
	return err
}

// write puts a lock on disk as it is now.
func (x *export) write(t *lockTable, token string) error {
	dir, err := x.root.Open(".")
	if err != nil {
		return err
	}
	defer dir.Close()
	until, err := x.link(t, token, dir)
	if err != nil || until == 0 {
		return err
	}
	// failpoint: lock-written
	if err := x.sync(entry{dir: dir, name: lockLink}); err != nil {
		return err
	}
	t.change(token, func(l *lock) { l.Until = max(l.Until, until) })
	return nil
}

// link returns until when the lock is recorded, 0 if it has ended.
func (x *export) link(t *lockTable, token string, dir *os.File) (until int64, err error) {
	t.recording.Lock()
	defer t.recording.Unlock()
	l := t.find(token)
	if l == nil {
		return 0, nil
	}
	next := l.lockRecord
	next.Share = x.terms.Load().spec.Share
	next.Until = l.expires.Add(min(time.Until(l.expires), lockMargin)).Unix() + 1
	text, err := json.Marshal(next)
	if err != nil {
		return 0, err
	}
	staged := x.stagingEntry()
	switch err := unix.Symlinkat(lockMark+string(text), int(staged.dir.Fd()), staged.name); {
	case errors.Is(err, unix.ENAMETOOLONG):
		return 0, refuse(http.StatusInsufficientStorage, "this path is too long to be locked on the file system of the node")
	case err != nil:
		return 0, fmt.Errorf("write lock: %w", err)
	}
	// failpoint: lock-staged
	if err := staged.rename(entry{dir: dir, name: l.link()}, 0); err != nil {
		x.discard(staged)
		return 0, err
	}
	return next.Until, nil
}

func (l *lock) link() string { return lockLink + strings.TrimPrefix(l.token, tokenURN) }

// erase removes locks that have ended from the disk. It waits for no disk: one that a power failure brings back ends by itself.
func (x *export) erase(t *lockTable, ended ...*lock) error {
	t.recording.Lock()
	defer t.recording.Unlock()
	for _, l := range ended {
		if err := x.root.Remove(l.link()); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("remove lock: %w", err)
		}
	}
	return nil
}

// endLocks ends the locks of a file or directory that has gone. What it leaves on disk the next export finds out.
func (q *request) endLocks(name string) {
	q.terms.locks.end(name)
	ended := q.terms.locks.takeEnded()
	if len(ended) == 0 {
		return
	}
	if err := q.commit(func() error { return q.x.erase(q.terms.locks, ended...) }); err != nil {
		q.x.owner.config.Logger.Debug("webdav: the locks of a file that is gone are left", "export", q.x.path, "err", err)
	}
}

// readLocks returns what the links in a directory say, by name.
func readLocks(root *os.Root) (map[string]string, error) {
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
		if text, ok, err := readLock(root, en.Name(), en.Type()); err != nil {
			return nil, err
		} else if ok {
			records[en.Name()] = text
		}
	}
	return records, nil
}

// readLock reports whether a name in the root is a lock, and not something of a client's.
func readLock(root *os.Root, name string, kind fs.FileMode) (text string, ok bool, err error) {
	if kind.Type() != fs.ModeSymlink || !strings.HasPrefix(name, lockLink) {
		return "", false, nil
	}
	target, err := root.Readlink(name)
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.EINVAL) {
		return "", false, nil // gone, or another thing by now
	}
	text, ok = strings.CutPrefix(target, lockMark)
	return text, ok, err
}

// isLock reports whether a path is that of a lock on disk.
func (x *export) isLock(name string) (bool, error) {
	if !strings.HasPrefix(name, "/"+lockLink) || path.Dir(name) != "/" {
		return false, nil
	}
	info, err := x.root.Lstat(local(name))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	_, ok, err := readLock(x.root, info.Name(), info.Mode())
	return ok, err
}

// recall returns the locks that clients of the share hold, and removes those that hold no more. Nobody writes meanwhile.
func (x *export) recall(share cairn.ShareID) (*lockTable, error) {
	records, err := readLocks(x.root)
	if err != nil {
		return nil, fmt.Errorf("read locks: %w", err)
	}
	now := time.Now()
	var live []*lock
	for name, text := range records {
		l := &lock{token: tokenURN + strings.TrimPrefix(name, lockLink)}
		if err := json.Unmarshal([]byte(text), &l.lockRecord); err != nil {
			x.owner.config.Logger.Warn("webdav: a lock cannot be read and is ignored", "export", x.path, "lock", name, "err", err)
			continue
		}
		l.expires = time.Unix(l.Until, 0)
		there := true
		if l.Share == share && now.Before(l.expires) {
			if _, err := x.root.Lstat(local(l.Path)); errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) {
				there = false
			} else if err != nil {
				return nil, fmt.Errorf("locked file: %w", err)
			}
		}
		if l.Share == share && now.Before(l.expires) && there {
			live = append(live, l)
		} else {
			x.forget(name)
		}
	}
	return x.revive(live, now)
}

// revive fills a table. Of two locks that exclude each other the older one had ended, and came back by a power failure.
func (x *export) revive(live []*lock, now time.Time) (*lockTable, error) {
	t := newLockTable()
	slices.SortFunc(live, func(a, b *lock) int { return cmp.Compare(b.Taken, a.Taken) })
	for _, l := range live {
		inner, err := t.acquire(now, dav.LockDetails{Root: l.Path, Duration: endless, OwnerXML: l.Owner, ZeroDepth: !l.Deep}, l.Shared)
		switch {
		case err == nil:
			l.inner = inner
			t.add(l)
		case errors.Is(err, dav.ErrLocked):
			x.forget(l.link())
		default:
			return nil, fmt.Errorf("lock %s: %w", l.Path, err)
		}
	}
	return t, nil
}

// forget removes a lock that holds no more. A disk that does not let it go must not keep the share from being served.
func (x *export) forget(link string) {
	if err := x.root.Remove(link); err != nil {
		x.owner.config.Logger.Warn("webdav: a lock that has ended is left in the share", "export", x.path, "lock", link, "err", err)
	}
}

// EndLocks removes the locks that clients hold from a directory that is not served.
func (e *Exporter) EndLocks(ctx context.Context, dir string) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return fmt.Errorf("end locks: %w", err)
	}
	defer root.Close()
	records, err := readLocks(root)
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
