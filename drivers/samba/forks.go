package samba

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/tree"
)

const (
	// forksTag marks the root of a share whose resource forks are in files. Its value is forksCopied
	// once no fork is only in an extended attribute.
	forksTag    = "trusted.cairn.smb.forks"
	forksCopied = "copied"
	// forkPrefix starts the name of the AppleDouble file that has a file's resource fork.
	forkPrefix = "._"
	// forkAttribute is where streams_xattr stores a fork, followed by a zero byte.
	forkAttribute = "user.DosStream.AFP_Resource:$DATA"
)

// copyForks copies the resource forks below root from extended attributes to AppleDouble files. It
// can be interrupted and repeated at any point, and calls onWalk unless the copy is complete.
func copyForks(ctx context.Context, root string, onWalk func()) error {
	top, err := tree.Open(unix.AT_FDCWD, root+"/.")
	if err != nil {
		return err
	}
	defer top.Release()
	tags, err := tree.SomeAttributes(top.FD(), func(name string) bool { return name == forksTag })
	if err != nil || string(tags[forksTag]) == forksCopied {
		return err
	}
	onWalk()
	if err := setAttribute(top.FD(), forksTag, []byte("copying")); err != nil {
		return err
	}
	// A walk misses the files that clients move meanwhile. Clients add no further attributes.
	for {
		var c forkCopier
		if err := errors.Join(tree.Walk(ctx, top, &c), c.firstErr); err != nil {
			return err
		}
		if c.copied == 0 {
			break
		}
	}
	if err := unix.Syncfs(top.FD()); err != nil { // The tag must not reach the disk before the files.
		return fmt.Errorf("sync: %w", err)
	}
	return setAttribute(top.FD(), forksTag, []byte(forksCopied))
}

// forkCopier is a tree.Visitor. A fork that cannot be copied does not stop the walk.
type forkCopier struct {
	copied   int
	firstErr error
}

func (*forkCopier) Enter(string, *tree.Dir, []string) error { return nil }
func (*forkCopier) Leave(*tree.Node) error                  { return nil }

func (c *forkCopier) Visit(n *tree.Node) (into bool, _ error) {
	if tree.IsDir(&n.Stat) {
		return n.Name != ".zfs" || n.Path() != n.Name, nil
	}
	if !tree.IsFile(&n.Stat) || strings.HasPrefix(n.Name, forkPrefix) {
		return false, nil
	}
	if err := c.copyFork(n); err != nil && !errors.Is(err, unix.ENOENT) && c.firstErr == nil {
		c.firstErr = fmt.Errorf("resource fork of %s: %w", tree.Short(n.Path()), err)
	}
	return false, nil
}

// copyFork retains the attribute, because a client may rename the file during the copy. An existing
// AppleDouble file stays: it may be newer.
func (c *forkCopier) copyFork(n *tree.Node) error {
	file, err := tree.OpenFile(n.Dir.FD(), n.Name, unix.O_RDONLY, 0)
	if err != nil {
		return err
	}
	defer file.Close()
	attributes, err := tree.SomeAttributes(int(file.Fd()), func(name string) bool { return name == forkAttribute })
	fork := attributes[forkAttribute]
	if err != nil || len(fork) <= 1 {
		return err
	}
	if _, err := n.Dir.Lstat(forkPrefix + n.Name); !errors.Is(err, unix.ENOENT) {
		return err
	}
	fd, err := unix.Openat(n.Dir.FD(), ".", unix.O_TMPFILE|unix.O_WRONLY|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return fmt.Errorf("create: %w", err)
	}
	double := os.NewFile(uintptr(fd), forkPrefix+n.Name)
	defer double.Close()
	_, err = double.Write(encodeAppleDouble(fork[:len(fork)-1]))
	if err := errors.Join(err, double.Chown(int(n.Stat.Uid), int(n.Stat.Gid)), unix.Fchmod(fd, n.Stat.Mode&0o666), double.Sync()); err != nil {
		return err
	}
	switch err := unix.Linkat(unix.AT_FDCWD, fmt.Sprint("/proc/self/fd/", fd), n.Dir.FD(), double.Name(), unix.AT_SYMLINK_FOLLOW); {
	case err == nil:
		c.copied++
	case !errors.Is(err, unix.EEXIST):
		return fmt.Errorf("link: %w", err)
	}
	return nil
}

// encodeAppleDouble returns the file that Samba would write for a fork (source3/lib/adouble.c).
func encodeAppleDouble(fork []byte) []byte {
	const (
		finderInfoID, finderInfoAt, finderInfoSize = 9, 50, 32
		forkID, forkAt                             = 2, finderInfoAt + finderInfoSize
	)
	header := []byte("\x00\x05\x16\x07\x00\x02\x00\x00Netatalk        \x00\x02") // magic, version, filler, entries
	for _, word := range []uint32{forkID, forkAt, uint32(len(fork)), finderInfoID, finderInfoAt, finderInfoSize} {
		header = binary.BigEndian.AppendUint32(header, word)
	}
	return slices.Concat(header, make([]byte, finderInfoSize), fork)
}
