package drivertest

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/tree"
)

// Tree implements Data for directories. It creates every kind of entry that a copy must preserve
// and that needs no privileges.
type Tree struct {
	// Except names an entry in each root that belongs to the file system and is ignored, such as
	// .zfs. It may be empty.
	Except string
	// Deep, if set, is the seed for which Fill also creates a path longer than PATH_MAX.
	Deep string
}

// Fill implements Data.
func (t Tree) Fill(root, seed string) error {
	if err := t.removeContents(root); err != nil {
		return err
	}
	for _, dir := range []string{"sub", "sub/empty", "closed"} {
		if err := os.Mkdir(filepath.Join(root, dir), 0o755); err != nil {
			return err
		}
	}
	for name, data := range map[string]string{
		"plain": seed, "empty": "", "sub/script": "#!/bin/sh\n" + seed, "closed/kept": seed + " closed",
		"sub/big": strings.Repeat(seed+"\n", 5_000), "two names": seed + " linked",
	} {
		if err := os.WriteFile(filepath.Join(root, name), []byte(data), 0o644); err != nil {
			return err
		}
	}
	if err := createSpecialEntries(root, seed); err != nil {
		return err
	}
	for name, mode := range map[string]fs.FileMode{"sub/script": 0o755, "plain": 0o640, "closed/kept": 0o400, "closed": 0o500} {
		if err := os.Chmod(filepath.Join(root, name), mode); err != nil {
			return err
		}
	}
	if t.Deep != "" && seed == t.Deep {
		top, err := tree.Open(unix.AT_FDCWD, root)
		if err != nil {
			return err
		}
		defer top.Release()
		if err := createDeepPath(top, 17, 250); err != nil {
			return err
		}
	}
	return t.setFixedTimes(root)
}

// setFixedTimes sets the timestamps of all entries except symbolic links to one fixed time.
func (t Tree) setFixedTimes(root string) error {
	then := []unix.Timespec{{Sec: 1_700_000_000, Nsec: 123_456_789}, {Sec: 1_700_000_000, Nsec: 123_456_789}}
	return t.walkEntries(root, func(n *tree.Node) error {
		if n.Stat.Mode&unix.S_IFMT == unix.S_IFLNK {
			return nil
		}
		return unix.UtimesNanoAt(n.Dir.FD(), n.Name, then, 0)
	})
}

// createSpecialEntries creates a hard link, a symbolic link, a sparse file, a FIFO and, if
// supported, a user xattr.
func createSpecialEntries(root, seed string) error {
	at := func(name string) string { return filepath.Join(root, name) }
	if err := os.Link(at("two names"), at("sub/second name")); err != nil {
		return err
	}
	if err := os.Symlink("../nowhere/"+seed, at("sub/dangling")); err != nil {
		return err
	}
	if err := unix.Mkfifo(at("pipe"), 0o600); err != nil {
		return err
	}
	hole, err := os.Create(at("hole"))
	if err != nil {
		return err
	}
	_, err = hole.WriteAt([]byte(seed), 128<<10)
	if err := errors.Join(err, hole.Truncate(256<<10), hole.Close()); err != nil {
		return err
	}
	if err := unix.Setxattr(at("plain"), "user.seed", []byte(seed), 0); err != nil && !errors.Is(err, unix.ENOTSUP) {
		return err
	}
	return nil
}

// walkEntries calls visit for the root and for every entry below it except t.Except.
func (t Tree) walkEntries(root string, visit func(n *tree.Node) error) error {
	top, err := tree.Open(unix.AT_FDCWD, root)
	if err != nil {
		return err
	}
	defer top.Release()
	self := &tree.Node{Dir: top, Name: "."}
	if self.Stat, err = top.Lstat("."); err != nil {
		return err
	}
	if err := visit(self); err != nil {
		return err
	}
	return tree.Walk(context.Background(), top, filteringVisitor{t.Except, visit})
}

// filteringVisitor is a tree.Visitor that skips the entry named except.
type filteringVisitor struct {
	except string
	visit  func(n *tree.Node) error
}

func (c filteringVisitor) Visit(n *tree.Node) (into bool, err error) {
	if n.Path() == c.except {
		return false, nil
	}
	return tree.IsDir(&n.Stat), c.visit(n)
}

func (filteringVisitor) Enter(string, *tree.Dir, []string) error { return nil }

func (filteringVisitor) Leave(*tree.Node) error { return nil }

// removeContents empties a directory, including the read-only subdirectories that Fill creates.
func (t Tree) removeContents(root string) error {
	top, err := tree.Open(unix.AT_FDCWD, root)
	if err != nil {
		return err
	}
	defer top.Release()
	names, err := top.Names()
	if err != nil {
		return err
	}
	for _, name := range names {
		if name == t.Except {
			continue
		}
		if err := tree.Remove(context.Background(), top.FD(), name, tree.DoAlways); err != nil {
			return err
		}
	}
	return nil
}

// Fingerprint implements Data. It covers names, types, modes, sizes, contents, link targets, hard
// links, user xattrs, and nanosecond modification times except those of symbolic links. The time of
// an empty root is ignored, because it depends on when Create ran.
func (t Tree) Fingerprint(root string) (string, error) {
	var b strings.Builder
	names := make(map[uint64]string)
	err := t.walkEntries(root, func(n *tree.Node) error {
		name := ""
		if len(names) > 0 {
			name = "/" + n.Path()
		}
		fmt.Fprintf(&b, "%q %o", name, n.Stat.Mode)
		if first, seen := names[n.Stat.Ino]; seen {
			fmt.Fprintf(&b, " is %q\n", first)
			return nil
		}
		names[n.Stat.Ino] = name
		line, err := fingerprintEntry(n)
		fmt.Fprintln(&b, line)
		return err
	})
	if len(names) == 1 {
		return "nothing", err
	}
	return b.String(), err
}

func fingerprintEntry(n *tree.Node) (string, error) {
	mtime := fmt.Sprintf(" %d.%09d", n.Stat.Mtim.Sec, n.Stat.Mtim.Nsec)
	switch n.Stat.Mode & unix.S_IFMT {
	case unix.S_IFLNK:
		target, err := tree.Readlink(n.Dir.FD(), n.Name)
		return fmt.Sprintf(" -> %q", target), err
	case unix.S_IFREG, unix.S_IFDIR:
		file, err := tree.OpenFile(n.Dir.FD(), n.Name, os.O_RDONLY, 0)
		if err != nil {
			return "", err
		}
		defer file.Close()
		attributes, err := tree.Attributes(int(file.Fd()))
		if err != nil {
			return "", err
		}
		for _, name := range slices.Sorted(maps.Keys(attributes)) {
			mtime += fmt.Sprintf(" %q=%q", name, attributes[name])
		}
		if tree.IsDir(&n.Stat) {
			return mtime, nil
		}
		sum := sha256.New()
		if n.Stat.Size == sparseFileSize {
			err = writeNonZeroChunks(sum, file)
		} else {
			_, err = io.Copy(sum, file)
		}
		return fmt.Sprintf("%s %d %x", mtime, n.Stat.Size, sum.Sum(nil)), err
	}
	return mtime, nil
}

// writeNonZeroChunks writes each chunk of file that is not zero to w, after its offset. The output
// depends only on the contents. It skips holes, which add up to gigabytes in the test of edge cases.
func writeNonZeroChunks(w io.Writer, file *os.File) error {
	const chunkSize = 16 << 10
	for offset := int64(0); ; offset += chunkSize {
		data, err := file.Seek(offset, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			return nil
		} else if err != nil {
			return err
		}
		offset = data - data%chunkSize
		var chunk [chunkSize]byte
		if _, err := file.ReadAt(chunk[:], offset); err != nil {
			return err
		}
		if chunk != [chunkSize]byte{} {
			fmt.Fprintf(w, "%d:%s", offset, chunk[:])
		}
	}
}

// shortHash abbreviates a fingerprint for failure messages.
func shortHash(fingerprint string) string {
	return fmt.Sprintf("%.8x", sha256.Sum256([]byte(fingerprint)))
}
