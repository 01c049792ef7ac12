package tree_test

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/tree"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func mustOpenDir(t *testing.T, path string) *tree.Dir {
	t.Helper()
	dir, err := tree.Open(unix.AT_FDCWD, path)
	must(t, err)
	t.Cleanup(dir.Release)
	return dir
}

// createNestedDirs creates a chain of nested directories with a file in the innermost one.
func createNestedDirs(t *testing.T, top *tree.Dir, name string, levels int) {
	t.Helper()
	at := tree.NewCursor(top)
	defer at.Close()
	for range levels {
		must(t, unix.Mkdirat(at.Dir().FD(), name, 0o700))
		must(t, at.Down(name))
	}
	file, err := tree.OpenFile(at.Dir().FD(), "file", os.O_WRONLY|os.O_CREATE, 0o600)
	must(t, err)
	_, err = file.WriteString("text")
	must(t, errors.Join(err, file.Close()))
}

// TestDeepTreeUsesFewDescriptors checks that the depth of a tree does not exhaust the stack or the
// file descriptors.
func TestDeepTreeUsesFewDescriptors(t *testing.T) {
	const levels = 2_000
	root := t.TempDir()
	must(t, os.Mkdir(filepath.Join(root, "from"), 0o700))
	must(t, os.Mkdir(filepath.Join(root, "to"), 0o700))
	createNestedDirs(t, mustOpenDir(t, filepath.Join(root, "from")), "d", levels)
	maxOpen := 0
	do := func(step string, change func() error) error {
		if step == "copy file" || step == "remove file" {
			open, err := os.ReadDir("/proc/self/fd")
			must(t, err)
			maxOpen = max(maxOpen, len(open))
		}
		return change()
	}
	must(t, tree.Copier{Do: do}.Copy(t.Context(), mustOpenDir(t, filepath.Join(root, "from")), mustOpenDir(t, filepath.Join(root, "to"))))
	for _, name := range []string{"from", "to"} {
		path := filepath.Join(root, name)
		if size, err := tree.SizeOf(t.Context(), unix.AT_FDCWD, path); err != nil || size.Used != 4 || size.Own != 4 {
			t.Errorf("size of %s: %+v, %v; want 4 bytes", name, size, err)
		}
		must(t, tree.Remove(t.Context(), unix.AT_FDCWD, path, do))
		if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s after its removal: %v", name, err)
		}
	}
	if maxOpen == 0 || maxOpen > 100 {
		t.Errorf("%d descriptors were open", maxOpen)
	}
}

// TestWalkDoesNotFollowSwappedSymlink replaces a directory with a symbolic link between the stat
// and the open.
func TestWalkDoesNotFollowSwappedSymlink(t *testing.T) {
	root, outside := t.TempDir(), t.TempDir()
	must(t, os.WriteFile(filepath.Join(outside, "kept"), nil, 0o600))
	victim := filepath.Join(root, "tree", "dir")
	must(t, os.MkdirAll(victim, 0o700))
	err := tree.Visit(t.Context(), unix.AT_FDCWD, filepath.Join(root, "tree"), func(n *tree.Node) error {
		if n.Name == "kept" {
			t.Error("the walk has followed a link")
		}
		return errors.Join(os.Remove(victim), os.Symlink(outside, victim))
	})
	if err == nil {
		t.Error("Walk succeeded although a directory was replaced by a link")
	}
	must(t, tree.Remove(t.Context(), unix.AT_FDCWD, filepath.Join(root, "tree"), tree.DoAlways))
	if _, err := os.Lstat(filepath.Join(outside, "kept")); err != nil {
		t.Errorf("outside: %v", err)
	}
}

// TestWalkFailsIfAncestorIsMoved checks that a walk stops if ".." no longer leads to the directory
// that it came from.
func TestWalkFailsIfAncestorIsMoved(t *testing.T) {
	root := t.TempDir()
	for _, name := range []string{"tree", "elsewhere"} {
		must(t, os.Mkdir(filepath.Join(root, name), 0o700))
	}
	createNestedDirs(t, mustOpenDir(t, filepath.Join(root, "tree")), "d", 40)
	below := strings.Repeat("d/", 10)
	err := tree.Visit(t.Context(), unix.AT_FDCWD, filepath.Join(root, "tree"), func(n *tree.Node) error {
		if n.Name == "file" {
			return os.Rename(filepath.Join(root, "tree", below), filepath.Join(root, "elsewhere", "d"))
		}
		return nil
	})
	if !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("walk out of a directory that was moved: %v; want fs.ErrNotExist", err)
	}
}

// TestSizeCountsHardLinksOnce checks that a hard-linked file counts once, and counts as Own only if
// all of its links are in the tree.
func TestSizeCountsHardLinksOnce(t *testing.T) {
	root := t.TempDir()
	for _, dir := range []string{"a", "b"} {
		must(t, os.Mkdir(filepath.Join(root, dir), 0o700))
	}
	must(t, os.WriteFile(filepath.Join(root, "a/1"), []byte("0123456789"), 0o600))
	for _, name := range []string{"a/2", "b/3"} {
		must(t, os.Link(filepath.Join(root, "a/1"), filepath.Join(root, name)))
	}
	for name, want := range map[string]string{".": "10 10", "a": "10 0", "b/3": "10 0"} {
		size, err := tree.SizeOf(t.Context(), unix.AT_FDCWD, filepath.Join(root, name))
		if got := fmt.Sprint(size.Used, size.Own); err != nil || got != want {
			t.Errorf("%s: used and own are %s, %v; want %s", name, got, err, want)
		}
	}
}

// TestACLXattrsArePreserved checks that the attributes which control access to a file are copied,
// whichever server stores them.
func TestACLXattrsArePreserved(t *testing.T) {
	for name, want := range map[string]bool{
		"user.cairn.properties": true, "trusted.x": true, "system.posix_acl_access": true, "system.posix_acl_default": true, "security.capability": true,
		"security.NTACL": true, "security.selinux": false, "security.ima": false, "system.nfs4_acl": false,
	} {
		if got := tree.IsPreservedXattr(name); got != want {
			t.Errorf("IsPreservedXattr(%s) = %t", name, got)
		}
	}
}
