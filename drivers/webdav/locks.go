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

// maxLockTime bounds locks, so that a client that is gone does not lock a file for ever (RFC 4918, section 10.7, leaves
// the time to the server).
const maxLockTime = "Second-3600"

// lockMargin is how much longer than promised a lock is on disk, at most: most refreshes then need not write.
const lockMargin = 10 * time.Minute

// maxSharedLocks bounds the locks on one path, all of which are listed with it.
const maxSharedLocks = 256

// lockLimit is how many locks a share of that size may have. Each takes a block on the disk. They do
// not count against the size, because editors lock a file to open it, also in a full share.
func lockLimit(size int64) int { return int(min(max(size/(256<<10), 256), 16384)) }

// endless is the duration of all locks in the lock system of x/net/webdav.
const endless = -1

// lock is one that a client holds. It is replaced as a whole and never changed.
type lock struct {
	lockRecord
	token   string
	inner   string    // its token in the lock system of x/net/webdav
	expires time.Time // as the client was told; see lockRecord.Until
}

// covers reports whether the lock is on the path or, from above, on all that is under it.
func (l *lock) covers(name string) bool { return l.Path == name || l.Deep && within(name, l.Path) }

// lockTable says who holds which lock, and until when. What excludes what is for the lock system of x/net/webdav, which also has the short
// locks that its methods take for themselves. Its tokens can be guessed and are not the same after a restart, so clients never see them.
// Locks have no end in that system: it does not refresh one that a request is using, such as the upload of the client that holds it. Nor does it know shared
// locks: those on the same path have one lock there together.
type lockTable struct {
	system dav.LockSystem
	mu     sync.Mutex
	held   map[string]*lock    // by token
	paths  map[string][]string // the tokens on each path
	ended  []*lock             // may still be on disk
	// creating makes "is there a free slot, take it" one step.
	creating sync.Mutex
	// recording makes "what is the lock now, write that" one step.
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

// checkLimit reports why no lock can be added on the path.
func (t *lockTable) checkLimit(name string, limit int) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case len(t.held) >= limit:
		return refuse(http.StatusInsufficientStorage, fmt.Sprintf("this share has %d locks, which is its limit; release locks or wait until they expire", limit))
	case len(t.paths[name]) >= maxSharedLocks:
		return refuse(http.StatusInsufficientStorage, fmt.Sprintf("this path has %d shared locks, which is the limit; release locks or wait until they expire", maxSharedLocks))
	}
	return nil
}

// acquire makes the lock in the inner system, or joins the one of other shared locks.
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

// release ends a lock, but not while a request uses it.
func (t *lockTable) release(now time.Time, l *lock) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.releaseLocked(now, l)
}

func (t *lockTable) releaseLocked(now time.Time, l *lock) error {
	joined := func(token string) bool { return token != l.token && t.held[token].inner == l.inner }
	if !slices.ContainsFunc(t.paths[l.Path], joined) {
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

// expire ends the locks whose time is over. One that a request is using lasts as long as the request.
func (t *lockTable) expire(now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, l := range t.held {
		if now.Before(l.expires) || t.releaseLocked(now, l) != nil {
			continue
		}
		t.ended = append(t.ended, l)
	}
}

// takeEnded returns the locks that have ended since it was last called.
func (t *lockTable) takeEnded() []*lock {
	t.mu.Lock()
	defer t.mu.Unlock()
	ended := t.ended
	t.ended = nil
	return ended
}

// find returns the lock with the token, or nil.
func (t *lockTable) find(token string) *lock {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.held[token]
}

// change replaces a lock, unless it has ended.
func (t *lockTable) change(token string, do func(*lock)) *lock {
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

// empty reports whether nobody holds a lock.
func (t *lockTable) empty() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.held) == 0
}

// on returns the locks that cover a path, the nearest first.
func (t *lockTable) on(name string, now time.Time) []*lock {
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

// end ends the locks on a path and under it, with what they were on: a client that locks a file, deletes it and creates it again would
// else meet its own lock.
func (t *lockTable) end(name string) {
	t.mu.Lock()
	for token, l := range t.held {
		if l.Path == name || within(l.Path, name) {
			over := *l
			over.expires = time.Time{}
			t.held[token] = &over
		}
	}
	t.mu.Unlock()
	t.expire(time.Now())
}

// requestLocks is the lock system as x/net/webdav sees it during one request.
type requestLocks struct {
	*lockTable
	method string
	path   string // of the request
	header string // If
	client identity
	// tag returns the entity tag of a path, "" if nothing is there.
	tag func(path string) (string, error)
	// where returns the path that locks are kept by.
	where     func(path string) string
	shared    bool  // what the request asks for
	blocked   bool  // somebody else has a lock, which is another refusal than a condition that does not hold
	size      int64 // of the share
	overLimit error // set if the request would exceed a limit on locks
	// taken was created or refreshed by the request, and ended was unlocked: what has to be recorded.
	taken, ended *lock
}

// Create is called by x/net/webdav for LOCK, and with depth 0 to find out whether a path is locked by somebody else.
// What removes or replaces a directory needs to know that of everything in it.
func (r *requestLocks) Create(now time.Time, details dav.LockDetails) (string, error) {
	switch r.method {
	case "DELETE", "MOVE", "COPY":
		details.ZeroDepth = false
	}
	r.expire(now)
	details.Root = r.where(details.Root)
	expires := now.Add(details.Duration)
	details.Duration = endless
	if r.method != "LOCK" {
		return r.system.Create(now, details)
	}
	r.creating.Lock()
	defer r.creating.Unlock()
	if r.overLimit = r.checkLimit(details.Root, lockLimit(r.size)); r.overLimit != nil {
		return "", r.overLimit
	}
	// A lock outlives its request, so it must not refer to the request's headers or body.
	holder := r.client.holder()
	holder.Name = strings.Clone(holder.Name)
	details.Root, details.OwnerXML = strings.Clone(details.Root), ownerOf(details.OwnerXML, holder)
	inner, err := r.acquire(now, details, r.shared)
	if err != nil {
		return "", err
	}
	l := &lock{token: uuid.New().URN(), inner: inner, expires: expires, lockRecord: lockRecord{
		Path: details.Root, Deep: !details.ZeroDepth, Shared: r.shared, Holder: holder, Owner: details.OwnerXML, Taken: now.UnixMilli(),
	}}
	r.add(l)
	r.taken = l
	return l.token, nil
}

// Refresh also works while a request is using the lock.
func (r *requestLocks) Refresh(now time.Time, token string, duration time.Duration) (dav.LockDetails, error) {
	r.expire(now)
	if l := r.find(token); l == nil || !r.client.is(l.Holder) {
		return dav.LockDetails{}, dav.ErrNoSuchLock
	}
	l := r.change(token, func(l *lock) { l.expires = now.Add(duration) })
	if l == nil {
		return dav.LockDetails{}, dav.ErrNoSuchLock
	}
	r.taken = l
	return dav.LockDetails{Root: l.Path, Duration: duration, OwnerXML: l.Owner, ZeroDepth: !l.Deep}, nil
}

// Unlock ends a lock of a client, or one that a method has taken for itself.
func (r *requestLocks) Unlock(now time.Time, token string) error {
	l := r.find(token)
	switch {
	case l == nil && r.method == "UNLOCK":
		return dav.ErrNoSuchLock
	case l == nil:
		return r.system.Unlock(now, token)
	case !r.client.is(l.Holder):
		return dav.ErrForbidden
	}
	if err := r.release(now, l); err != nil {
		return err
	}
	r.taken, r.ended = nil, l
	return nil
}

// boundLock replaces a timeout that is missing or longer than an hour.
func boundLock(h http.Header) {
	first, _, _ := strings.Cut(h.Get("Timeout"), ",")
	seconds, ok := strings.CutPrefix(strings.TrimSpace(first), "Second-")
	asked, err := time.ParseDuration(seconds + "s")
	if !ok || err != nil || asked > time.Hour {
		h.Set("Timeout", maxLockTime)
	}
}
