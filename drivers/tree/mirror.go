package tree

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"

	"golang.org/x/sys/unix"
)

// Mirror makes one tree equal to another, and changes only the entries that differ. It replaces
// files and never writes to them, so the destination may share files with other trees.
type Mirror struct {
	// Do wraps each change to the file system.
	Do Do
	// Scope is the part in which the trees may differ. Unless Link is set, it must include all
	// names of a hard-linked file or none of them.
	Scope *Scope
	// Link makes the destination's files hard links to the source's. A file is copied only if the
	// kernel refuses another link to it. Without Link, the trees share no file afterwards.
	Link bool
	// Reflink is set if the file system can share blocks between files.
	Reflink bool
	// BeforeCopy, if set, can reject the copy of a file.
	BeforeCopy func(*unix.Stat_t) error
	// Changed, if set, collects the entries that Run changes, even if Run fails.
	Changed *Scope
}

// Run makes the directory to equal to from. It does not sync. It returns cairn.ErrInUse if another
// file system is mounted inside the source.
func (m Mirror) Run(ctx context.Context, from, to *Dir) error {
	run := newMirrorOp(ctx, m, from, to)
	defer run.at.Close()
	if err := Walk(ctx, from, run); err != nil {
		return err
	}
	return run.finishDir()
}

// mirrorOp is the state of one Mirror.Run call.
type mirrorOp struct {
	Mirror
	ctx     context.Context
	device  uint64
	to      *Dir
	at      *Cursor // current position in the destination
	current *mirroredDir
	copies  map[ID]mirroredFile // the copy of each source file that has several hard links
	kept    map[ID]bool         // destination files that already stand for a source file
	updater *Updater            // if set, compares and copies the regular files
}

func newMirrorOp(ctx context.Context, m Mirror, from, to *Dir) *mirrorOp {
	return &mirrorOp{Mirror: m, ctx: ctx, device: from.id.Device, to: to, at: NewCursor(to), copies: make(map[ID]mirroredFile), kept: make(map[ID]bool)}
}

type mirroredFile struct {
	id   ID
	path *Path
}

// mirroredDir is a directory that the walk is in.
type mirroredDir struct {
	parent     *mirroredDir
	path       *Path
	scope      *Scope
	stat       unix.Stat_t // of the source
	attributes map[string][]byte
	// isPrepared is set once the directory may be modified. changed is its part of Mirror.Changed.
	isPrepared bool
	changed    *Scope
}

// List implements Lister. It also moves into the destination's directory, which it creates if
// necessary.
func (m *mirrorOp) List(name string, dir *Dir) (names []string, err error) {
	next := &mirroredDir{parent: m.current, path: &Path{}, scope: m.Scope, changed: m.Changed}
	if m.current != nil {
		next.path, next.changed = m.current.path.Below(name), nil
		next.scope, _ = m.current.scope.Below(name)
		if old, err := m.at.Dir().Lstat(name); errors.Is(err, fs.ErrNotExist) || err == nil && !IsDir(&old) {
			next.scope, next.isPrepared = nil, true
			if err := m.replace(name, "make directory", func() error { return m.at.Dir().Mkdir(name) }); err != nil {
				return nil, err
			}
		}
		if err := m.at.Down(name); err != nil {
			return nil, err
		}
	}
	m.current = next
	if err := unix.Fstat(dir.fd, &next.stat); err != nil {
		return nil, fmt.Errorf("stat %s: %w", name, err)
	}
	if next.attributes, err = Attributes(dir.fd); err != nil {
		return nil, fmt.Errorf("extended attributes of %s: %w", name, err)
	}
	return next.scope.List(dir)
}

// Enter implements Visitor. It removes the entries that the source lacks.
func (m *mirrorOp) Enter(_ string, _ *Dir, names []string) error {
	old, err := m.current.scope.List(m.at.Dir())
	for _, name := range old {
		if _, exists := slices.BinarySearch(names, name); !exists {
			if err := m.remove(name); err != nil {
				return err
			}
		}
	}
	return err
}

// Leave implements Visitor.
func (m *mirrorOp) Leave(*Node) error {
	if err := m.finishDir(); err != nil {
		return err
	}
	m.current = m.current.parent
	return m.at.Up()
}

// Visit implements Visitor.
func (m *mirrorOp) Visit(n *Node) (into bool, err error) {
	if !IsDir(&n.Stat) {
		if err := m.mirrorFile(n); err != nil {
			return false, fmt.Errorf("%s: %w", Short(n.Path()), err)
		}
		return false, nil
	}
	if n.Stat.Dev != m.device {
		return false, mountPointError(n)
	}
	return true, nil
}

// mirrorFile links or copies an entry that is not a directory, unless the destination has it.
func (m *mirrorOp) mirrorFile(n *Node) error {
	old, err := m.at.Dir().Lstat(n.Name)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if first, seen := m.copies[IDOf(&n.Stat)]; seen {
		if IDOf(&old) == first.id {
			return nil
		}
		return m.replace(n.Name, "copy link", func() error { return linkToCopy(m.to, first.path, m.at.Dir(), n.Name) })
	}
	if !m.Link {
		return m.copyUnlessEqual(n, &old)
	}
	if IDOf(&old) == IDOf(&n.Stat) {
		return nil
	}
	err = m.replace(n.Name, "link file", func() error { return unix.Linkat(n.Dir.fd, n.Name, m.at.Dir().fd, n.Name, 0) })
	switch {
	case errors.Is(err, unix.ENOENT): // The file was removed during the walk.
		return nil
	// A file can have too many links, belong to another user (fs.protected_hardlinks), or be
	// immutable.
	case errors.Is(err, unix.EMLINK), errors.Is(err, unix.EPERM):
		return m.copyUnlessEqual(n, &unix.Stat_t{})
	}
	return err
}

// copyUnlessEqual copies a file unless old, the destination's entry, is a separate file with the
// same contents and attributes. old is zero if there is no such entry.
func (m *mirrorOp) copyUnlessEqual(n *Node, old *unix.Stat_t) (err error) {
	equal := IDOf(old) != IDOf(&n.Stat) && !m.kept[IDOf(old)] && hasSameStatus(old, &n.Stat) && old.Size == n.Stat.Size && old.Rdev == n.Stat.Rdev
	if equal {
		if equal, err = m.hasSameContents(n, old); err != nil {
			return err
		}
	}
	if !equal {
		if err := m.copy(n); err != nil {
			return err
		}
		if *old, err = m.at.Dir().Lstat(n.Name); err != nil {
			return err
		}
	}
	if old.Nlink > 1 {
		m.kept[IDOf(old)] = true
	}
	if n.Stat.Nlink > 1 {
		m.copies[IDOf(&n.Stat)] = mirroredFile{IDOf(old), m.current.path.Below(n.Name)}
	}
	return nil
}

func (m *mirrorOp) copy(n *Node) error {
	if !IsFile(&n.Stat) {
		return m.replace(n.Name, "copy special file", func() error { return copySpecial(n, m.at.Dir()) })
	}
	if m.updater != nil {
		return m.replace(n.Name, "copy file", func() error { return m.updater.copyFile(m.ctx, n, m.at.Dir()) })
	}
	if m.BeforeCopy != nil {
		if err := m.BeforeCopy(&n.Stat); err != nil {
			return err
		}
	}
	return m.replace(n.Name, "copy file", func() error { return copyFile(m.ctx, fileCopy{name: n.Name, from: n.Dir, to: m.at.Dir()}, m.Reflink) })
}

// hasSameContents compares two entries of the same name, type and size.
func (m *mirrorOp) hasSameContents(n *Node, copied *unix.Stat_t) (bool, error) {
	if n.Stat.Mode&unix.S_IFMT == unix.S_IFLNK {
		want, err := Readlink(n.Dir.fd, n.Name)
		got, gotErr := Readlink(m.at.Dir().fd, n.Name)
		return got == want, errors.Join(err, gotErr)
	}
	if !IsFile(&n.Stat) {
		want, err := n.Dir.readACL(n.Name)
		got, gotErr := m.at.Dir().readACL(n.Name)
		return bytes.Equal(got, want), errors.Join(err, gotErr)
	}
	if m.updater != nil {
		return m.updater.isCopyOf(copied, &n.Stat), nil
	}
	source, err := OpenFile(n.Dir.fd, n.Name, os.O_RDONLY, 0)
	if err != nil {
		return false, err
	}
	defer source.Close()
	old, err := OpenFile(m.at.Dir().fd, n.Name, os.O_RDONLY, 0)
	if err != nil {
		return false, err
	}
	defer old.Close()
	want, err := Attributes(int(source.Fd()))
	got, gotErr := Attributes(int(old.Fd()))
	if err != nil || gotErr != nil || !maps.EqualFunc(got, want, bytes.Equal) {
		return false, errors.Join(err, gotErr)
	}
	return SameData(m.ctx, source, old, n.Stat.Size)
}

// hasSameStatus compares the type, mode, modification time and, if a copy can preserve it, the
// owner.
func hasSameStatus(a, b *unix.Stat_t) bool {
	return a.Mode == b.Mode && a.Mtim == b.Mtim && (a.Uid == b.Uid && a.Gid == b.Gid || os.Geteuid() != 0)
}

// replace removes the named entry of the current directory, and creates another one in one step.
func (m *mirrorOp) replace(name, step string, create func() error) error {
	if err := m.remove(name); err != nil {
		return err
	}
	return m.Do(step, create)
}

func (m *mirrorOp) remove(name string) error {
	if err := m.prepareDir(); err != nil {
		return err
	}
	m.current.changed.Add(name)
	return Remove(m.ctx, m.at.Dir().fd, name, m.Do)
}

// prepareDir records the current directory as changed, and prepares it for changes.
func (m *mirrorOp) prepareDir() error {
	if m.current.isPrepared {
		return nil
	}
	m.current.isPrepared, m.current.changed = true, m.Changed.AddPath(m.current.path)
	return ResetDir(m.at.Dir(), IsPreservedXattr, m.Do)
}

// finishDir gives the current directory the attributes of its source.
func (m *mirrorOp) finishDir() error {
	d, fd := m.current, m.at.Dir().fd
	if !d.isPrepared {
		var st unix.Stat_t
		attributes, err := Attributes(fd)
		if err = errors.Join(err, unix.Fstat(fd, &st)); err != nil {
			return fmt.Errorf("directory %s: %w", Short(d.path.String()), err)
		}
		if hasSameStatus(&st, &d.stat) && maps.EqualFunc(attributes, d.attributes, bytes.Equal) {
			return nil
		}
		if err := m.prepareDir(); err != nil {
			return err
		}
	}
	return m.Do("finish directory", func() error {
		if err := SetAttributes(fd, &d.stat, d.attributes); err != nil {
			return fmt.Errorf("directory %s: %w", Short(d.path.String()), err)
		}
		return nil
	})
}
