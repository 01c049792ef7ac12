package dir_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/drivers/drivertest"
	"github.com/cairn-storage/cairn/drivers/drivertest/testseed"
)

// largeVolumeSize is more than a deletion merges by itself.
const largeVolumeSize = 6<<20 + 512

// blockStep restarts the pool, so that the first step of that name waits for release.
func (v *testVolume) blockStep(step string) (reached chan struct{}, release func()) {
	reached, released := make(chan struct{}), make(chan struct{})
	var isReached atomic.Bool
	v.config.Step = func(name string, do func() error) error {
		if name == step && !isReached.Swap(true) {
			close(reached)
			<-released
		}
		return do()
	}
	v.restart()
	release = sync.OnceFunc(func() { close(released) })
	v.t.Cleanup(release)
	return reached, release
}

func (v *testVolume) awaitLayers(want int) {
	v.t.Helper()
	v.WaitForCleanup(v.t.Context(), "v")
	if files, err := os.ReadDir(v.path("layers")); err != nil || len(files) != 2*want {
		v.t.Errorf("layers: %v, %v; want %d", files, err, want)
	}
}

func (v *testVolume) open(snap cairn.SnapshotID) drivers.VolumeReader {
	r, err := v.OpenVolumeSnapshot(v.t.Context(), "v", snap)
	must(v.t, err)
	v.t.Cleanup(func() { r.Close() })
	return r
}

// newOverwrittenVolume returns a volume whose snapshot "a" needs all blocks of the layer of "b".
func newOverwrittenVolume(t *testing.T) (v *testVolume, old []byte) {
	v = newTestVolume(t, largeVolumeSize).create()
	v.write(1, v.size, 0)
	v.snapshot("a", true)
	v.snapshot("b", true)
	old = v.live()
	v.write(2, v.size, 0)
	return v, old
}

func TestCallsDoNotWaitForMerge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v, old := newOverwrittenVolume(t)
		reached, release := v.blockStep("preserve blocks")
		deleted, current := v.open("b"), v.live()
		must(t, v.DeleteSnapshot(t.Context(), "v", 1, "b"))
		<-reached
		v.snapshot("b", true)
		_, err := deleted.ReadAt(make([]byte, block), 0)
		checkErrorIs(t, "ReadAt", err, cairn.ErrNotFound)
		v.write(3, block, 0)
		must(t, v.Revert(t.Context(), "v", 2, "a"))
		release()
		v.awaitLayers(2)
		v.checkSnapshot("a", old)
		v.checkSnapshot("b", current)
	})
}

func TestLongMergeLetsOtherCleanupsRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v, old := newOverwrittenVolume(t)
		v.config.Step = func(name string, do func() error) error {
			if name == "sync blocks" {
				time.Sleep(time.Hour)
			}
			return do()
		}
		v.restart()
		must(t, v.DeleteSnapshot(t.Context(), "v", 1, "b"))
		synctest.Wait()
		release := v.TakeCleanupSlots()
		if _, err := os.Stat(filepath.Join(v.path("layers"), "2.map")); err != nil {
			t.Errorf("other cleanups have waited for the whole merge: %v", err)
		}
		release()
		v.awaitLayers(1)
		v.checkSnapshot("a", old)
	})
}

func TestFailedMergeIsReportedAndResumed(t *testing.T) {
	for name, resume := range map[string]func(*testVolume){"retry": func(*testVolume) {}, "restart": (*testVolume).restart} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				v, old := newOverwrittenVolume(t)
				var isRepaired atomic.Bool
				v.config.Step = func(name string, do func() error) error {
					if name == "sync blocks" && !isRepaired.Load() {
						return unix.EIO
					}
					return do()
				}
				checkWarning := func(want bool) {
					synctest.Wait()
					info, err := v.Info(t.Context())
					if err != nil || strings.Contains(fmt.Sprint(info.Notes), "cannot free") != want {
						t.Errorf("notes: %q, %v; want a warning: %t", info.Notes, err, want)
					}
				}
				v.restart()
				must(t, v.DeleteSnapshot(t.Context(), "v", 1, "b"))
				time.Sleep(time.Minute)
				checkWarning(true)
				isRepaired.Store(true)
				resume(v)
				v.awaitLayers(1)
				checkWarning(false)
				v.checkSnapshot("a", old)
			})
		})
	}
}

func TestSparseSnapshotsDoNotCostTheirSize(t *testing.T) {
	const size, window, snapshots = 256 << 30, 64 << 20, 8
	v := newTestVolume(t, size).create()
	for i := range snapshots {
		v.snapshot(cairn.SnapshotID(fmt.Sprint("s", i)), true)
		v.write(1, block, 0, size-block)
	}
	v.restart()
	r, before := v.open("s0"), drivertest.BytesRead(t)
	for at := int64(0); at < size; at += window {
		_, err := r.DataRanges(drivers.Range{Start: at, End: at + window})
		must(t, err)
	}
	if read := drivertest.BytesRead(t) - before; read > 1<<20 {
		t.Errorf("a search for data has read %d bytes", read)
	}
	for range 2 {
		before = drivertest.BytesRead(t)
		_, err := v.Measure(t.Context())
		must(t, err)
	}
	if read := drivertest.BytesRead(t) - before; read > snapshots*block {
		t.Errorf("measuring an idle volume again has read %d bytes", read)
	}
}

func testCopyDelaysNothing(t *testing.T, disk loopDisk) {
	const size = 64 << 20
	v := newTestVolumeIn(t, disk.dir, size).create()
	reached, release := v.blockStep("copy layered snapshot")
	v.write(1, size, 0)
	old, free, before := v.live(), freeBytes(t, disk.dir), drivertest.BytesRead(t)
	v.snapshot("a", true)
	<-reached
	early := v.open("a")
	hook, err := v.OpenWriteHook(t.Context(), "v")
	must(t, err)
	must(t, hook.Prepare(0, size/2)) // as for a trim
	v.write(2, block, 0)
	spec := v.spec(true)
	spec.ID = "clone"
	clone, err := v.Clone(t.Context(), spec, "v", "a")
	must(t, err)
	v.snapshot("b", true)
	release()
	v.awaitLayers(0)
	if !hook.IsPrepared(0, size) || v.changed("b") != 0 || v.changed("a") == 0 {
		t.Errorf("prepared: %t; changed since a: %d, since b: %d", hook.IsPrepared(0, size), v.changed("a"), v.changed("b"))
	}
	v.send(drivers.SendSpec{Snapshot: "b", Base: "a", Version: v.StreamVersion()})
	must(t, v.Revert(t.Context(), "v", 1, "a"))
	if n := v.changed("a"); n != 0 {
		t.Errorf("Changed = %d after the revert", n)
	}
	if used, read := free-freeBytes(t, disk.dir), drivertest.BytesRead(t)-before; used > size/8 || read > size/32 {
		t.Errorf("the operations have used %d bytes and read %d", used, read)
	}
	cloned, err := os.ReadFile(clone.Root)
	must(t, err)
	if got, err := io.ReadAll(io.NewSectionReader(early, 0, size)); !bytes.Equal(got, old) || !bytes.Equal(cloned, old) || !bytes.Equal(v.live(), old) {
		t.Errorf("the snapshot, its clone or the reverted volume is wrong: %v", err)
	}
	late := v.open("a")
	must(t, v.DeleteSnapshot(t.Context(), "v", 1, "a"))
	v.snapshot("a", false)
	for _, r := range []drivers.VolumeReader{early, late} {
		_, err := r.ReadAt(make([]byte, block), 0)
		checkErrorIs(t, "ReadAt", err, cairn.ErrNotFound)
	}
}

func testRandomCallsDuringCopies(t *testing.T, disk loopDisk) {
	r := rand.New(rand.NewPCG(testseed.Get(t), 0))
	v, standby := newTestVolumeIn(t, disk.dir, testVolumeSize).create(), newTestVolumeIn(t, disk.dir, testVolumeSize)
	spec, want := drivers.SendSpec{Version: v.StreamVersion()}, map[cairn.SnapshotID][]byte{}
	var ids []cairn.SnapshotID
	write := func() {
		for range 12 {
			v.write(byte(r.IntN(4)), 1+r.Int64N(2*block), r.Int64N(v.size-2*block))
		}
		v.write(byte(r.IntN(4)), 1, v.size-1)
	}
	for i := range 20 {
		write()
		spec.Base, spec.Snapshot = spec.Snapshot, cairn.SnapshotID(fmt.Sprint("s", i))
		want[spec.Snapshot], ids = v.live(), append(ids, spec.Snapshot)
		v.snapshot(spec.Snapshot, true)
		switch at := r.IntN(len(ids)); r.IntN(6) {
		case 0:
			must(t, v.Revert(t.Context(), "v", 1, ids[at]))
			if !bytes.Equal(bytes.TrimRight(v.live(), "\x00"), bytes.TrimRight(want[ids[at]], "\x00")) {
				t.Errorf("wrong data after a revert to %s", ids[at])
			}
		case 1:
			v.size += block + 512
			must(t, v.Resize(t.Context(), "v", 1, v.size))
		case 2:
			v.restart()
		case 3:
			if at < len(ids)-2 {
				must(t, v.DeleteSnapshot(t.Context(), "v", 1, ids[at]))
				ids = slices.Delete(ids, at, at+1)
			}
		default:
			write()
		}
		must(t, standby.receive(spec, true, v.send(spec)))
	}
	v.awaitLayers(0)
	for _, id := range ids {
		v.checkSnapshot(id, want[id])
		standby.checkSnapshot(id, want[id])
	}
}

func TestReplacementOfLayerSurvivesPowerLoss(t *testing.T) {
	t.Parallel()
	withMountNamespace(t, func(t *testing.T) {
		disk := newLoopDisk(t, t.TempDir(), "mkfs.xfs", "-q")
		for _, step := range []string{"copy layered snapshot", "place copy", "COMMIT remove layer reference", "remove layer file"} {
			t.Run("before "+step, func(t *testing.T) {
				unmount := disk.mount(t, "rw")
				v := &testVolume{t: t, size: testVolumeSize, config: dir.Config{Path: filepath.Join(disk.dir, step), PoolID: poolID}}
				reached, release := v.blockStep(step)
				v.create().write(1, v.size, 0)
				want := v.live()
				v.snapshot("a", true)
				<-reached
				shutDownXFS(t, disk.dir)
				release()
				_ = v.Close() // The file system has failed.
				unmount()
				disk.mount(t, "rw")
				v.Pool = nil
				v.restart()
				defer v.Close()
				v.write(2, v.size, 0)
				v.awaitLayers(0)
				v.checkSnapshot("a", want)
			})
		}
	})
}

func TestRevertOnFullPoolWaitsForReflinkCopy(t *testing.T) {
	t.Parallel()
	withMountNamespace(t, func(t *testing.T) {
		disk := newLoopDisk(t, t.TempDir(), "mkfs.xfs", "-q")
		disk.mount(t, "rw")
		v := newTestVolumeIn(t, disk.dir, testVolumeSize).create()
		reached, release := v.blockStep("copy layered snapshot")
		v.write(1, v.size, 0)
		v.snapshot("a", true)
		<-reached
		v.write(2, block, 0)
		filler, err := os.Create(filepath.Join(disk.dir, "filler"))
		must(t, err)
		must(t, errors.Join(unix.Fallocate(int(filler.Fd()), 0, 0, freeBytes(t, disk.dir)-8<<20), filler.Close()))
		checkErrorIs(t, "Revert", v.Revert(t.Context(), "v", 1, "a"), drivers.ErrOverBudget)
		rejected := v.live()[0]
		release()
		v.awaitLayers(0)
		must(t, v.Revert(t.Context(), "v", 1, "a"))
		if reverted := v.live()[0]; rejected != 2 || reverted != 1 {
			t.Errorf("the volume has %d after the rejection and %d after the revert, want 2 and 1", rejected, reverted)
		}
	})
}

// shutDownXFS stops a file system without writing its log or data.
func shutDownXFS(t *testing.T, mnt string) {
	const goingDown, noLogFlush = 0x8004587d, 2
	f, err := os.Open(mnt)
	must(t, err)
	must(t, errors.Join(unix.IoctlSetPointerInt(int(f.Fd()), goingDown, noLogFlush), f.Close()))
}
