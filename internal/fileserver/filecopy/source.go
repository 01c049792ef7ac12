package filecopy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tree"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Snapshot is the Source for a mounted snapshot.
type Snapshot struct {
	Root *tree.Dir
	// Check returns an error if the snapshot is being deleted, after which a pool may reuse its files.
	Check func() error
}

// Stat implements Source.
func (s Snapshot) Stat(_ context.Context, at string) (e *pb.FileEntry, err error) {
	err = withParent(s.Root, at, func(dir *tree.Dir, name string) error {
		e, err = describeName(dir, name, nil)
		return err
	})
	switch {
	case errors.Is(err, unix.ENOENT), errors.Is(err, unix.ENOTDIR), errors.Is(err, unix.ELOOP), errors.Is(err, unix.ENAMETOOLONG):
		return nil, fmt.Errorf("path %s: is not in the snapshot: %w", tree.Short(at), cairn.ErrNotFound)
	case err != nil:
		return nil, fmt.Errorf("path %s: %s", tree.Short(at), describeError(err))
	}
	return e, nil
}

// Walk implements Source.
func (s Snapshot) Walk(ctx context.Context, at string, visit func(*pb.FileEntry, io.Reader) error) error {
	return withParent(s.Root, at, func(dir *tree.Dir, name string) error {
		return walk(ctx, dir, name, func(dir *tree.Dir, name, below string) (bool, error) {
			if at == "" && below == zfsControlDir {
				return false, nil
			}
			e, err := describeName(dir, name, nil)
			if err := s.Check(); err != nil {
				return false, err
			}
			if err != nil {
				return false, fmt.Errorf("path %s: %s", tree.Short(path.Join(at, below)), describeError(err))
			}
			e.Path = []byte(below)
			data := &fileReader{dir: dir, name: name, entry: e, check: s.Check}
			defer data.close()
			return isDir(e), visit(e, data)
		})
	})
}

// withParent calls use with the open directory of a path, and its last name.
func withParent(root *tree.Dir, at string, use func(dir *tree.Dir, name string) error) error {
	names, err := SplitPath(at)
	if err != nil {
		return err
	}
	if len(names) == 0 {
		return use(root, ".")
	}
	dir, err := root.Reach(names[:len(names)-1])
	if err != nil {
		return err
	}
	defer dir.Release()
	return use(dir, names[len(names)-1])
}

// walker is a tree.Visitor. It returns whether to descend into the entry.
type walker func(dir *tree.Dir, name, path string) (bool, error)

func (v walker) Visit(n *tree.Node) (bool, error)      { return v(n.Dir, n.Name, n.Path()) }
func (walker) Enter(string, *tree.Dir, []string) error { return nil }
func (walker) Leave(*tree.Node) error                  { return nil }

// walk visits an entry of dir, with the path "", and then everything below it.
func walk(ctx context.Context, dir *tree.Dir, name string, visit walker) error {
	if into, err := visit(dir, name, ""); err != nil || !into {
		return err
	}
	top, err := tree.Open(dir.FD(), name)
	if err != nil {
		return err
	}
	defer top.Release()
	return tree.Walk(ctx, top, visit)
}

// describeName returns an entry of dir. If it is a file or directory, amend can add to it.
func describeName(dir *tree.Dir, name string, amend func(fd int, e *pb.FileEntry) error) (*pb.FileEntry, error) {
	st, err := dir.Lstat(name)
	if err != nil {
		return nil, err
	}
	e := newEntry(&st)
	if isLink(e) {
		target, err := tree.Readlink(dir.FD(), name)
		e.LinkTarget = []byte(target)
		return e, err
	}
	if !isFile(e) && !isDir(e) {
		return e, nil
	}
	fd, err := openExisting(dir, name, st.Mode)
	if err != nil {
		return nil, err
	}
	defer unix.Close(fd)
	if e, err = describeOpen(fd, isCopiedAttribute); err != nil || amend == nil {
		return e, err
	}
	return e, amend(fd, e)
}

// fileReader opens a file on demand. It returns io.EOF only if the file still matches its entry.
type fileReader struct {
	dir   *tree.Dir
	name  string
	entry *pb.FileEntry
	check func() error
	file  *os.File
}

func (r *fileReader) Read(p []byte) (int, error) {
	if r.file == nil {
		fd, err := openExisting(r.dir, r.name, unix.S_IFREG)
		if err != nil {
			return 0, err
		}
		r.file = os.NewFile(uintptr(fd), r.name)
	}
	n, err := r.file.Read(p)
	if err != io.EOF {
		return n, err
	}
	var st unix.Stat_t
	if err := errors.Join(unix.Fstat(int(r.file.Fd()), &st), r.check()); err != nil {
		return n, err
	}
	if st.Size != r.entry.GetSize() || st.Mtim != statOf(r.entry).Mtim {
		return n, errChanged
	}
	return n, io.EOF
}

func (r *fileReader) close() {
	if r.file != nil {
		r.file.Close()
	}
}
