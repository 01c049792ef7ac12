package webdav

import (
	"errors"
	"fmt"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/google/uuid"
	dav "golang.org/x/net/webdav"
)

// maxLockTime limits lock timeouts, so that a vanished client cannot lock a file forever. RFC 4918,
// section 10.7, lets the server choose the timeout.
const maxLockTime = "Second-3600"

// lockMargin is how much later than the expiry reported to the client a lock may expire on disk.
// The margin lets most refreshes skip the disk write.
const lockMargin = 10 * time.Minute

// maxSharedLocks limits the shared locks on one path, because a listing of the path includes all of
// them.
const maxSharedLocks = 256

// lockLimit returns the maximum number of locks in a share of the given size. Each lock takes a
// disk block. Locks do not count against the size, because editors must lock a file to open it,
// even in a full share.
func lockLimit(size int64) int { return int(min(max(size/(256<<10), 256), 16384)) }

// infiniteDuration is the duration of every lock in the x/net/webdav lock system.
const infiniteDuration = -1

// lock is a WebDAV lock held by a client. It is immutable; updates replace it.
type lock struct {
	lockRecord
	token   string
	inner   string    // token in the x/net/webdav lock system
	expires time.Time // expiry reported to the client; the one on disk may be later
}

// covers reports whether the lock is on name, or is a depth-infinity lock on one of its ancestors.
func (l *lock) covers(name string) bool { return l.Path == name || l.Deep && isInside(name, l.Path) }

// lockTable tracks the holder and expiry of each lock. It leaves conflict detection to the inner
// lock system of x/net/webdav, which also has the temporary locks of running requests.
//
// Inner tokens are guessable and change on restart, so clients never see them. Inner locks never
// expire, because the library cannot refresh a lock that a request, such as the holder's upload, is
// using. The library has no shared locks, so all shared locks on a path use one inner lock.
type lockTable struct {
	system  dav.LockSystem
	mu      sync.Mutex
	held    map[string]*lock    // active locks by token
	paths   map[string][]string // lock tokens by path
	expired []*lock             // expired locks whose symbolic links (their on-disk records) may still exist
	// The creating mutex makes the limit check and the creation of a WebDAV lock atomic.
	creating sync.Mutex
	// The recording mutex makes reading a WebDAV lock and writing it to disk atomic.
	recording sync.Mutex
}

func newLockTable() *lockTable {
	return &lockTable{system: dav.NewMemLS(), held: make(map[string]*lock), paths: make(map[string][]string)}
}

func (t *lockTable) add(l *lock) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.held[l.token] = l
	t.paths[l.Path] = append(t.paths[l.Path], l.token)
}

// checkLockLimits returns an error if another lock on name would exceed a limit.
func (t *lockTable) checkLockLimits(name string, limit int) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case len(t.held) >= limit:
		return newHTTPError(http.StatusInsufficientStorage, fmt.Sprintf("this share has %d locks, which is its limit; release locks or wait until they expire", limit))
	case len(t.paths[name]) >= maxSharedLocks:
		return newHTTPError(http.StatusInsufficientStorage, fmt.Sprintf("this path has %d shared locks, which is the limit; release locks or wait until they expire", maxSharedLocks))
	}
	return nil
}

// acquire creates a lock in the x/net/webdav lock system and returns its token there. All shared
// locks on one path use the same token.
func (t *lockTable) acquire(now time.Time, details dav.LockDetails, shared bool) (inner string, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, token := range t.paths[details.Root] {
		if l := t.held[token]; shared && l.Shared && l.Deep == !details.ZeroDepth {
			return l.inner, nil
		}
	}
	return t.system.Create(now, details)
}

// release removes a lock. It fails while a request is using the lock.
func (t *lockTable) release(now time.Time, l *lock) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.releaseLocked(now, l)
}

func (t *lockTable) releaseLocked(now time.Time, l *lock) error {
	sharesInnerLock := func(token string) bool { return token != l.token && t.held[token].inner == l.inner }
	if !slices.ContainsFunc(t.paths[l.Path], sharesInnerLock) {
		if err := t.system.Unlock(now, l.inner); err != nil && !errors.Is(err, dav.ErrNoSuchLock) {
			return err
		}
	}
	t.remove(l)
	return nil
}

func (t *lockTable) remove(l *lock) {
	delete(t.held, l.token)
	t.paths[l.Path] = slices.DeleteFunc(t.paths[l.Path], func(token string) bool { return token == l.token })
	if len(t.paths[l.Path]) == 0 {
		delete(t.paths, l.Path)
	}
}

// releaseExpired releases the locks whose timeout has passed. A lock that a request is using lasts
// until the request ends.
func (t *lockTable) releaseExpired(now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, l := range t.held {
		if now.Before(l.expires) || t.releaseLocked(now, l) != nil {
			continue
		}
		t.expired = append(t.expired, l)
	}
}

// takeExpired returns the locks that have expired since the previous call.
func (t *lockTable) takeExpired() []*lock {
	t.mu.Lock()
	defer t.mu.Unlock()
	ended := t.expired
	t.expired = nil
	return ended
}

// find returns the lock with the token, or nil.
func (t *lockTable) find(token string) *lock {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.held[token]
}

// update copies the lock with the given token, lets the do function modify the copy, and stores and
// returns it. It returns nil if the lock no longer exists.
func (t *lockTable) update(token string, do func(*lock)) *lock {
	t.mu.Lock()
	defer t.mu.Unlock()
	old := t.held[token]
	if old == nil {
		return nil
	}
	l := *old
	do(&l)
	t.held[token] = &l
	return &l
}

// isEmpty reports whether the table has no locks.
func (t *lockTable) isEmpty() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.held) == 0
}

// locksCovering returns the unexpired locks that cover a path, the nearest first.
func (t *lockTable) locksCovering(name string, now time.Time) []*lock {
	t.mu.Lock()
	defer t.mu.Unlock()
	var covering []*lock
	for above := name; ; above = path.Dir(above) {
		for _, token := range t.paths[above] {
			if l := t.held[token]; l.covers(name) && now.Before(l.expires) {
				covering = append(covering, l)
			}
		}
		if above == "/" {
			return covering
		}
	}
}

// expireSubtree expires the locks on a removed path and below it. Otherwise a client that locks a
// file, deletes it and re-creates it would be blocked by its own lock.
func (t *lockTable) expireSubtree(name string) {
	t.mu.Lock()
	for token, l := range t.held {
		if l.Path == name || isInside(l.Path, name) {
			over := *l
			over.expires = time.Time{}
			t.held[token] = &over
		}
	}
	t.mu.Unlock()
	t.releaseExpired(time.Now())
}

// requestLocks implements the x/net/webdav lock system for one request.
type requestLocks struct {
	*lockTable
	method   string
	path     string // request path
	ifHeader string // value of the If header
	client   identity
	// tag returns the entity tag of a path, or "" if the path does not exist.
	tag func(path string) (string, error)
	// lockPath resolves the symbolic links in path. Locks are stored under the resolved path.
	lockPath  func(path string) string
	shared    bool  // whether the request asks for a shared lock
	blocked   bool  // whether a conflicting lock, rather than a failed condition, rejected the request
	size      int64 // share size in bytes, which determines the maximum number of locks
	overLimit error // set if the request would exceed a limit on locks
	// acquired is the lock that the request created or refreshed. released is the lock that it
	// unlocked. Both changes must be written to disk.
	acquired, released *lock
}

// Create creates a lock. x/net/webdav calls it for LOCK, and with depth 0 to check that no other
// client has locked a path. Methods that remove or replace a directory must check the whole
// subtree.
func (r *requestLocks) Create(now time.Time, details dav.LockDetails) (string, error) {
	switch r.method {
	case "DELETE", "MOVE", "COPY":
		details.ZeroDepth = false
	}
	r.releaseExpired(now)
	details.Root = r.lockPath(details.Root)
	expires := now.Add(details.Duration)
	details.Duration = infiniteDuration
	if r.method != "LOCK" {
		return r.system.Create(now, details)
	}
	r.creating.Lock()
	defer r.creating.Unlock()
	if r.overLimit = r.checkLockLimits(details.Root, lockLimit(r.size)); r.overLimit != nil {
		return "", r.overLimit
	}
	// A lock outlives its request, so it must not refer to the request's headers or body.
	holder := r.client.asLockHolder()
	holder.Name = strings.Clone(holder.Name)
	details.Root, details.OwnerXML = strings.Clone(details.Root), sanitizeLockOwnerXML(details.OwnerXML, holder)
	inner, err := r.acquire(now, details, r.shared)
	if err != nil {
		return "", err
	}
	l := &lock{token: uuid.New().URN(), inner: inner, expires: expires, lockRecord: lockRecord{
		Path: details.Root, Deep: !details.ZeroDepth, Shared: r.shared, Holder: holder, Owner: details.OwnerXML, Taken: now.UnixMilli(),
	}}
	r.add(l)
	r.acquired = l
	return l.token, nil
}

// Refresh extends a lock's timeout. It works even while a request is using the lock.
func (r *requestLocks) Refresh(now time.Time, token string, duration time.Duration) (dav.LockDetails, error) {
	r.releaseExpired(now)
	if l := r.find(token); l == nil || !r.client.matchesLockHolder(l.Holder) {
		return dav.LockDetails{}, dav.ErrNoSuchLock
	}
	l := r.update(token, func(l *lock) { l.expires = now.Add(duration) })
	if l == nil {
		return dav.LockDetails{}, dav.ErrNoSuchLock
	}
	r.acquired = l
	return dav.LockDetails{Root: l.Path, Duration: duration, OwnerXML: l.Owner, ZeroDepth: !l.Deep}, nil
}

// Unlock releases a client's lock, or a temporary lock of the request.
func (r *requestLocks) Unlock(now time.Time, token string) error {
	l := r.find(token)
	switch {
	case l == nil && r.method == "UNLOCK":
		return dav.ErrNoSuchLock
	case l == nil:
		return r.system.Unlock(now, token)
	case !r.client.matchesLockHolder(l.Holder):
		return dav.ErrForbidden
	}
	if err := r.release(now, l); err != nil {
		return err
	}
	r.acquired, r.released = nil, l
	return nil
}

// capLockTimeout sets the Timeout header to one hour if it is missing or longer.
func capLockTimeout(h http.Header) {
	first, _, _ := strings.Cut(h.Get("Timeout"), ",")
	seconds, ok := strings.CutPrefix(strings.TrimSpace(first), "Second-")
	requested, err := time.ParseDuration(seconds + "s")
	if !ok || err != nil || requested > time.Hour {
		h.Set("Timeout", maxLockTime)
	}
}
