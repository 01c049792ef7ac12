package btrfs_test

import (
	"errors"
	"os"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest"
)

func TestConformanceOfVolumes(t *testing.T) {
	t.Parallel()
	withDisks(t, 1, func(t *testing.T, disks ...disk) { drivertest.Conformance(t, newHarness(disks[0], true).OfVolumes()) })
}

func TestCrashSweepOfVolumes(t *testing.T) {
	withDisks(t, 1, func(t *testing.T, disks ...disk) {
		h := newHarness(disks[0], false).OfVolumes()
		h.Every = 12
		drivertest.CrashSweep(t, h)
	})
}

func TestVolumeSendReadsOnlyChanges(t *testing.T) {
	withDisks(t, 1, func(t *testing.T, disks ...disk) {
		drivertest.CheckSendReadsOnlyChanges(t, newFixture(t, disks[0], nil).p)
	})
}

// TestVolumeIsFullyWritable checks that every byte of a volume can be written repeatedly, despite
// file system overhead.
func TestVolumeIsFullyWritable(t *testing.T) {
	withDisks(t, 1, func(t *testing.T, disks ...disk) {
		f := newFixture(t, disks[0], nil)
		object := f.createVolume("r1", 64*mib)
		disk, err := os.OpenFile(object.Root, os.O_WRONLY, 0)
		must(t, err)
		defer disk.Close()
		for range 2 {
			for at := int64(0); at < object.Size; at += mib {
				_, err := disk.WriteAt(randomBytes(mib), at)
				must(t, err)
			}
			must(t, disk.Sync())
			f.mustSnapshot("r1", cairn.SnapshotID("s"+strings.Repeat("1", len(f.mustStat("r1").Snapshots)+1)))
		}
	})
}

// TestVolumeStreamContainsOnlyChanges checks that a stream contains only the changes, even after a
// client discards blocks. After a discard, "btrfs send" would send zeros up to the next data.
func TestVolumeStreamContainsOnlyChanges(t *testing.T) {
	withDisks(t, 1, func(t *testing.T, disks ...disk) {
		f := newFixture(t, disks[0], nil)
		disk, err := os.OpenFile(f.createVolume("r1", gib).Root, os.O_RDWR, 0)
		must(t, err)
		defer disk.Close()
		for _, at := range []int64{0, 100 * mib, gib - mib} {
			_, err := disk.WriteAt(randomBytes(mib), at)
			must(t, err)
		}
		f.mustSnapshot("r1", "s1")
		_, err = disk.WriteAt(randomBytes(4096), 100*mib)
		must(t, err)
		f.mustSnapshot("r1", "s2")
		must(t, unix.Fallocate(int(disk.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 100*mib, 64<<10))
		f.mustSnapshot("r1", "s3")
		for _, tt := range []struct {
			snap, base cairn.SnapshotID
			maxBytes   int
		}{{"s1", "", 4 * mib}, {"s2", "s1", 32 << 10}, {"s3", "s2", 32 << 10}} {
			var stream strings.Builder
			must(t, f.p.Send(t.Context(), "r1", drivers.SendSpec{Snapshot: tt.snap, Base: tt.base, Version: drivers.StreamVersion(f.p)}, &stream))
			if stream.Len() > tt.maxBytes {
				t.Errorf("%s from %q: %d bytes; want %d at most", tt.snap, tt.base, stream.Len(), tt.maxBytes)
			}
		}
	})
}

// TestLostDiskFileIsReportedAsCorrupt checks that a volume whose disk file is truncated or missing
// is reported as corrupt, and never re-created or extended.
func TestLostDiskFileIsReportedAsCorrupt(t *testing.T) {
	withDisks(t, 1, func(t *testing.T, disks ...disk) {
		for name, lose := range map[string]func(disk string) error{
			"truncated": func(disk string) error { return os.Truncate(disk, gib/2) },
			"gone":      os.Remove,
			"directory": func(disk string) error { return errors.Join(os.Remove(disk), os.Mkdir(disk, 0o700)) },
		} {
			f := newFixture(t, disks[0], nil)
			must(t, lose(f.createVolume("r1", gib).Root))
			_, err := f.p.Stat(t.Context(), "r1")
			expectError(t, name+": Stat", err, cairn.ErrCorrupt)
			s := newCreateSpec("r1", gib)
			s.Format = cairn.FormatBlock
			_, err = f.p.Create(t.Context(), s)
			expectError(t, name+": Create", err, cairn.ErrCorrupt)
			expectError(t, name+": Resize", f.p.Resize(t.Context(), "r1", 1, 2*gib), cairn.ErrCorrupt)
			must(t, f.p.Delete(t.Context(), "r1", 1))
		}
	})
}

func (f *fixture) createVolume(id cairn.ReplicaID, size int64) drivers.Object {
	f.Helper()
	s := newCreateSpec(id, size)
	s.Format = cairn.FormatBlock
	object, err := f.p.Create(f.Context(), s)
	must(f, err)
	return object
}
