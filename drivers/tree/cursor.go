package tree

import (
	"fmt"
	"io/fs"

	"golang.org/x/sys/unix"
)

// maxOpenDirs is how many directories a Cursor keeps open in addition to the top.
const maxOpenDirs = 16

// Cursor is a position in a directory tree, with the path back to the top. It keeps only the
// nearest ancestors open. It reopens the others through "..", and verifies that they are the
// directories that it descended through.
type Cursor struct{ levels []level }

type level struct {
	id  ID
	dir *Dir // nil if the directory is not open
}

// NewCursor returns a cursor at top. The caller must still release its own reference to top.
func NewCursor(top *Dir) *Cursor { return &Cursor{levels: []level{{top.id, top.Hold()}}} }

// Dir returns the current directory, which is valid until the cursor moves.
func (c *Cursor) Dir() *Dir { return c.levels[len(c.levels)-1].dir }

// Depth returns how many levels the cursor is below the top.
func (c *Cursor) Depth() int { return len(c.levels) - 1 }

// Down moves the cursor into the named subdirectory.
func (c *Cursor) Down(name string) error {
	next, err := Open(c.Dir().fd, name)
	if err != nil {
		return err
	}
	c.levels = append(c.levels, level{next.id, next})
	if far := len(c.levels) - 1 - maxOpenDirs; far > 0 && c.levels[far].dir != nil {
		c.levels[far].dir.Release()
		c.levels[far].dir = nil
	}
	return nil
}

// Up moves the cursor to the parent directory. It returns fs.ErrNotExist if a directory was moved
// concurrently.
func (c *Cursor) Up() error {
	here := c.Dir()
	above := &c.levels[len(c.levels)-2]
	if above.dir == nil {
		parent, err := Open(here.fd, "..")
		if err != nil {
			return err
		}
		if parent.id != above.id {
			parent.Release()
			return fmt.Errorf("a directory was moved during the walk: %w", fs.ErrNotExist)
		}
		above.dir = parent
	}
	c.levels = c.levels[:len(c.levels)-1]
	here.Release()
	return nil
}

// Close releases the cursor's open directories.
func (c *Cursor) Close() {
	for _, l := range c.levels {
		if l.dir != nil {
			l.dir.Release()
		}
	}
	c.levels = nil
}

// IsDir reports whether st describes a directory.
func IsDir(st *unix.Stat_t) bool { return st.Mode&unix.S_IFMT == unix.S_IFDIR }

// IsFile reports whether st describes a regular file.
func IsFile(st *unix.Stat_t) bool { return st.Mode&unix.S_IFMT == unix.S_IFREG }
