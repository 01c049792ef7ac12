package dir_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/drivertest"
)

// TestSharedSnapshotsSurvivePowerLoss copies an ext4 image after each call, without the data that
// the kernel still caches. The copy must contain every acknowledged change.
func TestSharedSnapshotsSurvivePowerLoss(t *testing.T) {
	t.Parallel()
	for name, format := range map[string]cairn.Format{"share": cairn.FormatFiles, "volume": cairn.FormatBlock} {
		t.Run(name, func(t *testing.T) {
			withMountNamespace(t, func(t *testing.T) { testPowerLossAfterEachCall(t, format) })
		})
	}
}

func testPowerLossAfterEachCall(t *testing.T, format cairn.Format) {
	ctx, disk := t.Context(), newLoopDisk(t, t.TempDir(), "mkfs.ext4", "-q")
	disk.mount(t, "commit=600,noinit_itable") // The file system must not write by itself.
	p := exclusivePool{openPoolAt(t, disk.dir, nil)}
	defer func() { must(t, p.Close()) }()
	spec := drivers.CreateSpec{ID: "r1", Epoch: 1, Size: 4 << 20, Format: format}
	object, err := p.Create(ctx, spec)
	must(t, err)
	data := drivertest.Data(drivertest.Tree{})
	write := func(seed string) error { return data.Fill(object.Root, seed) }
	if format == cairn.FormatBlock {
		data, write = drivertest.Disk{}, func(seed string) error { return overwriteVolume(t, p, object, seed).Close() }
	}
	snapshot := func(snap cairn.SnapshotID) func() error {
		return func() error {
			must(t, write(string(snap)))
			_, err := p.CreateSnapshot(ctx, "r1", 1, snap)
			return err
		}
	}
	transfer := func(snap, base cairn.SnapshotID) func() error {
		return func() error {
			var stream bytes.Buffer
			must(t, p.Send(ctx, "r1", drivers.SendSpec{Snapshot: snap, Base: base}, &stream))
			return p.Receive(ctx, drivers.ReceiveSpec{CreateSpec: drivers.CreateSpec{ID: "r2", Epoch: 1, Size: spec.Size, Format: format}, Snapshot: snap, Base: base}, &stream)
		}
	}
	remove := func(snap cairn.SnapshotID) func() error {
		return func() error {
			return errors.Join(p.DeleteSnapshot(ctx, "r1", 1, snap), p.DeleteSnapshot(ctx, "r2", 1, snap))
		}
	}
	for _, step := range []struct {
		name string
		do   func() error
	}{
		{"the first snapshot", snapshot("s1")},
		{"a full stream", transfer("s1", "")},
		{"the second snapshot", snapshot("s2")},
		{"an incremental stream", transfer("s2", "s1")},
		{"the third snapshot", snapshot("s3")},
		{"another stream", transfer("s3", "s2")},
		{"the deletion of the middle snapshot", remove("s2")},
		{"a snapshot from the spare", snapshot("s4")},
		{"a stream into the spare", transfer("s4", "s3")},
		{"a revert to the oldest snapshot", func() error { return p.Revert(ctx, "r1", 1, "s1") }},
		{"a flushed overwrite", func() error {
			if format != cairn.FormatBlock {
				return nil
			}
			file := overwriteVolume(t, p, object, "flushed")
			return errors.Join(file.Sync(), file.Close())
		}},
		{"the deletion of the newest snapshot", remove("s4")},
	} {
		must(t, step.do())
		after := loopDisk{image: disk.image + ".after", dir: t.TempDir()}
		must(t, runCommand("cp", "--sparse=always", disk.image, after.image))
		unmount := after.mount(t, "noinit_itable")
		lost := exclusivePool{openPoolAt(t, after.dir, nil)}
		if got, want := observeAt(t, lost, after.dir, data), observeAt(t, p, disk.dir, data); got != want {
			t.Errorf("power lost after %s:\n%s\nwant\n%s", step.name, got, want)
		}
		must(t, lost.Close())
		unmount()
	}
}

// overwriteVolume writes to a volume as an exporter would, and returns the file without a sync.
func overwriteVolume(t *testing.T, p exclusivePool, object drivers.Object, seed string) *os.File {
	hook, err := p.OpenWriteHook(t.Context(), object.ID)
	must(t, err)
	file, err := os.OpenFile(object.Root, os.O_WRONLY, 0)
	must(t, err)
	text := bytes.Repeat([]byte(seed), 64<<10)
	must(t, hook.Prepare(0, int64(len(text))))
	_, err = file.Write(text)
	must(t, err)
	return file
}

func observeAt(t *testing.T, p drivers.Pool, mnt string, data drivertest.Data) string {
	seen, err := drivertest.Observe(t.Context(), p, storage{drivertest.Folder{Path: filepath.Join(mnt, "pool")}}, data)
	must(t, err)
	return seen.String()
}
