package dir_test

import (
	"crypto/rand"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/drivers/drivertest"
)

// TestPoolOnReflinkFileSystems tests the pool on file systems with reflinks, which the temporary
// directory rarely has. It needs root and a loop device.
func TestPoolOnReflinkFileSystems(t *testing.T) {
	t.Parallel()
	for name, mkfs := range map[string][]string{"xfs": {"mkfs.xfs", "-q"}, "btrfs": {"mkfs.btrfs", "-q"}} {
		t.Run(name, func(t *testing.T) {
			withMountNamespace(t, func(t *testing.T) {
				disk := newLoopDisk(t, t.TempDir(), mkfs...)
				disk.mount(t, "rw")
				t.Run("conformance", func(t *testing.T) { drivertest.Conformance(t, newHarness(disk.dir)) })
				// Test volumes only on xfs, because the btrfs driver handles volumes on btrfs.
				if name == "xfs" {
					t.Run("conformance of volumes", func(t *testing.T) { drivertest.Conformance(t, newHarness(disk.dir).OfVolumes()) })
				}
				t.Run("the copy of a snapshot delays nothing", func(t *testing.T) { testCopyDelaysNothing(t, disk) })
				t.Run("random calls during copies", func(t *testing.T) { testRandomCallsDuringCopies(t, disk) })
				t.Run("blocks are shared", func(t *testing.T) { testBlocksAreShared(t, disk.dir) })
				t.Run("only changes are read and sent", func(t *testing.T) { testOnlyChangesAreRead(t, disk.dir) })
			})
		})
	}
}

// testBlocksAreShared checks that a snapshot, a clone and a revert of a large file together use
// much less space than the file.
func testBlocksAreShared(t *testing.T, mnt string) {
	const size = 64 << 20
	p, err := dir.Open(t.Context(), dir.Config{Path: filepath.Join(mnt, "pool"), PoolID: poolID})
	must(t, err)
	defer func() { must(t, p.Close()) }()
	info, err := p.Info(t.Context())
	must(t, err)
	if slices.ContainsFunc(info.Notes, func(note string) bool { return strings.Contains(note, "reflink") }) {
		t.Errorf("Notes: %q; want none about reflinks", info.Notes)
	}
	data := make([]byte, size)
	_, err = rand.Read(data) // Random data cannot be compressed by the file system.
	must(t, err)
	must(t, os.WriteFile(filepath.Join(createReplica(t, p, "r1").Root, "large"), data, 0o644))
	before := freeBytes(t, mnt)
	_, err = p.CreateSnapshot(t.Context(), "r1", 1, "s1")
	must(t, err)
	_, err = p.Clone(t.Context(), drivers.CreateSpec{ID: "r2", Epoch: 1, Size: gib}, "r1", "s1")
	must(t, err)
	must(t, p.Revert(t.Context(), "r1", 1, "s1"))
	if took := before - freeBytes(t, mnt); took > size/8 {
		t.Errorf("snapshot, clone and revert of a file of %d bytes took %d", size, took)
	}
}

// freeBytes syncs the file system and returns its free space.
func freeBytes(t *testing.T, mnt string) int64 {
	t.Helper()
	f, err := os.Open(mnt)
	must(t, err)
	defer f.Close()
	must(t, unix.Syncfs(int(f.Fd())))
	var st unix.Statfs_t
	must(t, unix.Fstatfs(int(f.Fd()), &st))
	return int64(st.Bfree) * st.Bsize
}

func testOnlyChangesAreRead(t *testing.T, mnt string) {
	p, err := dir.Open(t.Context(), dir.Config{Path: filepath.Join(mnt, "volumes"), PoolID: poolID})
	must(t, err)
	defer func() { must(t, p.Close()) }()
	drivertest.CheckSendReadsOnlyChanges(t, p)
}
