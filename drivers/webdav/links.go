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

// Bounds of a path with symbolic links: as many links as os.Root follows for GET, and how often a path may turn, by a link or "..".
const (
	mostLinks = 8
	mostTurns = 64
)

// place is where a path of a request is. Neither at nor leads has a symbolic link in it, but at may end with one.
type place struct {
	path  string // as the client has it
	at    string // the name itself, which DELETE and MOVE take away
	leads string // what GET shows and all other methods change, or where they would make it
}

// locate finds the place of a path. bare: of a link that leads nowhere the name will do.
func (x *export) locate(name string, bare bool) (place, error) {
	dir, err := x.follow(path.Dir(name))
	if err != nil {
		return place{}, err
	}
	found := place{path: name, at: path.Join(dir, path.Base(name))}
	if ours, err := x.isLock(found.at); err != nil {
		return place{}, err
	} else if ours {
		return place{}, errLockName()
	}
	var nowhere *refusal
	found.leads, err = x.follow(found.at)
	if bare && errors.As(err, &nowhere) {
		found.leads, err = found.at, nil
	}
	return found, err
}

// where is the path that locks know a file or directory by, whatever path of it a client has.
func (q *request) where(name string) string {
	name = path.Clean("/" + name)
	for _, p := range []place{q.place, q.to} {
		if p.path == name {
			return p.leads
		}
	}
	if leads, err := q.x.follow(name); err == nil {
		return leads
	}
	return name // nothing there can be locked
}

// follow returns the path of what a path leads to, without symbolic links. It only says where that is: who changes it opens it by that
// path and follows no link, so one that is put there meanwhile leads nowhere.
func (x *export) follow(name string) (string, error) {
	names, links := split(name), 0
	for range mostTurns {
		n, text, err := x.straight(names)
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
				return "", errLeadsOut()
			}
			names = slices.Delete(names, n-(end-n), end)
			continue
		}
		if path.IsAbs(text) {
			return "", errLeadsOut()
		}
		if links++; links > mostLinks {
			break
		}
		names = slices.Concat(names[:n], split(text), names[n+1:])
	}
	return "", errCircle()
}

func split(name string) []string {
	return slices.DeleteFunc(strings.Split(name, "/"), func(part string) bool { return part == "" || part == "." })
}

// straight returns how many names, from the root of the share on, come before the first that is a symbolic link or "..", and what the link
// says. Where something is missing there are no links after it.
func (x *export) straight(names []string) (n int, text string, err error) {
	dir, err := x.root.Open(".")
	if err != nil {
		return 0, "", err
	}
	defer func() { _ = dir.Close() }() // opened for reading: nothing can be lost
	for n, name := range names {
		if name == ".." {
			return n, "", nil
		}
		text, err := tree.Readlink(int(dir.Fd()), name)
		if err == nil {
			return n, text, nil
		}
		if n == len(names)-1 && errors.Is(err, unix.EINVAL) {
			break // no link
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

// openDir opens a directory by a path without links.
func (x *export) openDir(name string) (*os.File, error) {
	dir, err := x.root.Open(".")
	for _, part := range split(name) {
		if err != nil {
			break
		}
		var next *os.File
		next, err = tree.OpenFile(int(dir.Fd()), part, os.O_RDONLY|unix.O_DIRECTORY, 0)
		_ = dir.Close() // opened for reading: nothing can be lost
		dir = next
	}
	return dir, err
}

// moveLink moves a symbolic link to another directory, from where it leads to the same place.
func (q *request) moveLink(source, dest entry, may func(old status) error) (int, error) {
	text, err := filepath.Rel(path.Dir(q.to.leads), q.place.leads)
	if err != nil {
		return 0, err
	}
	from := q.x.stagingEntry()
	if err := unix.Symlinkat(text, int(from.dir.Fd()), from.name); err != nil {
		return 0, fmt.Errorf("make symbolic link: %w", err)
	}
	room := q.terms.ledger.reserve(0)
	defer room.drop()
	replaced, err := q.publish(from, dest, room, may)
	if err != nil {
		q.x.discard(from)
		return 0, err
	}
	return created(replaced), q.bury(source) // a crash in between leaves both names
}

func errLeadsOut() *refusal {
	return refuse(http.StatusForbidden, "a symbolic link on this path leads out of the share")
}

func errCircle() *refusal {
	return refuse(http.StatusForbidden, "the symbolic links on this path form a loop")
}
