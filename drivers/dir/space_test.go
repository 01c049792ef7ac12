package dir_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/drivers/drivertest"
)

func TestFullDiskSweep(t *testing.T) {
	h := newHarness(inMemoryDir(t))
	h.Data = smallTree{}
	drivertest.FullDiskSweep(t, h)
}

func TestFullDiskSweepOfVolumes(t *testing.T) {
	drivertest.FullDiskSweep(t, newHarness(inMemoryDir(t)).OfVolumes())
}

// smallTree is test data with one file, one directory and one link. More entries would only add
// identical fault injection points.
type smallTree struct{ drivertest.Tree }

func (smallTree) Fill(root, seed string) error {
	sub, at := filepath.Join(root, "sub"), time.Unix(1_700_000_000, 0)
	file, link := filepath.Join(sub, seed), filepath.Join(sub, "link")
	return errors.Join(
		os.RemoveAll(sub), os.Mkdir(sub, 0o755), os.WriteFile(file, bytes.Repeat([]byte(seed), 4096), 0o644), os.Link(file, link),
		os.Chtimes(file, at, at), os.Chtimes(sub, at, at), os.Chtimes(root, at, at),
	)
}

// mountSmallTmpfs mounts a tmpfs of the given size and returns its mount point.
func mountSmallTmpfs(t *testing.T, mebibytes int) string {
	t.Helper()
	mnt := t.TempDir()
	must(t, syscall.Mount("small", mnt, "tmpfs", 0, fmt.Sprintf("size=%dm", mebibytes)))
	t.Cleanup(func() { must(t, syscall.Unmount(mnt, syscall.MNT_DETACH)) })
	return mnt
}

// fillDisk allocates every free block of a file system.
func fillDisk(t *testing.T, mnt string) {
	t.Helper()
	file, err := os.CreateTemp(mnt, "filler")
	if errors.Is(err, syscall.ENOSPC) {
		return
	}
	must(t, err)
	defer file.Close()
	var size int64
	for step := int64(256 << 20); step >= 1024; step /= 4 {
		for syscall.Fallocate(int(file.Fd()), 0, size, step) == nil {
			size += step
		}
	}
}

func openPoolAt(t *testing.T, mnt string, step drivertest.Step) *dir.Pool {
	t.Helper()
	p, err := dir.Open(t.Context(), dir.Config{Path: filepath.Join(mnt, "pool"), PoolID: poolID, Step: step, Logger: slog.New(slog.DiscardHandler)})
	must(t, err)
	return p
}

func writeFileOfMiB(t *testing.T, object drivers.Object, name string, mebibytes int) {
	t.Helper()
	must(t, os.WriteFile(filepath.Join(object.Root, name), bytes.Repeat([]byte("x"), mebibytes<<20), 0o600))
}

// A completely full pool must open with its previous features, and allow everything on it to be
// deleted. If the pool has reserved disk space, deletion also works in a new epoch, which must be
// written to disk first.
func TestFullPoolOpensAndDeletes(t *testing.T) {
	loop := func(mkfs ...string) func(*testing.T) string {
		return func(t *testing.T) string {
			disk := newLoopDisk(t, t.TempDir(), mkfs...)
			disk.mount(t, "rw")
			return disk.dir
		}
	}
	tmpfs := func(t *testing.T) string { return mountSmallTmpfs(t, 16) }
	for name, test := range map[string]struct {
		mount      func(*testing.T) string
		hasReserve bool
	}{
		"tmpfs":                  {tmpfs, true},
		"ext4":                   {loop("mkfs.ext4", "-q", "-m", "0", "-O", "^has_journal"), true},
		"xfs":                    {loop("mkfs.xfs", "-q"), true},
		"pool_of_an_old_release": {tmpfs, false},
	} {
		t.Run(name, func(t *testing.T) {
			withMountNamespace(t, func(t *testing.T) {
				mnt, ctx, epoch := test.mount(t), t.Context(), uint64(2)
				p := openPoolAt(t, mnt, nil)
				writeFileOfMiB(t, createReplica(t, p, "r1"), "file", 2)
				_, err := p.CreateSnapshot(ctx, "r1", 1, "s1")
				must(t, err)
				before, err := p.Info(ctx)
				must(t, err)
				must(t, p.Close())
				if mark := filepath.Join(mnt, "pool", ".cairn-pool"); !test.hasReserve {
					text, err := os.ReadFile(mark)
					must(t, errors.Join(err, os.WriteFile(mark, text, 0o600)))
					epoch = 1
				}
				fillDisk(t, mnt)

				p = openPoolAt(t, mnt, nil)
				defer func() { must(t, p.Close()) }()
				after, err := p.Info(ctx)
				must(t, err)
				if !slices.Equal(after.Notes, before.Notes) || after.Free > 1<<20 {
					t.Errorf("full pool: %+v; want no free space and the notes %q", after, before.Notes)
				}
				must(t, p.DeleteSnapshot(ctx, "r1", epoch, "s1"))
				fillDisk(t, mnt)
				must(t, p.Delete(ctx, "r1", 2*epoch-1))
			})
		})
	}
}

// Each copy of 10 MiB would fit into the 11 MiB that are free, but would not leave the required
// headroom.
func TestCopiesLeaveHeadroom(t *testing.T) {
	withMountNamespace(t, func(t *testing.T) {
		mnt, ctx := mountSmallTmpfs(t, 32), t.Context()
		var written atomic.Int64
		p := openPoolAt(t, mnt, func(name string, do func() error) error {
			if name == "copy file" || name == "write file" {
				written.Add(1)
			}
			return do()
		})
		defer func() { must(t, p.Close()) }()
		object := createReplica(t, p, "r1")
		writeFileOfMiB(t, object, "file", 10)
		_, err := p.CreateSnapshot(ctx, "r1", 1, "s1")
		must(t, err)
		var stream bytes.Buffer
		must(t, p.Send(ctx, "r1", drivers.SendSpec{Snapshot: "s1"}, &stream))
		other := drivers.CreateSpec{ID: "r2", Epoch: 1, Size: gib}
		receive := func(estimate int64) error {
			return p.Receive(ctx, drivers.ReceiveSpec{CreateSpec: other, Snapshot: "s1", Estimate: estimate}, bytes.NewReader(stream.Bytes()))
		}
		s := storage{drivertest.Folder{Path: filepath.Join(mnt, "pool")}}
		before, err := drivertest.Observe(ctx, p, s, drivertest.Tree{})
		must(t, err)
		for name, test := range map[string]struct {
			run      func() error
			mayStart bool
		}{
			"snapshot":                {run: func() error { _, err := p.CreateSnapshot(ctx, "r1", 1, "s2"); return err }},
			"clone":                   {run: func() error { _, err := p.Clone(ctx, other, "r1", "s1"); return err }},
			"revert":                  {run: func() error { return p.Revert(ctx, "r1", 1, "s1") }},
			"stream":                  {run: func() error { return receive(10 << 20) }},
			"stream that fits once":   {run: func() error { return receive(5 << 20) }},
			"stream without estimate": {run: func() error { return receive(0) }, mayStart: true},
		} {
			written.Store(0)
			err := test.run()
			if !errors.Is(err, drivers.ErrOverBudget) || !strings.Contains(err.Error(), "clients' writes") {
				t.Errorf("%s: %v; want it rejected by the budget", name, err)
			}
			if written.Load() > 0 && !test.mayStart {
				t.Errorf("%s: started to copy, want a rejection first", name)
			}
			after, err := drivertest.Observe(ctx, p, s, drivertest.Tree{})
			if err != nil || after.String() != before.String() {
				t.Errorf("%s: pool state (%v) =\n%s\nwant\n%s", name, err, after, before)
			}
		}
		writeFileOfMiB(t, object, "more", 10)
	})
}

// A copy in progress counts against the budget of the next one, and is cancelled when clients need
// its space.
func TestCopyIsCancelledWhenClientsNeedSpace(t *testing.T) {
	withMountNamespace(t, func(t *testing.T) {
		mnt, ctx := mountSmallTmpfs(t, 32), t.Context()
		p := openPoolAt(t, mnt, nil)
		defer func() { must(t, p.Close()) }()
		object := createReplica(t, p, "r1")
		writeFileOfMiB(t, object, "file", 10)
		reader, writer := io.Pipe()
		received := make(chan error, 1)
		go func() {
			spec := drivers.ReceiveSpec{CreateSpec: drivers.CreateSpec{ID: "r2", Epoch: 1, Size: gib}, Snapshot: "s1", Estimate: 9 << 20}
			received <- p.Receive(ctx, spec, reader)
		}()
		_, err := writer.Write([]byte{0}) // This write blocks until Receive has started reading.
		must(t, err)
		_, err = p.CreateSnapshot(ctx, "r1", 1, "s1")
		checkErrorIs(t, "snapshot during a receive", err, drivers.ErrOverBudget)

		writeFileOfMiB(t, object, "more", 20)
		go func() { _, _ = writer.Write([]byte{0}) }()
		checkErrorIs(t, "stream on a pool that clients have filled", <-received, drivers.ErrOverBudget)
		must(t, reader.CloseWithError(context.Canceled))
	})
}

// A pool with MaxBytes counts its own data and snapshots, and nothing else on the file system.
func TestCappedPoolReportsItsUsage(t *testing.T) {
	path := inMemoryDir(t)
	s, remove := newStorage(t, path)
	defer remove()
	synctest.Test(t, func(t *testing.T) {
		p, err := dir.Open(t.Context(), dir.Config{Path: s.(storage).Path, PoolID: poolID, MaxBytes: 16 << 20})
		must(t, err)
		defer func() { must(t, p.Close()) }()
		wantUsed := func(what string, mebibytes int64) {
			t.Helper()
			time.Sleep(time.Minute)
			info, err := p.Info(t.Context())
			if used := info.Total - info.Free; err != nil || info.Total != 16<<20 || used>>20 != mebibytes {
				t.Errorf("%s: %d of %d bytes are used (%v), want %d MiB", what, used, info.Total, err, mebibytes)
			}
		}
		foreign, err := s.Plant("theirs")
		must(t, err)
		writeFileOfMiB(t, drivers.Object{Root: foreign}, "file", 2)
		wantUsed("empty", 0)
		writeFileOfMiB(t, createReplica(t, p, "r1"), "file", 4)
		wantUsed("with a file", 4)
		_, err = p.CreateSnapshot(t.Context(), "r1", 1, "s1")
		must(t, err)
		wantUsed("with a snapshot", 8)
		must(t, p.DeleteSnapshot(t.Context(), "r1", 1, "s1"))
		wantUsed("without it", 4)
	})
}
