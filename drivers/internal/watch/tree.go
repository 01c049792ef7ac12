package watch

import (
	"context"
	"errors"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/tree"
)

// Tree is one watched directory tree. Its methods must not be called concurrently.
type Tree struct {
	watcher *Watcher
	events  events         // guarded by watcher.mu
	watches map[int32]bool // guarded by watcher.mu

	top    tree.ID
	failed error // why the tree cannot be watched
	// linked holds the files that have several names in the tree. The link count does not tell,
	// because it includes names elsewhere.
	linked     map[tree.ID]bool
	hasSpecial bool
}

// NewTree returns a tree that is watched from its first Poll on.
func (w *Watcher) NewTree() *Tree { return &Tree{watcher: w, watches: make(map[int32]bool)} }

// Changes is what has happened in a tree between two calls of Poll.
type Changes struct {
	// Scope includes every change. It is the whole tree if it would otherwise include only some
	// names of a hard-linked file.
	Scope *tree.Scope
	// Overwritten lists files whose contents or attributes were changed in place, and that were not
	// created, moved or replaced. It may be incomplete if Scope is the whole tree.
	Overwritten []*tree.Path
}

// Poll returns the changes in the directory top since the previous call. The first call reports the
// whole tree, as does the first call after an error or with another directory.
func (t *Tree) Poll(ctx context.Context, top *tree.Dir) (Changes, error) {
	if top.ID() != t.top {
		t.Close()
		t.top = top.ID()
	}
	seen := t.watcher.takeEvents(t)
	if t.failed != nil {
		return Changes{}, nil
	}
	changes := Changes{Scope: seen.changed}
	if seen.changed != nil {
		changes.Overwritten = slices.DeleteFunc(seen.written, seen.named.Covers)
	}
	err := t.scan(ctx, top, changes.Scope, seen.created)
	if errors.Is(err, errHardLink) {
		changes.Scope = nil
		err = t.scan(ctx, top, nil, nil)
	}
	if err != nil {
		t.Close()
		changes.Scope = nil
	}
	if errors.Is(err, errCannotWatch) {
		t.top, t.failed, err = top.ID(), err, nil
	}
	return changes, err
}

// Err returns why the tree is not watched, or nil. Poll then always reports the whole tree.
func (t *Tree) Err() error { return t.failed }

// MayHaveSpecialFiles reports whether the tree may contain sockets or devices.
func (t *Tree) MayHaveSpecialFiles() bool { return t.hasSpecial || t.failed != nil }

// Close stops watching the tree, until the next Poll.
func (t *Tree) Close() {
	t.watcher.unwatch(t)
	t.top, t.failed = tree.ID{}, nil
}

// errHardLink ends a scan of a part of the tree that has found a file with several names.
var errHardLink = errors.New("hard link")

// scan watches the directories in scope, which may be new or moved, and inspects the files.
func (t *Tree) scan(ctx context.Context, top *tree.Dir, scope, created *tree.Scope) error {
	s := &scanner{Tree: t, stack: []scannedDir{{&tree.Path{}, scope, created, true}}}
	if scope == nil {
		t.linked, t.hasSpecial, s.seen = make(map[tree.ID]bool), false, make(map[tree.ID]bool)
	}
	return tree.Walk(ctx, top, s)
}

// scanner is the tree.Visitor of a scan.
type scanner struct {
	*Tree
	stack   []scannedDir
	entered bool
	seen    map[tree.ID]bool // files with several links; nil unless the whole tree is scanned
}

type scannedDir struct {
	path           *tree.Path
	scope, created *tree.Scope
	hasCreated     bool // false if nothing below the directory was created
}

// List implements tree.Lister. It adds the watch first, so that no entry escapes both.
func (s *scanner) List(name string, dir *tree.Dir) ([]string, error) {
	d := s.stack[len(s.stack)-1]
	if s.entered {
		created, ok := d.created.Below(name)
		d.path, d.created, d.hasCreated = d.path.Below(name), created, d.hasCreated && ok
		d.scope, _ = d.scope.Below(name)
		s.stack = append(s.stack, d)
	}
	if s.entered = true; d.scope == nil {
		if err := s.watcher.watch(s.Tree, dir, d.path); err != nil {
			return nil, err
		}
	}
	return d.scope.List(dir)
}

// Visit implements tree.Visitor.
func (s *scanner) Visit(n *tree.Node) (into bool, err error) {
	switch n.Stat.Mode & unix.S_IFMT {
	case unix.S_IFDIR:
		return n.Stat.Dev == s.top.Device, nil
	case unix.S_IFSOCK, unix.S_IFCHR, unix.S_IFBLK:
		s.hasSpecial = true
	}
	id, d := tree.IDOf(&n.Stat), s.stack[len(s.stack)-1]
	_, isCreated := d.created.Below(n.Name)
	switch {
	case n.Stat.Nlink < 2:
	case s.seen == nil && (s.linked[id] || d.hasCreated && isCreated):
		return false, errHardLink
	case s.seen[id]:
		s.linked[id] = true
	case s.seen != nil:
		s.seen[id] = true
	}
	return false, nil
}

// Enter implements tree.Visitor.
func (*scanner) Enter(string, *tree.Dir, []string) error { return nil }

// Leave implements tree.Visitor.
func (s *scanner) Leave(*tree.Node) error {
	s.stack = s.stack[:len(s.stack)-1]
	return nil
}
