package btrfs_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/btrfs"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// TestSizeIsEnforced checks that writes and uploads beyond the size fail, and that deleting files
// frees the space.
func TestSizeIsEnforced(t *testing.T) {
	withDisks(t, 1, func(t *testing.T, disks ...disk) {
		f := newFixture(t, disks[0], nil)
		info, err := f.p.Info(t.Context())
		must(t, err)
		if info.Enforcement != drivers.EnforcedByFileSystem || !info.AtomicSnapshots {
			t.Errorf("Info: %+v; want the file system to enforce sizes", info)
		}
		object := f.mustCreate("r1", 8*mib)
		large := filepath.Join(object.Root, "large")
		for _, path := range []string{large, filepath.Join(object.Staging, "large")} {
			if err := os.WriteFile(path, randomBytes(16*mib), 0o644); !errors.Is(err, unix.EDQUOT) {
				t.Errorf("a write of twice the size to %s: %v; want EDQUOT", path, err)
			}
			must(t, os.Remove(path))
		}
		expectError(t, "Resize below the used size", func() error {
			must(t, os.WriteFile(large, randomBytes(6*mib), 0o644))
			return f.p.Resize(t.Context(), "r1", 1, 4*mib)
		}(), cairn.ErrDataLoss, "6.0")
		must(t, f.p.Resize(t.Context(), "r1", 1, 32*mib))
		must(t, os.WriteFile(large, randomBytes(16*mib), 0o644))
		used, err := f.p.Usage(t.Context(), "r1")
		if err != nil || used < 16*mib || used > 17*mib {
			t.Errorf("Usage() = %d, %v; want slightly more than 16 MiB", used, err)
		}
		// A full replica can still be snapshotted, sealed, reverted and deleted.
		must(t, errors.Join(os.WriteFile(filepath.Join(object.Root, "rest"), nil, 0o644)))
		if err := os.WriteFile(filepath.Join(object.Root, "rest"), randomBytes(32*mib), 0o644); !errors.Is(err, unix.EDQUOT) {
			t.Errorf("a write beyond the size: %v; want EDQUOT", err)
		}
		f.mustSnapshot("r1", "s1")
		must(t, f.p.Seal(t.Context(), "r1", 1))
		must(t, f.p.Unseal(t.Context(), "r1", 1))
		must(t, f.p.Revert(t.Context(), "r1", 1, "s1"))
		_, err = f.p.Clone(t.Context(), newCreateSpec("r2", 8*mib), "r1", "s1")
		expectError(t, "Clone into less than the used size", err, cairn.ErrDataLoss)
		must(t, f.p.DeleteSnapshot(t.Context(), "r1", 1, "s1"))
		must(t, f.p.Delete(t.Context(), "r1", 1))
	})
}

// TestSealBlocksWritesToOpenFiles checks that Seal, which makes a replica read-only, rejects writes
// to files that were already open, including files that btrfs overwrites in place.
func TestSealBlocksWritesToOpenFiles(t *testing.T) {
	withDisks(t, 1, func(t *testing.T, disks ...disk) {
		f := newFixture(t, disks[0], nil)
		root := f.mustCreate("r1", gib/8).Root
		must(t, os.WriteFile(filepath.Join(root, "inplace"), nil, 0o644))
		if err := runCommand("chattr", "+C", filepath.Join(root, "inplace")); err != nil {
			t.Skipf("cannot create a file that is overwritten in place: %v", err)
		}
		var files []*os.File
		for _, name := range []string{"file", "inplace"} {
			file, err := os.OpenFile(filepath.Join(root, name), os.O_RDWR|os.O_CREATE, 0o644)
			must(t, err)
			defer file.Close()
			_, err = file.Write(bytes.Repeat([]byte("before "), 10_000))
			must(t, err)
			must(t, file.Sync())
			files = append(files, file)
		}
		must(t, f.p.Seal(t.Context(), "r1", 1))
		f.mustSnapshot("r1", "s1")
		for _, file := range files {
			for _, at := range []int64{0, 70_000} {
				if _, err := file.WriteAt([]byte("after"), at); err == nil {
					t.Errorf("%s of a sealed replica was written to at %d", file.Name(), at)
				}
			}
		}
		// Call Seal again for its flush, which would reveal any write that was wrongly accepted.
		must(t, f.p.Seal(t.Context(), "r1", 2))
		for _, file := range files {
			if data, err := os.ReadFile(file.Name()); err != nil || !bytes.Equal(data, bytes.Repeat([]byte("before "), 10_000)) {
				t.Errorf("%s changed while the replica was sealed (%v)", file.Name(), err)
			}
		}
		if n := f.changedBytes("r1", "s1"); n != 0 {
			t.Errorf("Changed of a sealed replica: %d", n)
		}
		must(t, f.p.Unseal(t.Context(), "r1", 2))
		for _, file := range files {
			_, err := file.WriteAt([]byte("after"), 0)
			must(t, err)
		}
	})
}

// TestFailoverAndReverseReplication promotes a standby on a second file system, which then
// replicates back to the first.
func TestFailoverAndReverseReplication(t *testing.T) {
	withDisks(t, 2, func(t *testing.T, disks ...disk) {
		a, b := newFixture(t, disks[0], nil), newFixture(t, disks[1], nil)
		a.mustCreate("a1", gib/8)
		a.writeFile("a1", "one")
		a.mustSnapshot("a1", "s1")
		must(t, b.receiveStream("b1", "s1", "", bytes.NewReader(a.sendToBytes("a1", "s1", ""))))
		if n := b.changedBytes("b1", "s1"); n != 0 {
			t.Errorf("Changed after a full receive: %d; want 0, so that no revert is needed", n)
		}
		a.writeFile("a1", "two")
		a.mustSnapshot("a1", "s2")
		must(t, b.receiveStream("b1", "s2", "s1", bytes.NewReader(a.sendToBytes("a1", "s2", "s1"))))
		b.expectContent(b.mustStat("b1").Root, "one")
		if b.changedBytes("b1", "s2") == 0 {
			t.Error("Changed() = 0 although the data is older than the received snapshot")
		}
		must(t, b.p.Revert(t.Context(), "b1", 2, "s2"))
		b.expectContent(b.mustStat("b1").Root, "two")
		if n := b.changedBytes("b1", "s2"); n != 0 || !b.mustStat("b1").Sealed {
			t.Errorf("after Revert of a sealed replica: Changed %d, %+v", n, b.mustStat("b1"))
		}
		must(t, b.p.Unseal(t.Context(), "b1", 2))
		b.writeFile("b1", "three")
		must(t, errors.Join(b.p.DeleteSnapshot(t.Context(), "b1", 2, "s1"), a.p.DeleteSnapshot(t.Context(), "a1", 1, "s1")))
		_, err := b.p.CreateSnapshot(t.Context(), "b1", 2, "s3")
		must(t, err)
		a.writeFile("a1", "diverged")
		must(t, a.receiveStream("a1", "s3", "s2", bytes.NewReader(b.sendToBytes("b1", "s3", "s2"))))
		a.expectContent(a.mustStat("a1").Root, "diverged")
		must(t, a.p.Revert(t.Context(), "a1", 2, "s3"))
		a.expectContent(a.mustStat("a1").Root, "three")
		if list := a.mustStat("a1").Snapshots; len(list) != 2 || list[0].ID != "s2" || list[0].Order >= list[1].Order {
			t.Errorf("snapshots: %+v; want s2 before s3", list)
		}
	})
}

// TestSendSizeExcludesReceivedBase checks that the data of a received base does not count toward an
// incremental stream's size.
func TestSendSizeExcludesReceivedBase(t *testing.T) {
	withDisks(t, 2, func(t *testing.T, disks ...disk) {
		a, b := newFixture(t, disks[0], nil), newFixture(t, disks[1], nil)
		a.mustCreate("a1", gib/8)
		must(t, os.WriteFile(filepath.Join(a.mustStat("a1").Root, "large"), randomBytes(16*mib), 0o644))
		a.mustSnapshot("a1", "s1")
		must(t, b.receiveStream("b1", "s1", "", bytes.NewReader(a.sendToBytes("a1", "s1", ""))))
		must(t, b.p.Unseal(t.Context(), "b1", 1))
		must(t, os.WriteFile(filepath.Join(b.mustStat("b1").Root, "new"), randomBytes(mib), 0o644))
		b.mustSnapshot("b1", "s2")
		size, err := b.p.SendSize(t.Context(), "b1", drivers.SendSpec{Snapshot: "s2", Base: "s1"})
		if err != nil || size < mib || size > 2*mib {
			t.Errorf("SendSize() for 1 MiB of new data = %d, %v", size, err)
		}
	})
}

// TestReceiveRejectsBadStreams checks streams that are truncated, damaged, of another snapshot, or
// from a missing base.
func TestReceiveRejectsBadStreams(t *testing.T) {
	withDisks(t, 2, func(t *testing.T, disks ...disk) {
		a, b := newFixture(t, disks[0], nil), newFixture(t, disks[1], nil)
		a.mustCreate("a1", gib/8)
		for _, snap := range []cairn.SnapshotID{"s1", "s2"} {
			a.writeFile("a1", string(snap))
			a.mustSnapshot("a1", snap)
		}
		expectError(t, "Receive of another snapshot", b.receiveStream("b1", "s2", "", bytes.NewReader(a.sendToBytes("a1", "s1", ""))), cairn.ErrPrecondition, "s1")
		expectError(t, "Receive of an incremental stream without its base", b.receiveStream("b1", "s2", "", bytes.NewReader(a.sendToBytes("a1", "s2", "s1"))), cairn.ErrPrecondition)
		full := a.sendToBytes("a1", "s1", "")
		for _, end := range []int{1, len(full) / 2, len(full) - 1} {
			if err := b.receiveStream("b1", "s1", "", bytes.NewReader(full[:end])); err == nil {
				t.Errorf("Receive of %d bytes of %d succeeded", end, len(full))
			}
		}
		damaged := slices.Clone(full)
		damaged[len(damaged)*3/4] ^= 1
		if err := b.receiveStream("b1", "s1", "", bytes.NewReader(damaged)); err == nil {
			t.Error("Receive of a damaged stream succeeded")
		}
		list, err := b.p.List(t.Context())
		if err != nil || len(list) != 0 {
			t.Errorf("List() after rejected streams = %+v, %v", list, err)
		}
		_, debris, err := b.Survey(list)
		if err != nil || len(debris) > 0 {
			t.Errorf("rejected streams left %v, %v", debris, err)
		}
		must(t, b.receiveStream("b1", "s1", "", bytes.NewReader(full)))
		expectError(t, "Send with a resume token", a.p.Send(t.Context(), "a1", drivers.SendSpec{Snapshot: "s1", Resume: "x"}, io.Discard), cairn.ErrInvalid)
	})
}

// TestUnfinishedUploadsAreNotCopied checks that an upload in progress during a snapshot does not
// reach a clone, a standby or reverted data.
func TestUnfinishedUploadsAreNotCopied(t *testing.T) {
	withDisks(t, 1, func(t *testing.T, disks ...disk) {
		f := newFixture(t, disks[0], nil)
		object := f.mustCreate("r1", gib/8)
		f.writeFile("r1", "one")
		must(t, os.WriteFile(filepath.Join(object.Staging, "upload"), []byte("half"), 0o600))
		f.mustSnapshot("r1", "s1")
		_, err := f.p.Clone(t.Context(), newCreateSpec("r2", gib/8), "r1", "s1")
		must(t, err)
		must(t, f.receiveStream("r3", "s1", "", bytes.NewReader(f.sendToBytes("r1", "s1", ""))))
		must(t, f.p.Revert(t.Context(), "r1", 1, "s1"))
		for _, id := range []cairn.ReplicaID{"r1", "r2", "r3"} {
			f.expectContent(f.mustStat(id).Root, "one")
			if left, err := os.ReadDir(f.mustStat(id).Staging); err != nil || len(left) > 0 {
				t.Errorf("staging of %s: %v, %v; want nothing", id, left, err)
			}
		}
	})
}

// TestReceiveOnFullDiskKeepsData checks that a receive on a full disk fails with cairn.ErrNoSpace
// and leaves existing data intact.
func TestReceiveOnFullDiskKeepsData(t *testing.T) {
	withDisks(t, 1, func(t *testing.T, disks ...disk) {
		f := newFixture(t, disks[0], nil)
		f.mustCreate("r1", gib/4)
		must(t, os.WriteFile(filepath.Join(f.mustStat("r1").Root, "file"), randomBytes(64*mib), 0o644))
		f.mustSnapshot("r1", "s1")
		fillDisk(t, filepath.Join(f.mustCreate("r2", 4*gib).Root, "hog"))
		err := f.receiveStream("r3", "s1", "", bytes.NewReader(f.sendToBytes("r1", "s1", "")))
		expectError(t, "Receive on a full disk", err, cairn.ErrNoSpace)
		if _, err := f.p.Stat(t.Context(), "r3"); !errors.Is(err, cairn.ErrNotFound) {
			t.Errorf("Stat of the replica that did not fit: %v", err)
		}
		must(t, f.p.Delete(t.Context(), "r2", 1))
		f.expectDataEqualsSnapshot("r1", "s1")
	})
}

// TestUnmountedPoolIsUnavailable checks that an unmounted pool is not mistaken for an empty or a
// new one.
func TestUnmountedPoolIsUnavailable(t *testing.T) {
	withDisks(t, 1, func(t *testing.T, disks ...disk) {
		f := newFixture(t, disks[0], nil)
		f.mustCreate("r1", gib/8)
		must(t, syscall.Mount("tmpfs", f.Path, "tmpfs", 0, ""))
		_, err := f.p.Stat(t.Context(), "r1")
		expectError(t, "Stat under another mount", err, cairn.ErrUnavailable)
		expectError(t, "Delete under another mount", f.p.Delete(t.Context(), "r1", 1), cairn.ErrUnavailable)
		_, err = f.p.Create(t.Context(), newCreateSpec("r2", gib))
		expectError(t, "Create under another mount", err, cairn.ErrUnavailable)
		must(t, f.p.Close())
		cfg := f.poolConfig(nil)
		_, err = btrfs.Open(t.Context(), cfg)
		expectError(t, "Open of a new pool that is not on btrfs", err, cairn.ErrNotSupported)
		cfg.MustExist = true
		_, err = btrfs.Open(t.Context(), cfg)
		expectError(t, "Open of a pool that is not mounted", err, cairn.ErrUnavailable)
		must(t, syscall.Unmount(f.Path, 0))
		f.openPool(func(cfg *btrfs.Config) { cfg.MustExist = true })
		_, err = btrfs.Open(t.Context(), cfg)
		expectError(t, "Open of an open pool", err, cairn.ErrInUse)
		f.mustStat("r1")
		must(t, f.p.Close())
		cfg.PoolID = "node-2/btrfs"
		_, err = btrfs.Open(t.Context(), cfg)
		expectError(t, "Open as another pool", err, cairn.ErrPrecondition)
		f.openPool(nil)
	})
}

// TestLostDataIsReportedAsCorrupt checks that a replica without its data is not treated as
// incomplete, which would re-create it empty.
func TestLostDataIsReportedAsCorrupt(t *testing.T) {
	withDisks(t, 1, func(t *testing.T, disks ...disk) {
		f := newFixture(t, disks[0], nil)
		f.mustCreate("r1", gib/8)
		data := filepath.Join(f.Path, "r1", "data")
		must(t, os.Rename(data, data+".away"))
		_, err := f.p.Stat(t.Context(), "r1")
		expectError(t, "Stat", err, cairn.ErrCorrupt)
		_, err = f.p.Create(t.Context(), newCreateSpec("r1", gib/8))
		expectError(t, "Create", err, cairn.ErrCorrupt)
		must(t, os.Mkdir(data, 0o755))
		_, err = f.p.Stat(t.Context(), "r1")
		expectError(t, "Stat with a directory instead of the data subvolume", err, cairn.ErrCorrupt)
		must(t, errors.Join(os.Remove(data), os.Rename(data+".away", data)))
		f.mustStat("r1")
	})
}

// TestAdoptRejectsNestedSubvolume checks that Adopt rejects a directory with a nested subvolume,
// which the copy would lose.
func TestAdoptRejectsNestedSubvolume(t *testing.T) {
	withDisks(t, 1, func(t *testing.T, disks ...disk) {
		f := newFixture(t, disks[0], nil)
		for _, subvolumes := range []bool{true, false} {
			f.subvolumes = subvolumes
			root, err := f.Plant("theirs")
			must(t, err)
			must(t, runCommand("btrfs", "subvolume", "create", filepath.Join(root, "nested")))
			_, err = f.p.Adopt(t.Context(), newCreateSpec("r1", gib/8), "theirs")
			expectError(t, "Adopt with a nested subvolume", err, cairn.ErrInUse, "nested")
			must(t, runCommand("btrfs", "subvolume", "delete", filepath.Join(root, "nested")))
			must(t, os.WriteFile(filepath.Join(root, "file"), []byte("one"), 0o644))
			_, err = f.p.Adopt(t.Context(), newCreateSpec("r1", gib/8), "theirs")
			must(t, err)
			f.expectContent(f.mustStat("r1").Root, "one")
			must(t, f.p.Delete(t.Context(), "r1", 1))
		}
	})
}

// TestPoolWorksWithoutQuotas checks that the exporter enforces sizes if quotas cannot be enabled,
// and that all other calls work.
func TestPoolWorksWithoutQuotas(t *testing.T) {
	withDisks(t, 1, func(t *testing.T, disks ...disk) {
		f := newFixture(t, disks[0], func(cfg *btrfs.Config) { cfg.Runner = noQuotaRunner{tool.NewMachine()} })
		info, err := f.p.Info(t.Context())
		must(t, err)
		if info.Enforcement != drivers.EnforcedByExporter || len(info.Notes) == 0 || !strings.Contains(info.Notes[0], "the moon is full") {
			t.Errorf("Info() = %+v, want sizes enforced by the exporter and a note with the reason", info)
		}
		f.mustCreate("r1", gib/8)
		f.writeFile("r1", "one")
		f.mustSnapshot("r1", "s1")
		if used, err := f.p.Usage(t.Context(), "r1"); err != nil || used != 3 {
			t.Errorf("Usage() = %d, %v; want the apparent size of the files", used, err)
		}
		f.writeFile("r1", "two")
		if f.changedBytes("r1", "s1") == 0 {
			t.Error("Changed is 0 after a write")
		}
		must(t, f.p.Seal(t.Context(), "r1", 1))
		must(t, f.p.Unseal(t.Context(), "r1", 1))
		must(t, f.p.Revert(t.Context(), "r1", 1, "s1"))
		f.expectContent(f.mustStat("r1").Root, "one")
		must(t, f.receiveStream("r2", "s1", "", bytes.NewReader(f.sendToBytes("r1", "s1", ""))))
		f.expectContent(f.mustStat("r2").Root, "one")
	})
}

// noQuotaRunner makes "btrfs quota enable" fail.
type noQuotaRunner struct{ *tool.Machine }

func (m noQuotaRunner) Run(ctx context.Context, c tool.Cmd) (tool.Result, error) {
	if slices.Equal(c.Args[:min(2, len(c.Args))], []string{"quota", "enable"}) {
		return tool.Result{}, tool.NewExitError(c, 1, nil, []byte("ERROR: the moon is full"))
	}
	return m.Machine.Run(ctx, c)
}

// TestOpenRepairsQuotaLimits checks that Open restores limits that a crash or an operator has
// changed.
func TestOpenRepairsQuotaLimits(t *testing.T) {
	withDisks(t, 1, func(t *testing.T, disks ...disk) {
		f := newFixture(t, disks[0], nil)
		for _, id := range []cairn.ReplicaID{"r1", "r2"} {
			f.mustCreate(id, gib/8)
		}
		must(t, f.p.Seal(t.Context(), "r2", 1))
		must(t, f.p.Close())
		must(t, runCommand("btrfs", "quota", "disable", f.Path))
		f.openPool(nil)
		for id, want := range map[string]int64{"r1": gib / 8, "r2": 1} {
			if got, err := btrfs.ReadQuotaLimit(filepath.Join(f.Path, id, "data")); err != nil || got != want {
				t.Errorf("limit of %s: %d, %v; want %d", id, got, err, want)
			}
		}
	})
}

// TestQuotaGroupsAreDestroyed checks that deleted snapshots leave no quota groups behind.
// Replication creates and deletes snapshots every few seconds.
func TestQuotaGroupsAreDestroyed(t *testing.T) {
	withDisks(t, 1, func(t *testing.T, disks ...disk) {
		f := newFixture(t, disks[0], nil)
		f.mustCreate("r1", gib/8)
		for range 40 {
			f.mustSnapshot("r1", "s1")
			must(t, f.p.DeleteSnapshot(t.Context(), "r1", 1, "s1"))
		}
		must(t, runCommand("btrfs", "subvolume", "sync", disks[0].dir))
		out, err := tool.NewMachine().Run(t.Context(), tool.Cmd{Name: "btrfs", Args: []string{"qgroup", "show", disks[0].dir}})
		must(t, err)
		if n := strings.Count(string(out.Stdout), "\n0/"); n > 2+16 {
			t.Errorf("%d quota groups are left:\n%s", n, out.Stdout)
		}
	})
}
