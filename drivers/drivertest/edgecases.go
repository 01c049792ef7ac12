package drivertest

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// Stranger is implemented by Data that can also create edge cases, such as very deep paths,
// non-UTF-8 names and special files.
type Stranger interface {
	// FillStrange replaces the contents of root with edge case files, such as those with very long
	// paths.
	FillStrange(root string) error
}

// WithoutEdgeCases wraps data to hide its FillStrange method. The suite then skips the tests of
// edge case files, which take 15 minutes on an emulated CPU.
func WithoutEdgeCases(data Data) Data { return struct{ Data }{data} }

// FillStrange implements Stranger. It replaces the contents of root with edge case files, such as
// those with very long paths.
func (t Tree) FillStrange(root string) error {
	if err := t.removeContents(root); err != nil {
		return err
	}
	top, err := tree.Open(unix.AT_FDCWD, root)
	if err != nil {
		return err
	}
	defer top.Release()
	for what, fill := range map[string]func(*tree.Dir) error{
		"deep directory": func(top *tree.Dir) error { return createDeepPath(top, 50, 120) }, "odd names": createOddNames, "what is no file": createSpecialFiles, "holes": createSparseFiles, "links": createHardLinks, "attributes": createOddXattrs,
	} {
		if err := fill(top); err != nil {
			return fmt.Errorf("%s: %w", what, err)
		}
	}
	return t.setFixedTimes(root)
}

// createAndFillDir creates a subdirectory of top and calls fill with it.
func createAndFillDir(top *tree.Dir, name string, fill func(*tree.Dir) error) error {
	if err := unix.Mkdirat(top.FD(), name, 0o755); err != nil {
		return err
	}
	dir, err := tree.Open(top.FD(), name)
	if err != nil {
		return err
	}
	defer dir.Release()
	return fill(dir)
}

// oddNames are file names that are not valid text, resemble special names, or have the maximum
// length.
var oddNames = []string{
	"\xff\xfe not UTF-8", "two\nlines", "a=b", "a%3Db", "-rf", "~", "back\\slash", " ", "trailing ", "*", "tree", "cairn-dir-end", "...", ".cairn-replica",
	"caf\u00e9", "cafe\u0301", strings.Repeat("n", 255),
}

func createOddNames(top *tree.Dir) error {
	return createAndFillDir(top, "names", func(dir *tree.Dir) error {
		for i, name := range oddNames {
			if err := writeFile(dir, name, fmt.Sprint(i)); err != nil {
				return err
			}
			if err := unix.Symlinkat(name, dir.FD(), fmt.Sprintf("link %d", i)); err != nil {
				return err
			}
		}
		return createAndFillDir(dir, "\xff directory", func(dir *tree.Dir) error { return writeFile(dir, "file", "") })
	})
}

func createSpecialFiles(top *tree.Dir) error {
	return createAndFillDir(top, "nodes", func(dir *tree.Dir) error {
		return errors.Join(
			unix.Mknodat(dir.FD(), "S.agent", unix.S_IFSOCK|0o755, 0), unix.Mknodat(dir.FD(), "pipe", unix.S_IFIFO|0o622, 0),
			// Create an overlayfs whiteout, which is the only device node that unprivileged users
			// may create.
			unix.Mknodat(dir.FD(), "whiteout", unix.S_IFCHR|0o600, 0),
			// XFS limits link targets to 1,023 bytes.
			unix.Symlinkat(strings.Repeat("long/", 200), dir.FD(), "long link"),
		)
	})
}

func createSparseFiles(top *tree.Dir) error {
	return createAndFillDir(top, "holes", func(dir *tree.Dir) error {
		for name, at := range map[string][]int64{"none": {}, "begin": {0}, "end": {sparseFileSize - 5}, "some": {1 << 20, 5 << 20, 5<<20 + 70<<10}} {
			file, err := tree.OpenFile(dir.FD(), name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
			if err != nil {
				return err
			}
			err = file.Truncate(sparseFileSize)
			for _, start := range at {
				_, failed := file.WriteAt([]byte("data!"), start)
				err = errors.Join(err, failed)
			}
			if err := errors.Join(err, file.Close()); err != nil {
				return err
			}
		}
		return nil
	})
}

// sparseFileSize is the size of each sparse test file.
const sparseFileSize = 32 << 20

func createHardLinks(top *tree.Dir) error {
	return createAndFillDir(top, "links", func(dir *tree.Dir) error {
		return errors.Join(
			createAndFillDir(dir, "a", func(a *tree.Dir) error {
				return errors.Join(writeFile(a, "first", "linked"), unix.Linkat(a.FD(), "first", a.FD(), "second", 0))
			}),
			createAndFillDir(dir, "b", func(*tree.Dir) error { return unix.Linkat(dir.FD(), "a/first", dir.FD(), "b/third", 0) }),
			unix.Symlinkat("a", dir.FD(), "link"), unix.Linkat(dir.FD(), "link", dir.FD(), "link too", 0),
		)
	})
}

// createOddXattrs creates extended attributes with binary names and values, if the file system
// supports them.
func createOddXattrs(top *tree.Dir) error {
	return createAndFillDir(top, "attributes", func(dir *tree.Dir) error {
		if err := writeFile(dir, "file", "text"); err != nil {
			return err
		}
		file, err := tree.OpenFile(dir.FD(), "file", os.O_RDONLY, 0)
		if err != nil {
			return err
		}
		defer file.Close()
		for _, fd := range []int{dir.FD(), int(file.Fd())} {
			for name, value := range map[string]string{"user.a=b": "1", "user.a%3Db": "2", "user.none": "", "user.bytes": "\x00\xff\n", "user.\xff": "3"} {
				if err := unix.Fsetxattr(fd, name, []byte(value), 0); err != nil && !errors.Is(err, unix.ENOTSUP) {
					return fmt.Errorf("%q: %w", name, err)
				}
			}
		}
		return unix.Fchmod(int(file.Fd()), 0o6755)
	})
}

// createDeepPath creates nested directories with names of the given length, to produce a path
// longer than PATH_MAX.
func createDeepPath(top *tree.Dir, levels, length int) error {
	at := tree.NewCursor(top)
	defer at.Close()
	for level := range levels {
		name := fmt.Sprintf("%03d-%s", level, strings.Repeat("x", length-4))
		if err := unix.Mkdirat(at.Dir().FD(), name, 0o755); err != nil {
			return err
		}
		if err := at.Down(name); err != nil {
			return err
		}
		if err := writeFile(at.Dir(), "file", name); err != nil {
			return err
		}
	}
	return nil
}

func writeFile(in *tree.Dir, name, data string) error {
	file, err := tree.OpenFile(in.FD(), name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if err != nil {
		return err
	}
	if _, err := file.WriteString(data); err != nil {
		return err
	}
	return file.Close()
}

// testEdgeCaseData runs every supported operation on a replica that contains edge cases, and checks
// that the data is preserved.
func (c *poolCase) testEdgeCaseData() {
	filler, ok := c.h.Data.(Stranger)
	if !ok || c.h.Pretends {
		c.Skip("skipped clause: this storage cannot hold the edge case files")
	}
	root, err := c.s.Plant("theirs")
	c.must(err)
	c.must(filler.FillStrange(root))
	want := c.observePool().Prints["foreign/theirs"]
	c.runSupportedActions(adoptReplicaAction("r1", 1, "theirs"))
	if _, exists, err := statIfExists(c.ctx, c.p, "r1"); err != nil || !exists {
		c.must(err)
		c.runActions(createReplicaAction("r1", 1, gib))
		c.must(filler.FillStrange(c.mustStat("r1").Root))
	}
	c.runSupportedActions(snapshotAction("r1", 1, "s1"), writeTestDataAction("r1", "other"), revertAction("r1", 1, "s1"), cloneAction("r2", 1, "r1", "s1"))
	c.runSupportedActions(transferSnapshotAction("r1", "r3", 1, "s1", ""), snapshotAction("r1", 1, "s2"), transferSnapshotAction("r1", "r3", 1, "s2", "s1"))
	if reporter, ok := c.p.(drivers.UsageReporter); ok {
		if used, err := reporter.Usage(c.ctx, "r1"); err != nil || used == 0 {
			c.Errorf("usage: %d, %v", used, err)
		}
	}
	for name, sum := range c.observePool().Prints {
		wanted := want
		if strings.HasPrefix(name, "r3") && strings.Contains(c.mustStat("r3").LeftOut, "S.agent") {
			wanted = socketLine.ReplaceAllString(want, "")
		}
		if sum != wanted && name != "foreign/theirs" {
			c.Errorf("%s has changed:\n%s", name, diffFingerprints(sum, wanted))
		}
	}
	c.expectHolesPreserved()
	for _, object := range c.observePool().Objects {
		for _, snap := range object.Snapshots {
			c.runSupportedActions(deleteSnapshotAction(object.ID, 1, snap.ID))
		}
	}
	c.runSupportedActions(releaseReplicaAction("r1", 1, "ours"))
	for _, id := range []cairn.ReplicaID{"r1", "r2", "r3"} {
		c.runSupportedActions(deleteReplicaAction(id, 1))
	}
	if seen := c.observePool(); len(seen.Objects) > 0 || len(seen.Debris) > 0 {
		c.Errorf("objects remain after deleting everything:\n%s", seen)
	}
}

// socketLine matches the line of a socket in a fingerprint.
var socketLine = regexp.MustCompile(`(?m)^".*" 14[0-7]{4} .*\n`)

// diffFingerprints returns the lines that occur in only one of two fingerprints.
func diffFingerprints(got, want string) string {
	var b strings.Builder
	for mark, pair := range map[string][2]string{"+": {got, want}, "-": {want, got}} {
		for line := range strings.Lines(pair[0]) {
			if !strings.Contains(pair[1], line) {
				fmt.Fprintf(&b, "%s %.300s", mark, line)
			}
		}
	}
	return b.String()
}

// expectHolesPreserved checks that the sparse files are still sparse in every replica.
func (c *poolCase) expectHolesPreserved() {
	c.Helper()
	var st unix.Stat_t
	for _, object := range c.observePool().Objects {
		for _, name := range []string{"none", "begin", "end", "some"} {
			if err := unix.Lstat(filepath.Join(object.Root, "holes", name), &st); err != nil {
				c.Error(err)
			} else if st.Blocks*512 > sparseFileSize/8 {
				c.Errorf("%s: sparse file %q occupies %d bytes", object.ID, name, st.Blocks*512)
			}
		}
	}
}

// runSupportedActions runs the actions that the pool supports and skips the others.
func (c *poolCase) runSupportedActions(actions ...Action) {
	c.Helper()
	for _, action := range actions {
		if action.canRunOn(c.p) {
			c.runActions(action)
		}
	}
}
