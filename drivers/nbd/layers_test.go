package nbd

import (
	"errors"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/internal/block/export"
)

const layeredSize = 8 << 20

// layeredFixture exports a volume of a real dir pool. Its first 6 MiB have data.
type layeredFixture struct {
	*fixture
	pool   *dir.Pool
	isFull atomic.Bool // The pool has no space to preserve blocks.
}

func newLayeredFixture(t *testing.T) *layeredFixture {
	f := &layeredFixture{fixture: newFixture(t, nil)}
	// Use memory, which has no reflinks.
	path, err := os.MkdirTemp("/dev/shm", "cairn-nbd-")
	f.must(err)
	t.Cleanup(func() { f.must(os.RemoveAll(path)) })
	f.pool, err = dir.Open(f.ctx, dir.Config{Path: path, PoolID: "node/pool", Step: func(name string, do func() error) error {
		if name == "preserve blocks" && f.isFull.Load() {
			return unix.ENOSPC
		}
		return do()
	}})
	f.must(err)
	t.Cleanup(func() { f.must(f.pool.Close()) })
	object, err := f.pool.Create(f.ctx, drivers.CreateSpec{ID: f.spec.ID.Replica, Epoch: f.spec.Epoch, Size: layeredSize, Format: cairn.FormatBlock})
	f.must(err)
	f.spec.Root, f.spec.Size, f.spec.Layers = object.Root, layeredSize, f.pool
	f.mustExport()
	f.must(f.mustConnect(writer).write(0, strings.Repeat("old", 2<<20)))
	return f
}

// snapshot takes and exports a snapshot, and returns its export and the contents it must have.
func (f *layeredFixture) snapshot() (id drivers.ExportID, c *client, want string) {
	spec := f.spec
	spec.ID.Snapshot, spec.Root, spec.ReadOnly, spec.Size = "0198c000-0000-7000-8000-0000000000c1", "", true, 0
	object, err := f.pool.CaptureSnapshot(f.ctx, drivers.CaptureSpec{
		SnapshotRequest: drivers.SnapshotRequest{Replica: spec.ID.Replica, Epoch: spec.Epoch, Snapshot: spec.ID.Snapshot}, Exclusive: true,
		Pause: func() (func() error, error) {
			resume, err := f.e.Quiesce(f.ctx, f.spec.ID)
			return func() error { resume(); return nil }, err
		},
	})
	f.must(err)
	spec.Root = object.Root
	_, err = f.e.Export(f.ctx, spec)
	f.must(err)
	c, err = f.connectToExport(export.Name(spec) + "/" + reader)
	f.must(err)
	return spec.ID, c, f.readBackingFile(0, layeredSize)
}

// change is a request that changes a volume.
type change struct {
	name           string
	command        command
	flags          uint16
	offset, length int
}

func allKindsOfChanges() (all []change) {
	kinds := []change{
		{name: "write", command: cmdWrite}, {name: "write with FUA", command: cmdWrite, flags: flagFUA},
		{name: "trim", command: cmdTrim}, {name: "trim with FUA", command: cmdTrim, flags: flagFUA},
		{name: "zeroes", command: cmdWriteZeroes}, {name: "zeroes with FUA", command: cmdWriteZeroes, flags: flagFUA},
		{name: "zeroes without a hole", command: cmdWriteZeroes, flags: flagNoHole}, {name: "fast zeroes", command: cmdWriteZeroes, flags: flagFastZero},
	}
	for _, kind := range kinds {
		for _, place := range []change{{name: "one block", offset: 4096, length: 4096}, {name: "unaligned", offset: 4000, length: 5000}, {name: "huge", offset: 1 << 20, length: 7 << 20}} {
			all = append(all, change{kind.name + ", " + place.name, kind.command, kind.flags, place.offset, place.length})
		}
	}
	return all
}

func (c change) send(to *client) (code, error) {
	payload := ""
	if c.command == cmdWrite {
		payload = strings.Repeat("n", c.length)
	}
	if err := to.sendRequest(c.command, c.flags, uint64(c.offset), c.length, payload); err != nil {
		return 0, err
	}
	result, _, err := to.readReply(0)
	return result, err
}

func TestNoRequestChangesSnapshot(t *testing.T) {
	for _, tt := range allKindsOfChanges() {
		t.Run(tt.name, func(t *testing.T) {
			f := newLayeredFixture(t)
			clients := []*client{f.mustConnect(writer), f.mustConnect(writer), f.mustConnect(writer)}
			_, snapshot, want := f.snapshot()
			f.isFull.Store(true)
			if result, err := tt.send(clients[0]); err != nil || result != codeNoSpace || f.readBackingFile(0, layeredSize) != want {
				t.Fatalf("on a full pool: code %d, %v; want ENOSPC and no change", result, err)
			}
			f.isFull.Store(false)
			var running sync.WaitGroup
			for _, c := range clients {
				running.Go(func() {
					for range 2 { // The second request finds its blocks preserved, and may run inline.
						if result, err := tt.send(c); err != nil || result != codeOK {
							t.Errorf("code %d, %v", result, err)
						}
					}
				})
			}
			running.Wait()
			if f.readBackingFile(0, layeredSize) == want {
				t.Error("the volume has not changed")
			}
			if got, err := snapshot.read(0, layeredSize); err != nil || got != want {
				t.Errorf("the snapshot has changed: %v", err)
			}
		})
	}
}

func TestLayeredSnapshotReportsItsOwnHoles(t *testing.T) {
	f := newLayeredFixture(t)
	id, snapshot, _ := f.snapshot()
	c := f.mustConnect(writer)
	f.must(errors.Join(c.write(7<<20, "new"), c.sendRequest(cmdTrim, 0, 0, 2<<20, ""), c.expectSuccess()))
	f.must(errors.Join(snapshot.flush(), snapshot.sendRequest(cmdCache, 0, 0, 4096, ""), snapshot.expectSuccess()))
	got, err := listExtents(f.ctx, f.findExport(string(id.Snapshot)).Volume, 0, layeredSize, maxStatusExtents)
	if want := []extent{{6 << 20, false}, {2 << 20, true}}; err != nil || !slices.Equal(got, want) {
		t.Errorf("extents: %v, %v; want %v", got, err, want)
	}
}

func TestTruncatedSnapshotIsNotServedAsZeros(t *testing.T) {
	f := newLayeredFixture(t)
	spec := f.spec
	spec.ID.Snapshot, spec.HasExactSize = "0198c000-0000-7000-8000-0000000000c1", true
	fullCopy, err := f.pool.CaptureSnapshot(f.ctx, drivers.CaptureSpec{
		SnapshotRequest: drivers.SnapshotRequest{Replica: spec.ID.Replica, Epoch: spec.Epoch, Snapshot: spec.ID.Snapshot},
		Pause:           func() (func() error, error) { return func() error { return nil }, nil },
	})
	f.must(err)
	_, err = f.e.Export(f.ctx, spec)
	f.must(errors.Join(err, os.Truncate(fullCopy.Root, 1<<20)))
	got, err := listExtents(f.ctx, f.findExport(export.Name(spec)).Volume, 0, layeredSize, maxStatusExtents)
	if want := []extent{{layeredSize, false}}; err != nil || !slices.Equal(got, want) {
		t.Errorf("extents: %v, %v; want %v", got, err, want)
	}
	f.must(f.e.Unexport(f.ctx, spec.ID))
	if _, err := f.e.Export(f.ctx, spec); err == nil {
		t.Error("the truncated snapshot is exported as a smaller disk")
	}
}
