//go:build lab

package nfs_test

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/deploy/lab/labdisk"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/lvm"
	"github.com/cairn-storage/cairn/drivers/nfs/nfstest"
)

// TestLabLVM resizes and snapshots a share on LVM, and then makes it read-only, while an NFS client
// keeps writing to it.
func TestLabLVM(t *testing.T) {
	l := newLab(t)
	for _, kind := range []string{"xfs", "ext4"} {
		t.Run(kind, func(t *testing.T) { (&lab{t, l.net}).testContinuousWritesOnLVM(kind) })
	}
}

// openThinPool creates and opens an LVM thin pool for file shares on an in-memory disk.
func (l *lab) openThinPool(kind string) *lvm.Shares {
	l.Helper()
	group := "nfs-" + kind
	disk := l.mustRun("losetup", "-f", "--show", labdisk.New(l, 2<<30))
	l.Cleanup(func() { l.mustRun("losetup", "-d", disk) })
	l.mustRun("vgcreate", "--devices", disk, group, disk)
	l.Cleanup(func() { l.mustRun("vgremove", "-f", "--devices", disk, group) })
	l.mustRun("lvcreate", "--devices", disk, "-y", "--type", "thin-pool", "-L", "1500m", "-n", "pool", group)
	p, err := lvm.OpenShares(l.Context(), lvm.Config{
		Group: group, ThinPool: "pool", Disks: []string{disk}, PoolID: "n1/shares", FileSystem: kind, Mounts: l.TempDir(),
		Logger: slog.New(slog.NewTextHandler(l.Output(), nil)),
	})
	l.requireNoError(err)
	l.Cleanup(func() { l.requireNoError(p.Close()) })
	return p
}

func (l *lab) testContinuousWritesOnLVM(kind string) {
	ctx, p := l.Context(), l.openThinPool(kind)
	object, err := p.Create(ctx, drivers.CreateSpec{ID: replicaID, Epoch: 4, Size: 512 << 20, Format: cairn.FormatFiles})
	l.requireNoError(err)
	e := l.newExporter(l.newConfig(allowAllGuard{}))
	client := l.net.Nodes[0]
	live := l.newSpec(object.Root, newIPRule(client.IPv4.String(), cairn.AccessRW))
	c := nfstest.New(l.T, client, "4.2")
	dir, err := c.Mount(ctx, l.mustExport(e, live)[0])
	l.requireNoError(err)

	writing, stop := context.WithCancel(ctx)
	defer stop()
	ended := make(chan int, 1)
	go func() { ended <- appendUntilError(writing, filepath.Join(dir, "log")) }()
	size := func(root string) int64 {
		info, err := os.Stat(filepath.Join(root, "log"))
		if err != nil {
			return 0
		}
		return info.Size()
	}
	waitForProgress := func() {
		l.Helper()
		before := size(object.Root)
		nfstest.Eventually(l.T, "the client keeps writing", func() bool { return size(object.Root) > before+5 })
	}
	waitForProgress()

	l.requireNoError(p.Resize(ctx, replicaID, 4, 1<<30))
	var fs syscall.Statfs_t
	l.requireNoError(syscall.Statfs(dir, &fs))
	if got := int64(fs.Blocks) * fs.Bsize; got < 800<<20 {
		l.Errorf("the client sees %d bytes after an extension to 1 GiB", got)
	}
	waitForProgress()

	sizeBefore := size(object.Root)
	snap, err := p.CreateSnapshot(ctx, replicaID, 4, snapshotID)
	l.requireNoError(err)
	waitForProgress()
	l.requireNoError(p.OpenSnapshot(ctx, replicaID, snapshotID))
	frozen := live
	frozen.ID.Snapshot, frozen.ReadOnly, frozen.Root = snapshotID, true, snap.Root
	snapshotDir, err := c.Mount(ctx, l.mustExport(e, frozen)[0])
	l.requireNoError(err)
	if snapshotSize := size(snapshotDir); snapshotSize < sizeBefore || snapshotSize >= size(object.Root) {
		l.Errorf("the snapshot has %d bytes; the log had %d before and has %d now", snapshotSize, sizeBefore, size(object.Root))
	}
	l.mustUnexport(e, frozen.ID)
	l.requireNoError(p.CloseSnapshot(ctx, replicaID, snapshotID))

	// Simulate a lost lease: the client has the file open, and every acknowledged write must
	// survive.
	l.requireNoError(p.Seal(ctx, replicaID, 5))
	sealed := size(object.Root)
	l.mustUnexport(e, live.ID)
	stop()
	acknowledged := <-ended
	object, err = p.Stat(ctx, replicaID)
	l.requireNoError(err)
	if got := size(object.Root); !object.Sealed || got < int64(acknowledged) || sealed > 0 && got != sealed {
		l.Errorf("%+v has %d bytes, and %d when it was sealed; %d were acknowledged", object, got, sealed, acknowledged)
	}
	l.requireNoError(p.DeleteSnapshot(ctx, replicaID, 5, snapshotID))
	l.requireNoError(p.Delete(ctx, replicaID, 5))
}
