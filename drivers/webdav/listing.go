package webdav

import (
	"errors"
	"io"
	"io/fs"
	"net/http"
	"path"
	"strings"
	"time"
)

// maxListDepth limits the depth of a listing with Depth: infinity. x/net/webdav recurses and keeps
// the full path of every level in memory.
const maxListDepth = 1000

// memoryPerName is the memory that a listed entry needs in addition to its name.
const memoryPerName = 64

// listing is a directory that x/net/webdav is walking.
type listing struct {
	path    string
	entries []fs.FileInfo
	memory  int64
}

// listDir returns the entries of a directory and counts their memory against the request's budget.
// The walk is depth-first, so listDir releases every earlier listing that is not an ancestor of
// this one.
func (f *requestFS) listDir(name string) ([]fs.FileInfo, error) {
	q := f.request
	if strings.Count(name, "/")-strings.Count(q.path, "/") > maxListDepth {
		f.isIncomplete = true
		return nil, newHTTPError(http.StatusForbidden, "the directories are too deep for one list; list them with Depth: 1")
	}
	name = path.Clean("/" + name)
	for len(f.listings) > 0 {
		last := f.listings[len(f.listings)-1]
		if last.path == name {
			return last.entries, nil
		} else if isInside(name, last.path) {
			break
		}
		q.memory.release(last.memory)
		f.listings[len(f.listings)-1] = listing{}
		f.listings = f.listings[:len(f.listings)-1]
	}
	found := listing{path: name}
	if err := f.readDirNames(&found); err != nil {
		q.memory.release(found.memory)
		return nil, err
	}
	f.listings = append(f.listings, found)
	return found.entries, nil
}

func (f *requestFS) readDirNames(into *listing) error {
	q := f.request
	dir, _, err := openForReading(q.x.root, into.path)
	if err != nil {
		return err
	}
	defer dir.Close()
	for {
		names, err := dir.Readdirnames(256)
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		memory := int64(len(into.path))
		for _, name := range names {
			if into.path == "/" {
				if isLock, err := q.x.isLockSymlink("/" + name); err != nil {
					return err
				} else if isLock {
					continue
				}
			}
			into.entries = append(into.entries, listedName(name))
			memory += int64(len(name)) + memoryPerName
		}
		if err := q.memory.grow(memory); err != nil {
			f.isIncomplete = true
			return err
		}
		into.memory += memory
	}
}

// listedName is an entry of a listing. x/net/webdav uses only the name and calls Stat for the rest.
type listedName string

func (n listedName) Name() string     { return string(n) }
func (listedName) Size() int64        { return 0 }
func (listedName) Mode() fs.FileMode  { return 0 }
func (listedName) ModTime() time.Time { return time.Time{} }
func (listedName) IsDir() bool        { return false }
func (listedName) Sys() any           { return nil }
