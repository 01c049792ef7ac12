package webdav

import (
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/tree"
)

// Limits on path resolution. maxSymlinks is the number of links that os.Root follows for GET.
// maxResolveSteps limits links and ".." components together.
const (
	maxSymlinks     = 8
	maxResolveSteps = 64
)

// resolvedPath is a request path with its symbolic links resolved. The last component of name may
// be a link; target contains none.
type resolvedPath struct {
	path   string // path as the client sent it
	name   string // the directory entry itself, which DELETE and MOVE remove
	target string // the file that GET reads and the other methods modify or create
}

// resolvePath resolves the symbolic links in name. If allowBadLink is set and the last component is
// a link that cannot be followed, the link itself becomes the target.
func (x *export) resolvePath(name string, allowBadLink bool) (resolvedPath, error) {
	dir, err := x.evalSymlinks(path.Dir(name))
	if err != nil {
		return resolvedPath{}, err
	}
	found := resolvedPath{path: name, name: path.Join(dir, path.Base(name))}
	if isLock, err := x.isLockSymlink(found.name); err != nil {
		return resolvedPath{}, err
	} else if isLock {
		return resolvedPath{}, newReservedLockNameError()
	}
	var badLink *httpError
	found.target, err = x.evalSymlinks(found.name)
	if allowBadLink && errors.As(err, &badLink) {
		found.target, err = found.name, nil
	}
	return found, err
}

// resolveLockPath resolves the symbolic links in name. Locks are stored under the resolved path.
func (q *request) resolveLockPath(name string) string {
	name = path.Clean("/" + name)
	for _, p := range []resolvedPath{q.resolved, q.dest} {
		if p.path == name {
			return p.target
		}
	}
	if leads, err := q.x.evalSymlinks(name); err == nil {
		return leads
	}
	return name // Return the name unchanged: a path that cannot be resolved cannot be locked.
}

// evalSymlinks returns name with all symbolic links resolved. Callers that modify the file open the
// returned path without following links, so a link created in the meantime is never followed.
func (x *export) evalSymlinks(name string) (string, error) {
	names, links := splitPath(name), 0
	for range maxResolveSteps {
		n, text, err := x.findFirstSymlink(names)
		switch {
		case err != nil:
			return "", err
		case n == len(names):
			return "/" + strings.Join(names, "/"), nil
		case names[n] == "..":
			end := n
			for end < len(names) && names[end] == ".." {
				end++
			}
			if end > 2*n {
				return "", errLinkEscapes()
			}
			names = slices.Delete(names, n-(end-n), end)
			continue
		}
		if path.IsAbs(text) {
			return "", errLinkEscapes()
		}
		if links++; links > maxSymlinks {
			break
		}
		names = slices.Concat(names[:n], splitPath(text), names[n+1:])
	}
	return "", errLinkLoop()
}

func splitPath(name string) []string {
	return slices.DeleteFunc(strings.Split(name, "/"), func(part string) bool { return part == "" || part == "." })
}

// findFirstSymlink returns the index of the first component that is a symbolic link or "..", and
// the link's target. It returns len(names) if there is none. Components after a missing one cannot
// be links.
func (x *export) findFirstSymlink(names []string) (n int, text string, err error) {
	dir, err := x.root.Open(".")
	if err != nil {
		return 0, "", err
	}
	defer func() { _ = dir.Close() }() // The directory was opened read-only, so Close loses no data.
	for n, name := range names {
		if name == ".." {
			return n, "", nil
		}
		text, err := tree.Readlink(int(dir.Fd()), name)
		if err == nil {
			return n, text, nil
		}
		if n == len(names)-1 && errors.Is(err, unix.EINVAL) {
			break // The last component is not a link.
		}
		var next *os.File
		if errors.Is(err, unix.EINVAL) {
			next, err = tree.OpenFile(int(dir.Fd()), name, os.O_RDONLY|unix.O_DIRECTORY, 0)
		}
		if missing := errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENOTDIR); missing && !slices.Contains(names[n:], "..") {
			break
		} else if err != nil {
			return 0, "", err
		}
		_ = dir.Close()
		dir = next
	}
	return len(names), "", nil
}

// openDir opens a directory without following symbolic links.
func (x *export) openDir(name string) (*os.File, error) {
	dir, err := x.root.Open(".")
	for _, part := range splitPath(name) {
		if err != nil {
			break
		}
		var next *os.File
		next, err = tree.OpenFile(int(dir.Fd()), part, os.O_RDONLY|unix.O_DIRECTORY, 0)
		_ = dir.Close() // The directory was opened read-only, so Close loses no data.
		dir = next
	}
	return dir, err
}

// moveSymlink moves a symbolic link to another directory, and rewrites it to point to the same
// target.
func (q *request) moveSymlink(source, dest entry, checkOld func(old status) error) (int, error) {
	text, err := filepath.Rel(path.Dir(q.dest.target), q.resolved.target)
	if err != nil {
		return 0, err
	}
	from := q.x.newStagingEntry()
	if err := unix.Symlinkat(text, int(from.dir.Fd()), from.name); err != nil {
		return 0, fmt.Errorf("create symbolic link: %w", err)
	}
	space := q.settings.usage.newReservation(0)
	defer space.cancel()
	replaced, err := q.publishEntry(from, dest, space, checkOld)
	if err != nil {
		q.x.discardStaged(from)
		return 0, err
	}
	// Delete the source last, so that a crash leaves both the old and the new link instead of
	// neither.
	return createdOrReplacedStatus(replaced), q.deleteEntry(source)
}

func errLinkEscapes() *httpError {
	return newHTTPError(http.StatusForbidden, "a symbolic link on this path leads out of the share")
}

func errLinkLoop() *httpError {
	return newHTTPError(http.StatusForbidden, "the symbolic links on this path form a loop")
}
