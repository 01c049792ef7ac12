//go:build lab

package nfs_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/deploy/lab/labdisk"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/nfs"
	"github.com/cairn-storage/cairn/drivers/nfs/nfstest"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// TestLabServe runs its subtests on one server and one set of clients, which are slow to start and
// stop.
func TestLabServe(t *testing.T) {
	l := newLab(t)
	for _, test := range []struct {
		name string
		run  func(*lab)
	}{
		{"unexport frees the dataset", testUnexportFreesDataset},
		{"fence while writing", testFenceWhileWriting},
		{"verified load", testChecksummedLoad},
		{"snapshots", testSnapshotSurvivesZFSAutoUnmount},
		{"ipv6", testIPv6Clients},
		{"root moves", testRootChangeKeepsPath},
		{"refuses", testRejectsInvalidSpecs},
		{"others", testRecoveryFromExternalChanges},
		{"fence without disk", testFenceWithUnwritableFile},
		{"unexport without server", testUnexportWithoutServer},
		{"unexport waits", testUnexportWaitsForBusyMount},
	} {
		t.Run(test.name, func(t *testing.T) { test.run(&lab{t, l.net}) })
	}
}

// createZpool creates a pool with a dataset named share that contains one file, and returns the
// dataset's mount point.
func (l *lab) createZpool(name string) string {
	l.Helper()
	l.mustRun("zpool", "create", "-m", "/"+name, name, labdisk.New(l, 128<<20))
	l.Cleanup(func() { l.mustRun("zpool", "destroy", "-f", name) })
	l.mustRun("zfs", "create", name+"/share")
	root := "/" + name + "/share"
	l.requireNoError(os.WriteFile(filepath.Join(root, "hello"), []byte("world"), 0o644))
	return root
}

// testUnexportFreesDataset keeps a file open on ZFS with each NFS version. It checks that a mounted
// client loses access when its rule is removed, and that Unexport leaves nothing that keeps the
// dataset busy.
func testUnexportFreesDataset(l *lab) {
	t := l.T
	root := l.createZpool("freed")
	forEachVersion(t, func(t *testing.T, version string) {
		l := &lab{t, l.net}
		e := l.newExporter(l.newConfig(allowAllGuard{}))
		client, other := l.net.Nodes[0], l.net.Nodes[1]
		spec := l.newSpec(root, newIPRule(client.IPv4.String(), cairn.AccessRW))
		at := l.mustExport(e, spec)[0]
		c := nfstest.New(t, client, version, clientMountOptions(version)...)
		l.expectFileContent(c, at, "hello", "world")
		dir, err := c.Mount(t.Context(), at)
		l.requireNoError(err)
		open, err := os.OpenFile(filepath.Join(dir, "open"), os.O_RDWR|os.O_CREATE, 0o644)
		l.requireNoError(err)
		defer open.Close()
		_, err = open.WriteString("before")
		l.requireNoError(errors.Join(err, open.Sync()))
		if version != "3" {
			l.requireNoError(syscall.Flock(int(open.Fd()), syscall.LOCK_EX))
		}

		// Remove the client's rule while it stays mounted.
		spec.Rules = []cairn.AccessRule{newIPRule(other.IPv4.String(), cairn.AccessRW)}
		l.mustExport(e, spec)
		if _, err := c.Read(t.Context(), at, "hello"); !errors.Is(err, cairn.ErrDenied) && !errors.Is(err, cairn.ErrStale) {
			t.Errorf("read by a mounted client after its rule was removed: %v; want a rejection", err)
		}
		if _, err := open.WriteAt([]byte("late"), 0); err == nil && open.Sync() == nil {
			t.Error("a mounted client wrote to an open file after its rule was removed")
		}
		spec.Rules = []cairn.AccessRule{newIPRule(client.IPv4.String(), cairn.AccessRO)}
		l.mustExport(e, spec)
		l.expectFileContent(c, at, "hello", "world") // The file handles are still valid.

		l.mustUnexport(e, spec.ID)
		l.mustRun("zfs", "unmount", "freed/share")
		l.mustRun("zfs", "mount", "freed/share")
		if got, err := os.ReadFile(filepath.Join(root, "open")); err != nil || string(got) != "before" {
			t.Errorf("the open file: %q, %v; want what was written before", got, err)
		}
		if text := l.mustRun("exportfs", "-s"); strings.Contains(text, string(shareID)) {
			t.Errorf("still in the table:\n%s", text)
		}
	})
}

// testFenceWhileWriting checks that no byte is written after a fence, while a client keeps
// appending to several files.
func testFenceWhileWriting(l *lab) {
	t := l.T
	root := l.createZpool("fenced")
	for _, version := range []string{"3", "4.2"} {
		t.Run("v"+version, func(t *testing.T) {
			l := &lab{t, l.net}
			e := l.newExporter(l.newConfig(allowAllGuard{}))
			spec := l.newSpec(root, newIPRule(l.net.Nodes[0].IPv4.String(), cairn.AccessRW))
			spec.Epoch = map[string]uint64{"3": 4, "4.2": 9}[version]
			at := l.mustExport(e, spec)[0]
			dir, err := nfstest.New(t, l.net.Nodes[0], version, clientMountOptions(version)...).Mount(t.Context(), at)
			l.requireNoError(err)
			ctx, cancel := context.WithCancel(t.Context())
			ended := make(chan int)
			for i := range 4 {
				go func() { ended <- appendUntilError(ctx, filepath.Join(dir, "log"+string(rune('0'+i)))) }()
			}
			nfstest.Eventually(t, "all writers have written", func() bool {
				size, n := sumLogSizes(t, root)
				return n == 4 && size >= 16
			})

			l.requireNoError(e.Fence(t.Context(), replicaID, spec.Epoch+1))
			before, _ := sumLogSizes(t, root)
			l.mustRun("zfs", "unmount", "fenced/share") // The unmount proves that the dataset is not busy.
			l.mustRun("zfs", "mount", "fenced/share")
			cancel()
			written := 0
			for range 4 {
				written += <-ended
			}
			after, _ := sumLogSizes(t, root)
			if after != before || int64(written) > after {
				t.Errorf("%d bytes after the fence and %d when the writers had ended; %d were acknowledged", before, after, written)
			}
			l.mustRun("rm", "-f", filepath.Join(root, "log0"), filepath.Join(root, "log1"), filepath.Join(root, "log2"), filepath.Join(root, "log3"))
		})
	}
}

// appendUntilError appends single bytes until ctx is done or a write fails, and returns the number
// of acknowledged bytes.
func appendUntilError(ctx context.Context, path string) (acknowledged int) {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_APPEND|syscall.O_SYNC, 0o644)
	if err != nil {
		return 0
	}
	defer file.Close()
	for ctx.Err() == nil {
		if _, err := file.Write([]byte("x")); err != nil {
			return acknowledged
		}
		acknowledged++
	}
	return acknowledged
}

func sumLogSizes(t *testing.T, root string) (total int64, files int) {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(root, "log*"))
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		info, err := os.Stat(name)
		if err != nil {
			t.Fatal(err)
		}
		total += info.Size()
	}
	return total, len(names)
}

// testSnapshotSurvivesZFSAutoUnmount checks that a ZFS snapshot stays exported after ZFS unmounts
// it, and can be destroyed after Unexport.
func testSnapshotSurvivesZFSAutoUnmount(l *lab) {
	t := l.T
	root := l.createZpool("frozen")
	l.mustRun("zfs", "snapshot", "frozen/share@yesterday")
	l.requireNoError(os.WriteFile(filepath.Join(root, "hello"), []byte("today"), 0o644))
	e := l.newExporter(l.newConfig(allowAllGuard{}))
	node := l.net.Nodes[0]
	live := l.newSpec(root, newIPRule(node.IPv4.String(), cairn.AccessRW))
	snap := live
	snap.ID.Snapshot, snap.ReadOnly, snap.Root = snapshotID, true, filepath.Join(root, ".zfs/snapshot/yesterday")
	now, old := l.mustExport(e, live)[0], l.mustExport(e, snap)[0]
	for _, version := range []string{"3", "4.2"} {
		c := nfstest.New(t, node, version, clientMountOptions(version)...)
		l.expectFileContent(c, now, "hello", "today")
		l.expectFileContent(c, old, "hello", "world")
		if err := c.Write(t.Context(), old, "hello", []byte("x")); !errors.Is(err, cairn.ErrDenied) {
			t.Errorf("v%s: write to a snapshot: %v; want cairn.ErrDenied", version, err)
		}
	}
	// Simulate a snapshot mount that propagated into the export's bind mount before the bind mount
	// was made private.
	below := filepath.Join(root, "below")
	l.requireNoError(os.Mkdir(below, 0o755))
	_, path, _ := strings.Cut(now.URL, ":")
	l.mustRun("mount", "--bind", snap.Root, filepath.Join(path, "below"))
	l.mustUnexport(e, live.ID)
	l.requireNoError(os.Remove(below))
	l.mustExport(e, live)
	// ZFS unmounts an automounted snapshot after some minutes, and cannot remount it while it is
	// exported.
	l.mustRun("umount", snap.Root)
	c := nfstest.New(t, node, "4.2")
	l.expectFileContent(c, old, "hello", "world")
	if list, err := e.Exports(t.Context()); err != nil || !reflect.DeepEqual(list, []drivers.ExportSpec{live, snap}) {
		t.Errorf("Exports after ZFS has unmounted the snapshot: %+v, %v", list, err)
	}
	snap.Rules = append(snap.Rules, newIPRule(l.net.Nodes[1].IPv4.String(), cairn.AccessRO))
	l.mustExport(e, snap)
	l.expectFileContent(nfstest.New(t, l.net.Nodes[1], "4.2"), old, "hello", "world")
	l.mustUnexport(e, snap.ID)
	l.mustRun("zfs", "destroy", "frozen/share@yesterday")
	l.mustUnexport(e, live.ID)
	l.mustRun("zfs", "destroy", "frozen/share")
}

func testIPv6Clients(l *lab) {
	t := l.T
	e := l.newExporter(l.newConfig(allowAllGuard{}))
	root := l.mountTmpfs()
	l.requireNoError(os.WriteFile(filepath.Join(root, "hello"), []byte("world"), 0o644))
	inside, outside := l.net.Nodes[0], l.net.Nodes[1]
	spec := l.newSpec(root, newIPRule(inside.IPv6.String(), cairn.AccessRW), newIPRule("fd99::/16", cairn.AccessRO))
	at := l.mustExport(e, spec)
	if len(at) != 2 || at[1].URL != "["+server6.String()+"]:"+at[1].URL[len(server6.String())+3:] {
		t.Fatalf("locations: %v; want one of IPv4 and one of IPv6", at)
	}
	for _, version := range []string{"3", "4.2"} {
		l.expectFileContent(nfstest.New(t, inside, version, clientMountOptions(version)...), at[1], "hello", "world")
		if _, err := nfstest.New(t, outside, version, clientMountOptions(version)...).Read(t.Context(), at[1], "hello"); err == nil {
			t.Errorf("v%s: a client without a rule reads", version)
		}
	}
	spec.Rules = []cairn.AccessRule{newIPRule("fd77::/64", cairn.AccessRO)}
	l.mustExport(e, spec)
	c := nfstest.New(t, outside, "4.2")
	l.expectFileContent(c, at[1], "hello", "world")
	if err := c.Write(t.Context(), at[1], "new", nil); !errors.Is(err, cairn.ErrDenied) {
		t.Errorf("write with an ro rule: %v; want cairn.ErrDenied", err)
	}
}

// testRootChangeKeepsPath checks that a share keeps its path when it moves to another file system
// on the same node, as in a promotion. The new tmpfs has different file handles.
func testRootChangeKeepsPath(l *lab) {
	t := l.T
	e := l.newExporter(l.newConfig(allowAllGuard{}))
	first := l.newSpec(l.mountTmpfs(), newIPRule("10.77.0.0/24", cairn.AccessRW))
	second := l.newSpec(l.mountTmpfs(), first.Rules...)
	second.ID.Replica, second.Epoch = "0198c000-0000-7000-8000-0000000000a2", 5
	l.requireNoError(os.WriteFile(filepath.Join(first.Root, "hello"), []byte("first"), 0o644))
	l.requireNoError(os.WriteFile(filepath.Join(second.Root, "hello"), []byte("second"), 0o644))
	at := l.mustExport(e, first)[0]
	node := l.net.Nodes[0]
	l.expectFileContent(nfstest.New(t, node, "4.2"), at, "hello", "first")
	if again := l.mustExport(e, second)[0]; again != at {
		t.Errorf("location %v became %v", at, again)
	}
	l.expectFileContent(nfstest.New(t, node, "4.2"), at, "hello", "second")
	l.mustRun("umount", first.Root) // The unmount proves that the server has released the old root.
	l.mustRun("mount", "-t", "tmpfs", "test", first.Root)
	l.mustUnexport(e, second.ID)
	if list, err := e.Exports(t.Context()); err != nil || len(list) != 1 || list[0].ID != first.ID {
		t.Errorf("Exports: %v, %v; want the first", list, err)
	}
}

func testRejectsInvalidSpecs(l *lab) {
	t := l.T
	e := l.newExporter(l.newConfig(allowAllGuard{}))
	own := l.mountTmpfs()
	tests := []struct {
		name   string
		change func(*drivers.ExportSpec)
		want   error
	}{
		{"plain directory", func(s *drivers.ExportSpec) { s.Root = t.TempDir() }, cairn.ErrNotSupported},
		{"subdirectory of a mount", func(s *drivers.ExportSpec) {
			s.Root = filepath.Join(own, "sub")
			l.requireNoError(os.MkdirAll(s.Root, 0o755))
		}, cairn.ErrNotSupported},
		{"a file system without handles", func(s *drivers.ExportSpec) { s.Root = "/proc" }, cairn.ErrNotSupported},
		{"no root", func(s *drivers.ExportSpec) { s.Root = "/no/such/root" }, cairn.ErrNotFound},
		{"a user rule", func(s *drivers.ExportSpec) { s.Rules[0].Kind = cairn.AccessUser }, cairn.ErrNotSupported},
		{"share ID is not a UUID", func(s *drivers.ExportSpec) { s.Share = "../etc" }, cairn.ErrInvalid},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			spec := l.newSpec(own, newIPRule("10.0.0.0/8", cairn.AccessRW))
			tt.change(&spec)
			if _, err := e.Export(t.Context(), spec); !errors.Is(err, tt.want) {
				t.Errorf("Export: %v; want %v", err, tt.want)
			}
			if text := l.mustRun("exportfs", "-s"); text != "" {
				t.Errorf("in the table:\n%s", text)
			}
		})
	}
}

// testRecoveryFromExternalChanges checks that exports recover when the server is restarted or
// stopped, the exports file or table is edited, or another program runs exportfs.
func testRecoveryFromExternalChanges(l *lab) {
	t := l.T
	config := l.newConfig(allowAllGuard{})
	e := l.newExporter(config)
	spec := l.newSpec(l.mountTmpfs(), newIPRule(l.net.Nodes[0].IPv4.String(), cairn.AccessRW), newIPRule("fd77::/64", cairn.AccessRO))
	l.requireNoError(os.WriteFile(filepath.Join(spec.Root, "hello"), []byte("world"), 0o644))
	theirs := l.mountTmpfs()
	l.mustRun("exportfs", "-i", "-o", "ro,fsid=7,no_subtree_check", "10.77.0.0/24:"+theirs)
	l.Cleanup(func() { l.mustRun("exportfs", "-u", "10.77.0.0/24:"+theirs) })
	at := l.mustExport(e, spec)[0]
	c := nfstest.New(t, l.net.Nodes[0], "3", "nolock")
	l.expectFileContent(c, at, "hello", "world")
	good, err := os.ReadFile(config.ExportsFile)
	l.requireNoError(err)
	readOwnGrants := func() string {
		var lines []string
		for _, line := range strings.Split(l.mustRun("exportfs", "-s"), "\n") {
			if strings.HasPrefix(line, config.Root) {
				lines = append(lines, line)
			}
		}
		return strings.Join(lines, "\n")
	}
	table := readOwnGrants()
	expectIntact := func(what string) {
		t.Helper()
		list, err := e.Exports(t.Context())
		if err != nil || !reflect.DeepEqual(list, []drivers.ExportSpec{spec}) {
			t.Errorf("%s: Exports: %+v, %v; want the export", what, list, err)
		}
		if text, err := os.ReadFile(config.ExportsFile); err != nil || string(text) != string(good) {
			t.Errorf("%s: the exports file was not restored: %v\n%s", what, err, text)
		}
		if got := readOwnGrants(); got != table {
			t.Errorf("%s: the table is\n%s\nand was\n%s", what, got, table)
		}
		if all := l.mustRun("exportfs", "-s"); !strings.Contains(all, theirs+" ") {
			t.Errorf("%s: a foreign export was removed:\n%s", what, all)
		}
		l.expectFileContent(c, at, "hello", "world")
	}
	expectIntact("at first")
	wide := string(good) + filepath.Join(config.Root, string(shareID)) + " *(rw,no_subtree_check,fsid=99)\n"
	l.requireNoError(os.WriteFile(config.ExportsFile, []byte(wide), 0o644))
	expectIntact("after the file was edited")
	l.mustRun("exportfs", "-i", "-o", "rw,fsid=99", "10.77.0.2:"+filepath.Join(config.Root, string(shareID)))
	expectIntact("after the table was edited")
	l.mustRun("exportfs", "-u", l.net.Nodes[0].IPv4.String()+":"+filepath.Join(config.Root, string(shareID)))
	expectIntact("after a grant was removed from the table")
	l.mustRun("exportfs", "-a")
	expectIntact("after another program reloaded all exports files")
	l.requireNoError(os.Remove(config.ExportsFile))
	expectIntact("after the file was removed")

	l.stopServer()
	l.startServer()
	l.expectFileContent(c, at, "hello", "world")
	expectIntact("after a restart of the server")

	l.mustRun("rpc.nfsd", "0")
	expectNotServed(t, e, spec, "has no threads")
	l.mustRun("rpc.nfsd", "4")
	l.mustExport(e, spec)
	expectIntact("after the server was stopped and started")

	l.stopMountd()
	expectNotServed(t, e, spec, "rpc.mountd does not run")
	l.mustRun("rpc.mountd")
	l.mustExport(e, spec)
	expectIntact("after rpc.mountd was stopped and started")

	l.mustRun("umount", "--lazy", filepath.Join(config.Root, string(shareID)))
	if list, err := e.Exports(t.Context()); err != nil || len(list) != 1 || len(list[0].Rules) != 0 {
		t.Errorf("Exports without the mount: %+v, %v; want the export without rules", list, err)
	}
	l.mustExport(e, spec)
	expectIntact("after the mount was removed")

	again, err := nfs.New(config) // Simulate a restart of Cairn.
	l.requireNoError(err)
	e = again
	expectIntact("after a restart of Cairn")
}

// expectNotServed checks that Exports lists the export without rules, and that Export fails with an
// error that contains why.
func expectNotServed(t *testing.T, e drivers.Exporter, spec drivers.ExportSpec, why string) {
	t.Helper()
	if list, err := e.Exports(t.Context()); err != nil || len(list) != 1 || len(list[0].Rules) != 0 {
		t.Errorf("%s: Exports: %+v, %v; want the export without rules", why, list, err)
	}
	if _, err := e.Export(t.Context(), spec); !errors.Is(err, cairn.ErrUnavailable) || !strings.Contains(err.Error(), why) {
		t.Errorf("Export: %v; want cairn.ErrUnavailable that says %q", err, why)
	}
}

// testFenceWithUnwritableFile checks that a fence takes effect even if the exports file cannot be
// written.
func testFenceWithUnwritableFile(l *lab) {
	t := l.T
	config := l.newConfig(allowAllGuard{})
	e := l.newExporter(config)
	spec := l.newSpec(l.mountTmpfs(), newIPRule("10.77.0.0/24", cairn.AccessRW))
	at := l.mustExport(e, spec)[0]
	c := nfstest.New(t, l.net.Nodes[0], "4.2")
	l.requireNoError(c.Write(t.Context(), at, "before", []byte("x")))
	l.requireNoError(os.Remove(config.ExportsFile))
	// Make the exports file unwritable: a rename cannot replace a non-empty directory.
	l.requireNoError(os.MkdirAll(filepath.Join(config.ExportsFile, "taken"), 0o700))
	if err := e.Fence(t.Context(), replicaID, 5); err == nil || !strings.Contains(err.Error(), "exports file") {
		t.Errorf("Fence: %v; want an error about the exports file", err)
	}
	if err := c.Write(t.Context(), at, "after", []byte("x")); err == nil || !nfstest.Absent(filepath.Join(spec.Root, "after")) {
		t.Errorf("write in a fenced epoch: %v; want a rejection", err)
	}
	if !nfstest.Absent(filepath.Join(config.Root, string(shareID))) {
		t.Error("the mount is still there")
	}
	l.requireNoError(os.RemoveAll(config.ExportsFile))
	l.requireNoError(e.Fence(t.Context(), replicaID, 5))
	if _, err := e.Export(t.Context(), spec); !errors.Is(err, cairn.ErrStale) {
		t.Errorf("Export(fenced epoch) = %v; want cairn.ErrStale", err)
	}
}

// testUnexportWithoutServer checks that Unexport frees the file system while the NFS server is
// stopped.
func testUnexportWithoutServer(l *lab) {
	t := l.T
	e := l.newExporter(l.newConfig(allowAllGuard{}))
	spec := l.newSpec(l.mountTmpfs(), newIPRule("10.77.0.0/24", cairn.AccessRW))
	l.mustExport(e, spec)
	l.stopServer()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	l.requireNoError(e.Unexport(ctx, spec.ID))
	if list, err := e.Exports(ctx); err != nil || len(list) != 0 {
		t.Errorf("Exports: %v, %v; want none", list, err)
	}
	l.startServer()
}

// testUnexportWaitsForBusyMount keeps the mount busy with an open file, as a request on a slow disk
// would.
func testUnexportWaitsForBusyMount(l *lab) {
	t := l.T
	config := l.newConfig(allowAllGuard{})
	waiting := &umountFailureCounter{Runner: config.Runner}
	config.Runner = waiting
	e := l.newExporter(config)
	spec := l.newSpec(l.mountTmpfs(), newIPRule("10.77.0.0/24", cairn.AccessRW))
	l.mustExport(e, spec)
	busy, err := os.Create(filepath.Join(config.Root, string(shareID), "busy"))
	l.requireNoError(err)
	ctx, cancel := context.WithTimeout(t.Context(), callTimeout)
	defer cancel()
	waiting.onThirdFailure = cancel
	if err := e.Unexport(ctx, spec.ID); !errors.Is(err, cairn.ErrTimeout) {
		t.Errorf("Unexport while the mount is busy: %v; want cairn.ErrTimeout", err)
	}
	if text := l.mustRun("exportfs", "-s"); text != "" {
		t.Errorf("in the table:\n%s", text)
	}
	e, err = nfs.New(config) // Simulate a restart of Cairn in the middle of Unexport.
	l.requireNoError(err)
	if list, err := e.Exports(t.Context()); err != nil || len(list) != 1 || len(list[0].Rules) != 0 {
		t.Errorf("Exports: %+v, %v; want the export without rules", list, err)
	}
	l.requireNoError(busy.Close())
	l.mustUnexport(e, spec.ID)
	if !nfstest.Absent(filepath.Join(config.Root, string(shareID))) {
		t.Error("the mount point was left")
	}
}

// umountFailureCounter is a tool.Runner that calls onThirdFailure when umount has failed three
// times.
type umountFailureCounter struct {
	tool.Runner
	onThirdFailure func()
	count          int
}

func (r *umountFailureCounter) Run(ctx context.Context, c tool.Cmd) (tool.Result, error) {
	result, err := r.Runner.Run(ctx, c)
	if c.Name == "umount" && err != nil {
		if r.count++; r.count == 3 {
			r.onThirdFailure()
		}
	}
	return result, err
}
