package webdav

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/tree"
)

// walkRestFactor is how many times its own duration a walk stays valid. It bounds the share of time
// that an export spends on walks.
const walkRestFactor = 10

// linkIndex lists the regular files that have several names in the share. A file's link count
// cannot tell, because it includes the names in snapshots. The index follows the requests of
// clients at once, and the changes of other programs at the next walk.
type linkIndex struct {
	paths map[tree.ID][]string // two or more sorted paths per file; guarded by export.renameMu

	walkMu     sync.Mutex // held during a walk; guards validUntil
	validUntil time.Time
}

// seenFiles records the hard-linked files that a walk has reached, and whether it has reached them
// more than once.
type seenFiles map[tree.ID]bool

// add records n, and reports whether it is the first name of a regular file.
func (s seenFiles) add(n *tree.Node) (first bool) {
	if !tree.IsFile(&n.Stat) {
		return false
	}
	id := tree.IDOf(&n.Stat)
	_, again := s[id]
	if again || n.Stat.Nlink > 1 {
		s[id] = again
	}
	return !again
}

func (l *linkIndex) set(id tree.ID, paths []string) {
	if len(paths) < 2 {
		delete(l.paths, id)
		return
	}
	slices.Sort(paths)
	l.paths[id] = paths
}

// affectedBy returns the part of the index that can have paths at or below an entry.
func (l *linkIndex) affectedBy(found status) map[tree.ID][]string {
	if found.dir {
		return l.paths
	}
	if paths, ok := l.paths[found.id]; ok {
		return map[tree.ID][]string{found.id: paths}
	}
	return nil
}

// remove drops the paths at and below name, whose status was old. It returns the files among them
// that still have a name in the share.
func (l *linkIndex) remove(name string, old status) (kept seenFiles) {
	kept = seenFiles{}
	for id, paths := range l.affectedBy(old) {
		rest := slices.DeleteFunc(paths, func(p string) bool { return p == name || isInside(p, name) })
		if len(rest) == len(paths) {
			continue
		}
		if len(rest) > 0 {
			kept[id] = true
		}
		l.set(id, rest)
	}
	return kept
}

// move renames the paths at and below from, whose status is moved.
func (l *linkIndex) move(from, to string, moved status) {
	for _, paths := range l.affectedBy(moved) {
		for i, p := range paths {
			if p == from || isInside(p, from) {
				paths[i] = to + strings.TrimPrefix(p, from)
			}
		}
		slices.Sort(paths)
	}
}

// isNameOf reports whether a path of the share is a name of the given file.
func (x *export) isNameOf(name string, id tree.ID) (bool, error) {
	en, err := x.openEntry(name, http.StatusNotFound)
	if missing := (*httpError)(nil); errors.As(err, &missing) || errors.Is(err, unix.ELOOP) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	defer en.close()
	found, err := en.lstat()
	return found.exists && found.id == id, err
}

// verifyLinks updates the index for one file, and returns its paths. It considers the indexed paths
// and the candidates, and keeps those that are names of the file. The caller must hold renameMu.
func (x *export) verifyLinks(id tree.ID, candidates ...string) ([]string, error) {
	all := slices.Concat(x.links.paths[id], candidates)
	slices.Sort(all)
	var paths []string
	for _, name := range slices.Compact(all) {
		if ok, err := x.isNameOf(name, id); err != nil {
			return nil, err
		} else if ok {
			paths = append(paths, name)
		}
	}
	x.links.set(id, slices.Clone(paths))
	return paths, nil
}

// bytesFreedByRemoving returns the size of the regular file at en, or 0 if the file has another
// name in the share. The caller must hold renameMu.
func (x *export) bytesFreedByRemoving(en entry, found status) (int64, error) {
	for _, name := range x.links.paths[found.id] {
		if name == en.path {
			continue
		}
		if ok, err := x.isNameOf(name, found.id); ok || err != nil {
			return 0, err
		}
	}
	delete(x.links.paths, found.id) // Another program has removed any other names.
	return found.size, nil
}

// readableTree is a tree.Visitor that skips the directories that the server may not list.
type readableTree struct{ tree.Each }

// Visit implements tree.Visitor.
func (r readableTree) Visit(n *tree.Node) (into bool, err error) {
	if tree.IsDir(&n.Stat) {
		err := unix.Faccessat(n.Dir.FD(), n.Name, unix.R_OK|unix.X_OK, unix.AT_EACCESS)
		return !errors.Is(err, unix.EACCES), nil
	}
	return false, r.Each(n)
}

// visitFiles calls visit for every entry of the share that is not a directory.
func (x *export) visitFiles(ctx context.Context, visit func(*tree.Node)) error {
	root, err := x.root.Open(".")
	if err != nil {
		return err
	}
	defer root.Close()
	top, err := tree.Open(int(root.Fd()), ".")
	if err != nil {
		return err
	}
	defer top.Release()
	return tree.Walk(ctx, top, readableTree{func(n *tree.Node) error { visit(n); return nil }})
}

// findLinkPaths returns the sorted paths of the files that an earlier walk has seen more than once.
// Paths can be long, so they are collected in a second walk, which most shares do not need.
func (x *export) findLinkPaths(ctx context.Context, seen seenFiles) (map[tree.ID][]string, error) {
	maps.DeleteFunc(seen, func(_ tree.ID, again bool) bool { return !again })
	paths := make(map[tree.ID][]string)
	if len(seen) == 0 {
		return paths, nil
	}
	err := x.visitFiles(ctx, func(n *tree.Node) {
		if id := tree.IDOf(&n.Stat); seen[id] {
			paths[id] = append(paths[id], "/"+n.Path())
		}
	})
	for _, names := range paths {
		slices.Sort(names)
	}
	return paths, err
}

// measureUsageAndIndexLinks returns the share's usage and rebuilds the link index. No commit may be
// in progress.
func (x *export) measureUsageAndIndexLinks(ctx context.Context) (*spaceTracker, error) {
	seen := seenFiles{}
	usage, err := measureUsage(ctx, x.root, seen)
	if err != nil {
		return nil, err
	}
	paths, err := x.findLinkPaths(ctx, seen)
	if err != nil {
		return nil, err
	}
	x.renameMu.Lock()
	defer x.renameMu.Unlock()
	x.links.paths = paths
	return usage, nil
}

// refreshLinks walks the share to find the hard links that other programs have made, unless the
// last walk is still valid.
func (x *export) refreshLinks(ctx context.Context) error {
	x.links.walkMu.Lock()
	defer x.links.walkMu.Unlock()
	start := time.Now()
	if start.Before(x.links.validUntil) {
		return nil
	}
	seen := seenFiles{}
	var found map[tree.ID][]string
	err := x.visitFiles(ctx, func(n *tree.Node) { seen.add(n) })
	if err == nil {
		found, err = x.findLinkPaths(ctx, seen)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return errKeepsChanging() // A directory was moved while the walk was deep inside it.
	} else if err != nil {
		return fmt.Errorf("find hard links: %w", err)
	}
	if err := x.mergeLinks(found); err != nil {
		return fmt.Errorf("verify hard links: %w", err)
	}
	x.links.validUntil = time.Now().Add(walkRestFactor * time.Since(start))
	return nil
}

// mergeLinks adds the result of a walk to the index. A walk misses or repeats names that clients
// move meanwhile, so the disk decides wherever the two differ.
func (x *export) mergeLinks(found map[tree.ID][]string) error {
	x.renameMu.Lock()
	for id, paths := range x.links.paths {
		if walked, ok := found[id]; !ok {
			found[id] = nil
		} else if slices.Equal(walked, paths) {
			delete(found, id)
		}
	}
	x.renameMu.Unlock()
	for id, paths := range found {
		x.renameMu.Lock()
		_, err := x.verifyLinks(id, paths...)
		x.renameMu.Unlock()
		if err != nil {
			return err
		}
	}
	return nil
}
