//go:build lab

package nfs_test

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/nfs"
	"github.com/cairn-storage/cairn/drivers/nfs/nfstest"
)

// TestLabNames mounts shares by their readable names.
func TestLabNames(t *testing.T) {
	l := newLab(t)
	root := l.createZpool("named")
	for _, test := range []struct {
		name string
		run  func(*lab, string)
	}{
		{"upgrade and restarts", testNameSurvivesRestarts},
		{"rename", testRenameSparesClientsOfID},
		{"next owner", testNamePassesToOtherShare},
		{"root moves", testNameFollowsRoot},
		{"path exists", testNameSparesExistingPath},
	} {
		t.Run(test.name, func(t *testing.T) { test.run(&lab{t, l.net}, root) })
	}
}

// exportByName returns the locations by ID and by name.
func (l *lab) exportByName(e drivers.Exporter, spec drivers.ExportSpec, name string) (byID, byName cairn.ExportLocation) {
	l.Helper()
	spec.Name = name
	at := l.mustExport(e, spec)
	if len(at) != 4 || !at[0].Preferred || at[2].Preferred || filepath.Base(at[2].URL) != name {
		l.Fatalf("locations = %v; want two by ID and then two by name", at)
	}
	return at[0], at[2]
}

func (l *lab) openLocked(c *nfstest.Client, at cairn.ExportLocation, name string) *os.File {
	l.Helper()
	dir, err := c.Mount(l.Context(), at)
	l.requireNoError(err)
	file, err := os.OpenFile(filepath.Join(dir, name), os.O_RDWR|os.O_CREATE|os.O_SYNC, 0o644)
	l.requireNoError(err)
	l.Cleanup(func() { _ = file.Close() }) // The export may be gone.
	l.requireNoError(syscall.Flock(int(file.Fd()), syscall.LOCK_EX))
	return file
}

func (l *lab) expectWritable(files ...*os.File) {
	l.Helper()
	for _, file := range files {
		_, err := file.WriteString("more")
		l.requireNoError(err)
	}
}

func (l *lab) expectRejected(c *nfstest.Client, at cairn.ExportLocation) {
	l.Helper()
	got, err := c.Read(l.Context(), at, "hello")
	if !errors.Is(err, cairn.ErrStale) && !errors.Is(err, cairn.ErrDenied) && !errors.Is(err, cairn.ErrNotFound) {
		l.Errorf("read from %s: %q, %v; want a rejection", at.URL, got, err)
	}
}

func (l *lab) listNames(e drivers.Exporter) (names []string) {
	l.Helper()
	list, err := e.Exports(l.Context())
	l.requireNoError(err)
	for _, spec := range list {
		names = append(names, spec.Name)
	}
	return names
}

func (l *lab) expectNames(e drivers.Exporter, want ...string) {
	l.Helper()
	if got := l.listNames(e); !slices.Equal(got, want) {
		l.Errorf("names of the exports = %q; want %q", got, want)
	}
}

func testNameSurvivesRestarts(l *lab, root string) {
	config := l.newConfig(allowAllGuard{})
	restart := func() *nfs.Exporter {
		e, err := nfs.New(config)
		l.requireNoError(err)
		return e
	}
	spec := l.newSpec(root, newIPRule("10.77.0.0/24", cairn.AccessRW))
	v3, v4 := nfstest.New(l.T, l.net.Nodes[0], "3", "nolock"), nfstest.New(l.T, l.net.Nodes[1], "4.2")
	// An earlier version exports without a name.
	early := l.openLocked(v4, l.mustExport(restart(), spec)[0], "early")
	byID, byName := l.exportByName(restart(), spec, "web~docs")
	l.expectFileContent(v3, byName, "hello", "world")
	l.expectFileContent(v3, byID, "hello", "world")
	named := l.openLocked(v4, byName, "named")

	e := restart()
	l.expectNames(e, "web~docs")
	l.expectWritable(early, named)

	// Both paths have the same rules.
	spec.Rules = []cairn.AccessRule{newIPRule(l.net.Nodes[1].IPv4.String(), cairn.AccessRW)}
	l.exportByName(e, spec, "web~docs")
	l.expectRejected(v3, byName)
	l.expectWritable(early, named)

	l.requireNoError(restart().Fence(l.Context(), replicaID, spec.Epoch+1))
	l.expectRejected(v4, byName)
	l.mustRun("zfs", "unmount", "named/share")
	l.mustRun("zfs", "mount", "named/share")
	if text := l.mustRun("sh", "-c", `exportfs -s; cat "$0"; ls "$1"`, config.ExportsFile, config.Root); strings.Contains(text, "web~docs") {
		l.Errorf("the name is left after a fence:\n%s", text)
	}
	l.requireNoError(os.Remove(config.ExportsFile))
}

func testRenameSparesClientsOfID(l *lab, root string) {
	config := l.newConfig(allowAllGuard{})
	e, spec := l.newExporter(config), l.newSpec(root, newIPRule("10.77.0.0/24", cairn.AccessRW))
	first, second := nfstest.New(l.T, l.net.Nodes[0], "4.2"), nfstest.New(l.T, l.net.Nodes[1], "4.2")
	byID, busy := l.exportByName(e, spec, "busy")
	locked := l.openLocked(first, byID, "locked")
	l.openLocked(second, busy, "pinning")

	_, idle := l.exportByName(e, spec, "idle")
	l.expectRejected(second, busy)
	l.expectFileContent(nfstest.New(l.T, l.net.Nodes[1], "3", "nolock"), idle, "hello", "world")
	l.exportByName(e, spec, "last")
	nfstest.Eventually(l.T, "removal of the idle name", func() bool {
		l.expectNames(e, "last")
		return nfstest.Absent(filepath.Join(config.Root, "idle"))
	})
	l.expectWritable(locked) // A client that has lost its lock gets EIO.
}

func testNamePassesToOtherShare(l *lab, root string) {
	e := l.newExporter(l.newConfig(allowAllGuard{}))
	spec := l.newSpec(root, newIPRule("10.77.0.0/24", cairn.AccessRW))
	_, docs := l.exportByName(e, spec, "docs")
	v3, v4 := nfstest.New(l.T, l.net.Nodes[0], "3", "nolock"), nfstest.New(l.T, l.net.Nodes[0], "4.2")
	l.expectFileContent(v3, docs, "hello", "world")
	l.openLocked(v4, docs, "pinning")

	// The first share has not yet learned of its rename.
	other := l.newSpec(l.mountTmpfs(), newIPRule(l.net.Nodes[0].IPv4.String(), cairn.AccessRW))
	other.ID.Replica, other.Share = "0198c000-0000-7000-8000-0000000000a2", "0198c000-0000-7000-8000-0000000000b2"
	l.requireNoError(os.WriteFile(filepath.Join(other.Root, "hello"), []byte("other"), 0o644))
	l.exportByName(e, other, "docs")
	l.expectNames(e, "", "docs")
	l.expectRejected(v3, docs)
	l.expectRejected(v4, docs)
	l.expectRejected(nfstest.New(l.T, l.net.Nodes[1], "4.2"), docs) // Only the first share admits it.
	l.expectFileContent(nfstest.New(l.T, l.net.Nodes[0], "4.2"), docs, "hello", "other")

	l.mustUnexport(e, spec.ID)
	l.expectNames(e, "docs")
	l.mustUnexport(e, other.ID)
}

func testNameFollowsRoot(l *lab, root string) {
	config := l.newConfig(allowAllGuard{})
	e, spec := l.newExporter(config), l.newSpec(l.mountTmpfs(), newIPRule("10.77.0.0/24", cairn.AccessRW))
	l.exportByName(e, spec, "docs")
	spec.Root = root
	_, docs := l.exportByName(e, spec, "docs")
	c := nfstest.New(l.T, l.net.Nodes[0], "4.2")
	l.expectFileContent(c, docs, "hello", "world")

	// After a reboot, the exports file and the mount points are left.
	l.stopServer() // The server's state would keep the mounts, and so the pool, busy.
	l.mustRun("umount", filepath.Join(config.Root, "docs"), filepath.Join(config.Root, string(shareID)))
	l.startServer()
	l.expectNames(e, "")
	l.exportByName(e, spec, "docs")
	l.expectFileContent(c, docs, "hello", "world")
	l.mustUnexport(e, spec.ID)
}

func testNameSparesExistingPath(l *lab, root string) {
	config := l.newConfig(allowAllGuard{})
	e, spec := l.newExporter(config), l.newSpec(root, newIPRule("10.77.0.0/24", cairn.AccessRW))
	spec.Name = "pool"
	path := filepath.Join(config.Root, spec.Name)
	l.requireNoError(os.Mkdir(path, 0o755))
	if at := l.mustExport(e, spec); len(at) != 2 || strings.Contains(l.mustRun("exportfs", "-s"), path) {
		l.Errorf("the operator's directory is exported: %v", at)
	}
	l.expectNames(e, "pool") // Another Export call would not help.
	l.requireNoError(os.Remove(path))
	l.expectNames(e, "")
	l.exportByName(e, spec, "pool")
}
