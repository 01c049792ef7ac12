package sim

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/tree"
)

// node is one entry of a file tree, with all metadata that a copy preserves. Ownership is omitted,
// because setting it needs privileges.
type node struct {
	Path   string // path below the root; "" for the root itself
	Mode   uint32
	Mtime  [2]int64 // seconds, nanoseconds
	Target string   // target of a symbolic link
	Same   string   // path of an earlier hard link to the same file
	Linked bool     // whether the entry is a hard link to Same
	Size   int64    // size of a regular file
	Parts  []extent // data extents of a regular file, without its holes
	Attrs  [][2]string
}

type extent struct {
	At   int64
	Data []byte
}

// packTree reads a file tree into nodes, with each directory before its entries.
func packTree(root string, skip func(string) (skipped, mounted bool)) ([]node, error) {
	var nodes []node
	first := make(map[uint64]string)
	err := filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		skipped, mounted := skip(path)
		if mounted {
			nodes = append(nodes, node{Path: path[len(root):], Mode: unix.S_IFDIR | 0o755})
		}
		if skipped {
			return skipIfDirectory(entry)
		}
		var st unix.Stat_t
		if err := unix.Lstat(path, &st); err != nil {
			return err
		}
		n := node{Path: path[len(root):], Mode: st.Mode, Mtime: [2]int64{st.Mtim.Sec, st.Mtim.Nsec}}
		n.Same, n.Linked = first[st.Ino]
		first[st.Ino] = n.Path
		if !n.Linked {
			err = n.readContents(path)
		}
		nodes = append(nodes, n)
		return err
	})
	return nodes, err
}

func (n *node) readContents(path string) (err error) {
	switch n.Mode & unix.S_IFMT {
	case unix.S_IFREG:
		err = n.readExtents(path)
	case unix.S_IFLNK:
		n.Target, err = os.Readlink(path)
		return err
	case unix.S_IFDIR, unix.S_IFIFO:
	default:
		return notSimulatedError("%s, which is a device or a socket", path)
	}
	if err == nil {
		n.Attrs, err = readUserXattrs(path)
	}
	return err
}

func (n *node) readExtents(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	n.Size = info.Size()
	return tree.Extents(f, n.Size, func(start, end int64) error {
		data := make([]byte, end-start)
		if _, err := f.ReadAt(data, start); err != nil && err != io.EOF {
			return err
		}
		n.Parts = append(n.Parts, extent{start, data})
		return nil
	}, func() error { return nil })
}

func (n node) writeExtents(to string) error {
	f, err := os.OpenFile(to, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	err = f.Truncate(n.Size)
	for _, part := range n.Parts {
		if err == nil {
			_, err = f.WriteAt(part.Data, part.At)
		}
	}
	return errors.Join(err, f.Close())
}

// readUserXattrs returns a file's extended attributes in the user namespace, in listing order.
func readUserXattrs(path string) ([][2]string, error) {
	list := make([]byte, 4096)
	length, err := unix.Llistxattr(path, list)
	if errors.Is(err, unix.ENOTSUP) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	var attrs [][2]string
	for name := range strings.SplitSeq(string(list[:length]), "\x00") {
		if !strings.HasPrefix(name, "user.") {
			continue
		}
		value := make([]byte, 64<<10)
		n, err := unix.Lgetxattr(path, name, value)
		if err != nil {
			return nil, err
		}
		attrs = append(attrs, [2]string{name, string(value[:n])})
	}
	return attrs, nil
}

// unpackTree creates a file tree from nodes. root must not exist.
func unpackTree(nodes []node, root string) error {
	for _, n := range nodes {
		if err := n.createFileEntry(root); err != nil {
			return fmt.Errorf("sim: copy: %w", err)
		}
	}
	// Process the deepest entries first, because changing a directory's entries changes its mtime.
	for i := len(nodes) - 1; i >= 0; i-- {
		if err := nodes[i].applyFileMetadata(root + nodes[i].Path); err != nil {
			return fmt.Errorf("sim: copy: %w", err)
		}
	}
	return nil
}

func (n node) createFileEntry(root string) error {
	to := root + n.Path
	if n.Linked {
		return os.Link(root+n.Same, to)
	}
	switch n.Mode & unix.S_IFMT {
	case unix.S_IFDIR:
		return os.Mkdir(to, 0o700)
	case unix.S_IFLNK:
		return os.Symlink(n.Target, to)
	case unix.S_IFIFO:
		return unix.Mkfifo(to, 0o600)
	}
	return n.writeExtents(to)
}

// applyFileMetadata sets the extended attributes, mode and mtime of a copied file.
func (n node) applyFileMetadata(to string) error {
	for _, attr := range n.Attrs {
		if err := unix.Lsetxattr(to, attr[0], []byte(attr[1]), 0); err != nil {
			return err
		}
	}
	if n.Mode&unix.S_IFMT != unix.S_IFLNK {
		if err := unix.Chmod(to, n.Mode&0o7777); err != nil {
			return err
		}
	}
	mtime := unix.Timespec{Sec: n.Mtime[0], Nsec: n.Mtime[1]}
	return unix.UtimesNanoAt(unix.AT_FDCWD, to, []unix.Timespec{mtime, mtime}, unix.AT_SYMLINK_NOFOLLOW)
}

// copyTree copies a tree. to must not exist.
func copyTree(from, to string, skip func(string) (skipped, mounted bool)) error {
	nodes, err := packTree(from, skip)
	if err != nil {
		return fmt.Errorf("sim: copy: %w", err)
	}
	return unpackTree(nodes, to)
}

// removeTree removes a tree, including directories without access permission. It succeeds if root
// does not exist.
func removeTree(root string) error {
	err := filepath.WalkDir(root, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.IsDir() {
			return os.Chmod(path, 0o700)
		}
		return err
	})
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return os.RemoveAll(root)
}

// skipNothing is a skip function that includes every path.
func skipNothing(string) (skipped, mounted bool) { return false, false }

func skipIfDirectory(entry fs.DirEntry) error {
	if entry.IsDir() {
		return fs.SkipDir
	}
	return nil
}
