package dir_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/drivers/drivertest"
)

func newLayeredHarness(base string) drivertest.Harness { return newExclusiveHarness(base).OfVolumes() }

func TestConformanceOfLayeredVolumes(t *testing.T) {
	drivertest.Conformance(t, newLayeredHarness(inMemoryDir(t)))
}

func TestCrashSweepOfLayeredVolumes(t *testing.T) {
	drivertest.CrashSweep(t, newLayeredHarness(inMemoryDir(t)))
}

func TestFullDiskSweepOfLayeredVolumes(t *testing.T) {
	drivertest.FullDiskSweep(t, newLayeredHarness(inMemoryDir(t)))
}

const (
	block          = 4 << 10
	testVolumeSize = 2<<20 + 512
)

// testVolume is the volume "v" on a pool of its own. By default that has no reflinks.
type testVolume struct {
	*dir.Pool
	t      *testing.T
	config dir.Config
	size   int64
}

func newTestVolume(t *testing.T, size int64) *testVolume {
	return newTestVolumeIn(t, inMemoryDir(t), size)
}

func newTestVolumeIn(t *testing.T, base string, size int64) *testVolume {
	s, remove := newStorage(t, base)
	t.Cleanup(remove)
	v := &testVolume{t: t, size: size, config: dir.Config{Path: s.(storage).Path, PoolID: poolID}}
	v.restart()
	t.Cleanup(func() { must(t, v.Close()) })
	return v
}

func (v *testVolume) restart() {
	var err error
	if v.Pool != nil {
		must(v.t, v.Close())
	}
	v.Pool, err = dir.Open(v.t.Context(), v.config)
	must(v.t, err)
}

func (v *testVolume) spec(exclusive bool) drivers.CreateSpec {
	return drivers.CreateSpec{ID: "v", Epoch: 1, Size: v.size, Format: cairn.FormatBlock, Exclusive: exclusive}
}

func (v *testVolume) create() *testVolume {
	_, err := v.Create(v.t.Context(), v.spec(false))
	must(v.t, err)
	return v
}

func (v *testVolume) path(names ...string) string {
	return filepath.Join(v.config.Path, "v", filepath.Join(names...))
}

// write fills length bytes at each offset with a value, as an exporter would.
func (v *testVolume) write(value byte, length int64, offsets ...int64) {
	hook, err := v.OpenWriteHook(v.t.Context(), "v")
	must(v.t, err)
	disk, err := os.OpenFile(v.path("data/disk"), os.O_WRONLY, 0)
	must(v.t, err)
	defer disk.Close()
	for _, at := range offsets {
		must(v.t, hook.Prepare(at, length))
		_, err = disk.WriteAt(bytes.Repeat([]byte{value}, int(length)), at)
		must(v.t, err)
	}
}

func (v *testVolume) snapshot(snap cairn.SnapshotID, exclusive bool) {
	_, err := v.CaptureSnapshot(v.t.Context(), drivers.CaptureSpec{
		SnapshotRequest: drivers.SnapshotRequest{Replica: "v", Epoch: 1, Snapshot: snap}, Exclusive: exclusive,
		Pause: func() (func() error, error) { return func() error { return nil }, nil },
	})
	must(v.t, err)
}

func (v *testVolume) live() []byte {
	data, err := os.ReadFile(v.path("data/disk"))
	must(v.t, err)
	return data
}

func (v *testVolume) checkSnapshot(snap cairn.SnapshotID, want []byte) {
	v.t.Helper()
	r, err := v.OpenVolumeSnapshot(v.t.Context(), "v", snap)
	must(v.t, err)
	defer r.Close()
	if got, err := io.ReadAll(io.NewSectionReader(r, 0, r.Size())); err != nil || !bytes.Equal(got, want) {
		v.t.Errorf("snapshot %s has the wrong contents: %v", snap, err)
	}
	if got, err := dir.ReadVolumeSnapshot(v.path("snapshots", string(snap))); err != nil || !bytes.Equal(got, want) {
		v.t.Errorf("ReadVolumeSnapshot of %s returns the wrong contents: %v", snap, err)
	}
}

func (v *testVolume) changed(since cairn.SnapshotID) int64 {
	n, err := v.Changed(v.t.Context(), "v", since)
	must(v.t, err)
	return n
}

func (v *testVolume) send(spec drivers.SendSpec) []byte {
	var stream bytes.Buffer
	must(v.t, v.Send(v.t.Context(), "v", spec, &stream))
	return stream.Bytes()
}

func (v *testVolume) receive(spec drivers.SendSpec, exclusive bool, stream []byte) error {
	return v.Receive(v.t.Context(), drivers.ReceiveSpec{CreateSpec: v.spec(exclusive), Snapshot: spec.Snapshot, Base: spec.Base}, bytes.NewReader(stream))
}

// Each snapshot is layered (L) or a full copy (F), as before an upgrade.
func TestVolumesReplicateBetweenBothKindsOfSnapshots(t *testing.T) {
	t.Parallel()
	tests := []struct {
		sender, receiver string
		version          int
	}{
		{"LLLL", "LLLL", 5}, {"LLLL", "FFFF", 4}, {"FFFF", "LLLL", 4}, {"FFFF", "LLLL", 5}, {"FFLL", "FFLL", 5}, {"LFLF", "LFLF", 5}, {"LLFF", "FLLF", 4},
		{"LLLL", "LLLL", 0}, {"LLLL", "FFFF", 1}, {"LLLL", "FFLL", 2}, {"LLLL", "LLFF", 3}, {"FFFF", "LLLL", 1},
	}
	for _, tt := range tests {
		t.Run(fmt.Sprintf("%s to %s in format %d", tt.sender, tt.receiver, tt.version), func(t *testing.T) {
			from, to := newTestVolume(t, testVolumeSize).create(), newTestVolume(t, testVolumeSize)
			spec, want := drivers.SendSpec{Version: tt.version}, map[cairn.SnapshotID][]byte{}
			for i := range int64(len(tt.sender)) {
				if i == 2 {
					from.size += 3*block + 512
					must(t, from.Resize(t.Context(), "v", 1, from.size))
				}
				from.write(byte(i+1), 100<<10, 1000, (i+1)<<18, from.size-100<<10)
				from.write(0, 100<<10, i<<18)
				spec.Base, spec.Snapshot = spec.Snapshot, cairn.SnapshotID(fmt.Sprint("s", i))
				from.snapshot(spec.Snapshot, tt.sender[i] == 'L')
				want[spec.Snapshot] = from.live()
				stream, isLayered := from.send(spec), tt.receiver[i] == 'L'
				err := to.receive(spec, isLayered, stream)
				if errors.Is(err, cairn.ErrPrecondition) && tt.receiver[i-1] == 'F' { // The live data is stale.
					must(t, to.Revert(t.Context(), "v", 1, spec.Base))
					err = to.receive(spec, isLayered, stream)
				}
				must(t, err)
				if isLayered && (to.changed(spec.Snapshot) != 0 || !bytes.Equal(to.live(), from.live())) {
					t.Errorf("the live data differs from %s", spec.Snapshot)
				}
			}
			for _, v := range []*testVolume{from, to} {
				must(t, v.Revert(t.Context(), "v", 1, spec.Snapshot))
				for snap, data := range want {
					must(t, v.Revert(t.Context(), "v", 1, snap))
					if !bytes.Equal(v.live(), append(bytes.Clone(data), make([]byte, int(from.size)-len(data))...)) {
						t.Errorf("wrong data after a revert to %s", snap)
					}
				}
				for snap, data := range want {
					v.checkSnapshot(snap, data)
					must(t, v.DeleteSnapshot(t.Context(), "v", 1, snap))
				}
				if left, err := os.ReadDir(v.path("layers")); len(left) > 0 {
					t.Errorf("layers without snapshots: %v, %v", left, err)
				}
			}
		})
	}
}

func TestReplicationRoundOfLayeredVolumeCostsWhatChanged(t *testing.T) {
	const size, changed = 32 << 20, 1 << 20
	from, to := newTestVolume(t, size).create(), newTestVolume(t, size)
	from.write(1, size, 0)
	spec := drivers.SendSpec{Snapshot: "s1", Version: from.StreamVersion()}
	from.snapshot("s1", true)
	must(t, to.receive(spec, true, from.send(spec)))
	var scattered []int64
	for at := int64(0); at < size; at += size / (changed / block) {
		scattered = append(scattered, at)
	}
	from.write(2, block, scattered...)
	before := drivertest.BytesRead(t)
	spec.Base, spec.Snapshot = "s1", "s2"
	from.snapshot("s2", true)
	stream := from.send(spec)
	must(t, to.receive(spec, true, stream))
	if read := drivertest.BytesRead(t) - before; len(stream) > changed+changed/16 || read > 8*changed {
		t.Errorf("%d bytes changed, but %d were sent and %d read", changed, len(stream), read)
	}
	for _, v := range []*testVolume{from, to} {
		usage, err := v.Measure(t.Context())
		must(t, err)
		if got := usage["v"].Snapshots; got["s1"].Exclusive < changed || got["s1"].Exclusive > 2*changed || got["s2"].Exclusive != 0 || got["s2"].Bytes < size {
			t.Errorf("usage of the snapshots: %+v", got)
		}
		// The layer of s2 lacks the changed blocks, and that of s1 has them.
		if n, err := v.RevertSize(t.Context(), "v", "s1"); err != nil || n != changed {
			t.Errorf("RevertSize = %d, %v; want %d", n, err, changed)
		}
		must(t, v.Revert(t.Context(), "v", 1, "s1"))
		if n, err := v.RevertSize(t.Context(), "v", "s2"); err != nil || n != 0 || v.changed("s1") != 0 || v.changed("s2") == 0 {
			t.Errorf("after a revert: RevertSize = %d, %v; Changed = %d and %d", n, err, v.changed("s1"), v.changed("s2"))
		}
	}
}

// A receive is killed when it has grown and overwritten the live data.
func TestInterruptedReceiveIsUndoneBeforeLiveDataIsUsed(t *testing.T) {
	tests := map[string]func(context.Context, *testVolume) error{
		"export":          func(ctx context.Context, v *testVolume) error { _, err := v.OpenWriteHook(ctx, "v"); return err },
		"snapshot":        func(_ context.Context, v *testVolume) error { v.snapshot("s9", true); return nil },
		"full copy":       func(_ context.Context, v *testVolume) error { v.snapshot("s9", false); return nil },
		"resize":          func(ctx context.Context, v *testVolume) error { return v.Resize(ctx, "v", 2, testVolumeSize) },
		"revert":          func(ctx context.Context, v *testVolume) error { return v.Revert(ctx, "v", 2, "s1") },
		"delete the base": func(ctx context.Context, v *testVolume) error { return v.DeleteSnapshot(ctx, "v", 2, "s1") },
	}
	from := newTestVolume(t, testVolumeSize).create()
	from.write(1, 10*block, 0)
	from.snapshot("s1", true)
	want := from.live()
	must(t, from.Resize(t.Context(), "v", 1, 2*testVolumeSize))
	from.write(2, 10*block, block, testVolumeSize)
	from.snapshot("s2", true)
	for name, use := range tests {
		t.Run(name, func(t *testing.T) {
			to, errKilled, isKilled := newTestVolume(t, testVolumeSize), errors.New("killed"), false
			spec := drivers.SendSpec{Snapshot: "s1", Version: from.StreamVersion()}
			must(t, to.receive(spec, true, from.send(spec)))
			to.config.Step = func(name string, do func() error) error {
				if isKilled = isKilled || name == "COMMIT place snapshot"; isKilled {
					return errKilled
				}
				return do()
			}
			to.restart()
			spec.Base, spec.Snapshot = "s1", "s2"
			checkErrorIs(t, "Receive", to.receive(spec, true, from.send(spec)), errKilled)
			to.config.Step = nil
			to.restart()
			if object, err := to.Stat(t.Context(), "v"); err != nil || object.Size != testVolumeSize || to.changed("s1") == 0 || bytes.Equal(to.live(), want) {
				t.Fatalf("before the undo: %+v, %v; Changed = %d", object, err, to.changed("s1"))
			}
			must(t, use(t.Context(), to))
			if object, err := to.Stat(t.Context(), "v"); err != nil || object.Size != testVolumeSize || !bytes.Equal(to.live(), want) {
				t.Errorf("the receive was not undone: %+v, %v", object, err)
			}
		})
	}
}

func TestLayeredSnapshotHasNoReadableRoot(t *testing.T) {
	v := newTestVolume(t, testVolumeSize).create()
	v.snapshot("s1", true)
	object, err := v.Stat(t.Context(), "v")
	must(t, err)
	_, err = os.Open(object.Snapshots[0].Root)
	checkErrorIs(t, "open", err, fs.ErrNotExist)
}

func TestFailedPauseLeavesNoLayer(t *testing.T) {
	v, errPause := newTestVolume(t, testVolumeSize).create(), errors.New("the pause ended early")
	v.write(1, block, 0)
	v.snapshot("s1", true)
	want := v.live()
	_, err := v.CaptureSnapshot(t.Context(), drivers.CaptureSpec{
		SnapshotRequest: drivers.SnapshotRequest{Replica: "v", Epoch: 1, Snapshot: "s2"}, Exclusive: true,
		Pause: func() (func() error, error) { return func() error { return errPause }, nil },
	})
	checkErrorIs(t, "CaptureSnapshot", err, errPause)
	v.write(2, block, 0)
	v.checkSnapshot("s1", want)
	if files, err := os.ReadDir(v.path("layers")); err != nil || len(files) != 2 {
		t.Errorf("layers: %v, %v; want only that of s1", files, err)
	}
}

// Once the operator allows direct writes, the layers no longer record all changes.
func TestDirectWritesToLayeredVolumeAreReplicated(t *testing.T) {
	from, to := newTestVolume(t, testVolumeSize).create(), newTestVolume(t, testVolumeSize)
	spec := drivers.SendSpec{Snapshot: "s1", Version: from.StreamVersion()}
	from.snapshot("s1", true)
	must(t, to.receive(spec, true, from.send(spec)))
	from.config.DirectWrites = true
	from.restart()
	want := bytes.Repeat([]byte{1}, testVolumeSize)
	must(t, os.WriteFile(from.path("data/disk"), want, 0o600))
	if from.changed("s1") == 0 {
		t.Error("Changed is 0 after a direct write")
	}
	from.snapshot("s2", true)
	must(t, os.WriteFile(from.path("data/disk"), bytes.Repeat([]byte{2}, testVolumeSize), 0o600))
	spec.Base, spec.Snapshot = "s1", "s2"
	must(t, to.receive(spec, true, from.send(spec)))
	to.checkSnapshot("s2", want)
}

func TestRecreatedVolumeForgetsLayersOfRemovedOne(t *testing.T) {
	v := newTestVolume(t, testVolumeSize).create()
	v.write(1, block, 0)
	v.snapshot("old", true)
	must(t, os.RemoveAll(v.path()))
	v.create().write(2, block, 0)
	want := v.live()
	v.snapshot("new", true)
	v.write(3, block, 0)
	v.checkSnapshot("new", want)
}

// A write log is applied in the background, so a replica can change while no host writes.
func TestReadVolumeSnapshotBesideWrite(t *testing.T) {
	v := newTestVolume(t, testVolumeSize).create()
	v.write(1, testVolumeSize, 0)
	v.snapshot("s", true)
	want := v.live()
	for i := range int64(100) {
		var writer sync.WaitGroup
		writer.Go(func() { v.write(2, block, (500-5*i)*block) })
		got, err := dir.ReadVolumeSnapshot(v.path("snapshots", "s"))
		if writer.Wait(); err != nil || !bytes.Equal(got, want) {
			t.Fatalf("read %d: the first byte of a later write is at %d: %v", i, bytes.IndexByte(got, 2), err)
		}
	}
}
