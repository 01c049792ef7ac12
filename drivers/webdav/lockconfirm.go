package webdav

import (
	"cmp"
	"regexp"
	"slices"
	"time"

	dav "golang.org/x/net/webdav"
)

// tokenPattern matches the lock tokens in an If header. Each token applies to everything that the
// request modifies, whichever list it appears in (RFC 4918, section 10.4.1).
var tokenPattern = regexp.MustCompile(`<([^>]+)>`)

// Confirm evaluates one condition list of an If header. The list applies to the path that it is
// tagged with, or else to the request's path. Confirm then acquires the locks that the request
// needs: the client's own locks, and temporary ones for unlocked paths. This lets a client move a
// file that it has locked, which is how Microsoft Office saves.
func (r *requestLocks) Confirm(now time.Time, tagged, destination string, conditions ...dav.Condition) (func(), error) {
	r.releaseExpired(now)
	subject := cmp.Or(tagged, r.path)
	for _, c := range conditions {
		matches := r.findOwnLock(c.Token, subject) != nil
		if c.ETag != "" {
			tag, err := r.tag(subject)
			if err != nil {
				return nil, err
			}
			matches = tag == c.ETag
		}
		if matches == c.Not {
			return nil, dav.ErrConfirmationFailed
		}
	}
	needed := []string{r.path}
	switch r.method {
	case "COPY":
		needed = []string{destination}
	case "MOVE":
		needed = append(needed, destination)
	}
	return r.lockPaths(now, needed)
}

// findOwnLock returns the lock with the given token if the client holds it and it covers name, and
// otherwise nil.
func (r *requestLocks) findOwnLock(token, name string) *lock {
	if l := r.find(token); l != nil && r.client.matchesLockHolder(l.Holder) && l.covers(r.lockPath(name)) {
		return l
	}
	return nil
}

// lockPaths excludes other requests from the paths until release is called.
func (r *requestLocks) lockPaths(now time.Time, names []string) (release func(), err error) {
	var held []string
	var releases []func()
	release = func() {
		for _, one := range slices.Backward(releases) {
			one()
		}
	}
	for _, name := range names {
		inner := r.findSubmittedLock(name)
		switch {
		case inner != "" && slices.Contains(held, inner):
			continue
		case inner != "" && !r.hasOtherClientsLocksUnder(name):
			var one func()
			if one, err = r.system.Confirm(now, r.lockPath(name), "", dav.Condition{Token: inner}); err == nil {
				held, releases = append(held, inner), append(releases, one)
			}
		default:
			var token string
			if token, err = r.Create(now, dav.LockDetails{Root: name, Duration: infiniteDuration, ZeroDepth: true}); err == nil {
				// The temporary lock belongs to this request, so Unlock cannot fail.
				releases = append(releases, func() { _ = r.system.Unlock(time.Now(), token) })
			}
		}
		if err != nil {
			release()
			r.blocked = true
			return nil, dav.ErrConfirmationFailed
		}
	}
	return release, nil
}

// findSubmittedLock finds a lock that covers name and whose token the client sent. It returns that
// lock's token in the x/net/webdav lock system, or "".
func (r *requestLocks) findSubmittedLock(name string) string {
	for _, token := range tokenPattern.FindAllStringSubmatch(r.ifHeader, -1) {
		if l := r.findOwnLock(token[1], name); l != nil {
			return l.inner
		}
	}
	return ""
}

// hasOtherClientsLocksUnder reports whether the request would remove or replace a directory that
// contains another client's lock.
func (r *requestLocks) hasOtherClientsLocksUnder(name string) bool {
	if r.method != "DELETE" && r.method != "MOVE" && r.method != "COPY" {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, l := range r.held {
		if isInside(l.Path, r.lockPath(name)) && !r.client.matchesLockHolder(l.Holder) {
			return true
		}
	}
	return false
}
