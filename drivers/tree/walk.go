package tree

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"

	"golang.org/x/sys/unix"
)

// Node is a directory entry that a walk has reached.
type Node struct {
	// Dir is the parent directory. It stays open until the callback that received the Node returns.
	Dir  *Dir
	Name string
	// Stat is the entry's status. It is set only in calls of Visit.
	Stat unix.Stat_t
	walk *walker
}

// Path returns the node's path relative to the top of the tree. It can be very long; see
// PathLength.
func (n *Node) Path() string {
	var b strings.Builder
	b.Grow(n.PathLength())
	for _, f := range n.walk.frames[1:] {
		b.WriteString(f.name)
		b.WriteByte('/')
	}
	b.WriteString(n.Name)
	return b.String()
}

// PathLength returns the length of Path without building the string.
func (n *Node) PathLength() int { return n.walk.length + len(n.Name) }

// Visitor receives the callbacks of Walk.
type Visitor interface {
	// Visit is called for each entry below the top, in name order. It returns whether to descend
	// into the entry, which must then be a directory.
	Visit(n *Node) (into bool, err error)
	// Enter is called for each directory that the walk descends into, starting with the top. names
	// lists its entries, and dir is open until Leave.
	Enter(name string, dir *Dir, names []string) error
	// Leave is called after all entries of a directory below the top have been visited. The walk is
	// then back in the parent directory.
	Leave(n *Node) error
}

// Lister is implemented by a Visitor that visits only some entries, or must act before a directory
// is read.
type Lister interface {
	// List is called before Enter, and returns the sorted names to visit in the directory.
	List(name string, dir *Dir) ([]string, error)
}

// walker is the state of one Walk call. frames has one element per directory from the top to the
// current one.
type walker struct {
	at      *Cursor
	visitor Visitor
	frames  []frame
	length  int // length of the current directory's path, including the final slash
}

type frame struct {
	name  string
	names []string // entries that remain to be visited
}

// Walk visits all entries below top, depth first. It skips entries that are removed before it
// reaches them.
func Walk(ctx context.Context, top *Dir, v Visitor) error {
	w := &walker{at: NewCursor(top), visitor: v}
	defer w.at.Close()
	if err := w.enterDir(""); err != nil {
		return err
	}
	for {
		if err := ctx.Err(); err != nil {
			return err
		}
		here := &w.frames[len(w.frames)-1]
		var err error
		switch {
		case len(here.names) > 0:
			name := here.names[0]
			here.names = here.names[1:]
			err = w.visitEntry(name)
		case len(w.frames) == 1:
			return nil
		default:
			err = w.leaveDir(here.name)
		}
		if err != nil {
			return err
		}
	}
}

func (w *walker) visitEntry(name string) (err error) {
	n := &Node{Dir: w.at.Dir(), Name: name, walk: w}
	if n.Stat, err = n.Dir.Lstat(name); errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	into, err := w.visitor.Visit(n)
	if err != nil || !into {
		return err
	}
	if err := w.at.Down(name); errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return fmt.Errorf("%s: %w", Short(n.Path()), err)
	}
	w.length += len(name) + 1
	return w.enterDir(name)
}

func (w *walker) enterDir(name string) (err error) {
	var names []string
	if lister, ok := w.visitor.(Lister); ok {
		names, err = lister.List(name, w.at.Dir())
	} else {
		names, err = w.at.Dir().Names()
	}
	if err != nil {
		return err
	}
	w.frames = append(w.frames, frame{name, names})
	return w.visitor.Enter(name, w.at.Dir(), names)
}

func (w *walker) leaveDir(name string) error {
	if err := w.at.Up(); err != nil {
		return err
	}
	w.frames = w.frames[:len(w.frames)-1]
	w.length -= len(name) + 1
	return w.visitor.Leave(&Node{Dir: w.at.Dir(), Name: name, walk: w})
}

// Each adapts a function to a Visitor that descends into every directory.
type Each func(n *Node) error

// Visit implements Visitor.
func (e Each) Visit(n *Node) (into bool, err error) { return IsDir(&n.Stat), e(n) }

// Enter implements Visitor.
func (Each) Enter(string, *Dir, []string) error { return nil }

// Leave implements Visitor.
func (Each) Leave(*Node) error { return nil }
