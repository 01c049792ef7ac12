package archive

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"maps"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/tree"
)

// diffHandler receives the results of a comparison in walk order, parents before children.
type diffHandler interface {
	// onDirectory is called for every directory, including the top. dir is the open directory.
	onDirectory(at *tree.Path, dir *tree.Dir, st *unix.Stat_t, same bool) error
	// onRemoved is called for an entry that exists in the base but not in the tree.
	onRemoved(at *tree.Path) error
	// onFile is called for each changed entry that is neither a directory nor a socket. The
	// argument named "first" is the path of the file's first hard link in walk order. If the old
	// tree has a regular file of the same name, "before" is that file's directory; otherwise it is
	// nil.
	onFile(n *tree.Node, at, first *tree.Path, before *tree.Dir) error
	// onMoved is called instead of onFile for a file that the base has at the path old.
	onMoved(at, old *tree.Path) error
	// onSocket is called for every socket, changed or not. Sockets have their own callback because
	// most stream formats omit them: a socket is useless without the program that listens on it.
	onSocket(n *tree.Node, at, first *tree.Path, same bool) error
}

// Diff is a pair of directory trees to compare: the new tree (Tree) and an older version (Base)
// that the receiver already has.
type Diff struct {
	Tree *tree.Dir
	Base *tree.Dir // nil for a full stream
	// Unchanged reports whether a file certainly has the same contents and attributes as the base's
	// file of the same name. If it is nil or returns false, both files are read and compared.
	Unchanged func(n *tree.Node, before *unix.Stat_t) bool
	// Scope is the part in which the trees may differ. It must include all names of a hard-linked
	// file that has a new name. Streams of an older format than Partial ignore it.
	Scope *tree.Scope
	// DistrustBase is set if the files of Base may differ from the receiver's. All files are then
	// sent in full.
	DistrustBase bool
}

// UnchangedSince returns a function for Diff.Unchanged that compares inode numbers, change times
// and sizes. Both trees must be snapshots of one file system, and baseTime is when the older one
// was taken. A file written just before baseTime counts as possibly changed, because a later write
// could have the same timestamp.
func UnchangedSince(baseTime time.Time) func(n *tree.Node, before *unix.Stat_t) bool {
	baseTime = baseTime.Add(-tree.ClockTick)
	return func(n *tree.Node, before *unix.Stat_t) bool {
		now := &n.Stat
		return now.Ino == before.Ino && now.Ctim == before.Ctim && now.Size == before.Size && time.Unix(now.Ctim.Unix()).Before(baseTime)
	}
}

// comparison walks a tree and its base in parallel.
type comparison struct {
	ctx       context.Context
	handler   diffHandler
	unchanged func(n *tree.Node, before *unix.Stat_t) bool
	distrust  bool
	version   int
	device    uint64 // device of the tree; other mounts and subvolumes inside it are skipped

	base         *tree.Cursor // position in the base; nil if there is no base
	missingDepth int          // how many directories on the current path are missing from the base tree
	current      *tree.Path
	scopes       []*tree.Scope // the scope of each directory on the current path
	next         unix.Stat_t
	// firsts maps each hard-linked file in the new tree to the first path at which the walk found
	// it. oldFirsts does the same for the old tree. The two paths are identical if a file's links
	// have not changed.
	firsts, oldFirsts map[tree.ID]*tree.Path
	// movable returns the result of movableFiles. It is nil if the stream cannot refer to them.
	movable func() (map[tree.ID]*tree.Path, error)
}

// compare reports to handler the differences that the given stream version can represent.
func (d Diff) compare(ctx context.Context, version int, handler diffHandler) error {
	c := &comparison{
		ctx: ctx, handler: handler, version: version, device: d.Tree.ID().Device, unchanged: d.Unchanged, distrust: d.DistrustBase, scopes: []*tree.Scope{nil},
		firsts: make(map[tree.ID]*tree.Path), oldFirsts: make(map[tree.ID]*tree.Path),
	}
	if d.Base != nil {
		c.base = tree.NewCursor(d.Base)
		defer c.base.Close()
		if version >= Partial && !d.DistrustBase {
			c.scopes[0] = d.Scope
			c.movable = sync.OnceValues(func() (map[tree.ID]*tree.Path, error) { return movableFiles(ctx, d.Base, d.Scope) })
		}
	}
	if err := unix.Fstat(d.Tree.FD(), &c.next); err != nil {
		return &fs.PathError{Op: "stat", Path: ".", Err: err}
	}
	return tree.Walk(ctx, d.Tree, c)
}

// Visit implements tree.Visitor.
func (c *comparison) Visit(n *tree.Node) (into bool, err error) {
	if tree.IsDir(&n.Stat) {
		c.next = n.Stat
		return n.Stat.Dev == c.device, nil
	}
	at := c.current.Below(n.Name)
	first := firstHardLink(c.firsts, &n.Stat, at)
	same, err := c.isEntryUnchanged(n, at, first)
	switch {
	case err != nil:
		return false, err
	case n.Stat.Mode&unix.S_IFMT == unix.S_IFSOCK:
		return false, c.handler.onSocket(n, at, first, same)
	case same:
		return false, nil
	}
	if c.movable != nil && first == at && n.Stat.Nlink > 1 {
		if movable, err := c.movable(); err != nil {
			return false, err
		} else if old := movable[tree.IDOf(&n.Stat)]; old != nil {
			return false, c.handler.onMoved(at, old)
		}
	}
	before, err := c.baseDirContainingFile(n)
	if err != nil {
		return false, err
	}
	return false, c.handler.onFile(n, at, first, before)
}

// baseDirContainingFile looks for a regular file with n's name at the same place in the old (base)
// tree. It returns that file's directory, or nil if there is no such file.
func (c *comparison) baseDirContainingFile(n *tree.Node) (*tree.Dir, error) {
	if c.base == nil || c.missingDepth > 0 || c.distrust || !tree.IsFile(&n.Stat) {
		return nil, nil
	}
	st, err := c.base.Dir().Lstat(n.Name)
	if errors.Is(err, fs.ErrNotExist) || err == nil && !tree.IsFile(&st) {
		return nil, nil
	}
	return c.base.Dir(), err
}

func firstHardLink(firsts map[tree.ID]*tree.Path, st *unix.Stat_t, at *tree.Path) *tree.Path {
	if st.Nlink < 2 {
		return at
	}
	if first, seen := firsts[tree.IDOf(st)]; seen {
		return first
	}
	firsts[tree.IDOf(st)] = at
	return at
}

// isEntryUnchanged reports whether a non-directory entry certainly has the same name, attributes
// and contents in the old tree.
func (c *comparison) isEntryUnchanged(n *tree.Node, at, first *tree.Path) (bool, error) {
	if c.base == nil || c.missingDepth > 0 || c.distrust {
		return false, nil
	}
	before, err := c.base.Dir().Lstat(n.Name)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	if !hasSameModeAndOwner(&n.Stat, &before) || n.Stat.Mtim != before.Mtim || firstHardLink(c.oldFirsts, &before, at) != first {
		return false, nil
	}
	switch n.Stat.Mode & unix.S_IFMT {
	case unix.S_IFREG:
		return c.isFileUnchanged(n, &before)
	case unix.S_IFLNK:
		now, err := tree.Readlink(n.Dir.FD(), n.Name)
		if err != nil {
			return false, err
		}
		then, err := tree.Readlink(c.base.Dir().FD(), n.Name)
		return now == then, err
	}
	return n.Stat.Rdev == before.Rdev, nil
}

func hasSameModeAndOwner(a, b *unix.Stat_t) bool {
	return a.Mode == b.Mode && a.Uid == b.Uid && a.Gid == b.Gid
}

// isFileUnchanged compares the attributes and contents of a regular file with those of the base's
// file.
func (c *comparison) isFileUnchanged(n *tree.Node, before *unix.Stat_t) (bool, error) {
	if n.Stat.Size != before.Size {
		return false, nil
	}
	if tree.IDOf(&n.Stat) == tree.IDOf(before) || c.unchanged != nil && c.unchanged(n, before) {
		return true, nil
	}
	x, err := tree.OpenFile(n.Dir.FD(), n.Name, os.O_RDONLY, 0)
	if err != nil {
		return false, err
	}
	defer x.Close()
	y, err := tree.OpenFile(c.base.Dir().FD(), n.Name, os.O_RDONLY, 0)
	if err != nil {
		return false, err
	}
	defer y.Close()
	if same, err := c.hasSameXattrs(int(x.Fd()), int(y.Fd())); err != nil || !same {
		return false, err
	}
	return tree.SameData(c.ctx, x, y, n.Stat.Size)
}

func (c *comparison) hasSameXattrs(a, b int) (bool, error) {
	x, err := readXattrs(a, c.version)
	if err != nil {
		return false, err
	}
	y, err := readXattrs(b, c.version)
	return maps.EqualFunc(x, y, bytes.Equal), err
}

// readXattrs returns the extended attributes that the given stream version transfers.
func readXattrs(fd, version int) (map[string][]byte, error) {
	return tree.SomeAttributes(fd, func(name string) bool { return isTransferredXattr(name, version) })
}

func isTransferredXattr(name string, version int) bool {
	return version == Exact || tree.IsPreservedXattr(name)
}

// List implements tree.Lister. It also moves into the base's directory.
func (c *comparison) List(name string, dir *tree.Dir) ([]string, error) {
	if c.current == nil {
		c.current = &tree.Path{}
		return c.scope().List(dir)
	}
	c.current = c.current.Below(name)
	if err := c.descendInBase(name); err != nil {
		return nil, err
	}
	below, _ := c.scope().Below(name)
	if c.missingDepth > 0 {
		below = nil
	}
	c.scopes = append(c.scopes, below)
	return below.List(dir)
}

// scope returns the scope of the current directory.
func (c *comparison) scope() *tree.Scope { return c.scopes[len(c.scopes)-1] }

// Enter implements tree.Visitor.
func (c *comparison) Enter(_ string, dir *tree.Dir, names []string) error {
	if c.base == nil || c.missingDepth > 0 {
		return c.handler.onDirectory(c.current, dir, &c.next, false)
	}
	var before unix.Stat_t
	if err := unix.Fstat(c.base.Dir().FD(), &before); err != nil {
		return err
	}
	same, err := c.hasSameXattrs(dir.FD(), c.base.Dir().FD())
	if err != nil {
		return err
	}
	same = same && hasSameModeAndOwner(&c.next, &before) && c.next.Mtim == before.Mtim
	if err := c.handler.onDirectory(c.current, dir, &c.next, same); err != nil {
		return err
	}
	return c.reportRemoved(names)
}

// descendInBase moves the base's cursor into the named directory, if the base has it.
func (c *comparison) descendInBase(name string) error {
	switch {
	case c.base == nil:
		return nil
	case c.missingDepth > 0:
		c.missingDepth++
		return nil
	}
	before, err := c.base.Dir().Lstat(name)
	if errors.Is(err, fs.ErrNotExist) || err == nil && !tree.IsDir(&before) {
		c.missingDepth = 1
		return nil
	} else if err != nil {
		return err
	}
	return c.base.Down(name)
}

// reportRemoved reports the entries of the base's current directory that are not in names, which
// must be sorted.
func (c *comparison) reportRemoved(names []string) error {
	before, err := c.scope().List(c.base.Dir())
	if err != nil {
		return err
	}
	for _, name := range before {
		for len(names) > 0 && names[0] < name {
			names = names[1:]
		}
		if len(names) > 0 && names[0] == name {
			continue
		}
		if err := c.handler.onRemoved(c.current.Below(name)); err != nil {
			return err
		}
	}
	return nil
}

// Leave implements tree.Visitor.
func (c *comparison) Leave(*tree.Node) error {
	c.current, c.scopes = c.current.Above, c.scopes[:len(c.scopes)-1]
	switch {
	case c.base == nil:
		return nil
	case c.missingDepth > 0:
		c.missingDepth--
		return nil
	}
	return c.base.Up()
}
