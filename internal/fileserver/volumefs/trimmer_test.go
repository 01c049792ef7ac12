package volumefs

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
)

// slowTrims is a file whose trims wait until released is closed.
type slowTrims struct {
	*blockfile.Device
	released chan struct{}
	failures atomic.Int64 // how many trims fail first
	trimmed  atomic.Int64
}

func newSlowTrims(t *testing.T) *slowTrims {
	path := filepath.Join(t.TempDir(), "volume")
	check(t, errors.Join(os.WriteFile(path, nil, 0o600), os.Truncate(path, cairn.MinVolumeShareSize)))
	device, err := blockfile.OpenDevice(path, false)
	check(t, err)
	t.Cleanup(func() { check(t, device.Close()) })
	if !device.FindsHoles() {
		t.Skip("needs a temporary directory on ext4, XFS, btrfs or tmpfs")
	}
	return &slowTrims{Device: device, released: make(chan struct{})}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (*slowTrims) CopiesOnTrim(drivers.Range) bool { return true }

func (d *slowTrims) StoredExtents(ctx context.Context, r drivers.Range) ([]drivers.Range, error) {
	return d.Extents(ctx, r)
}

func (d *slowTrims) Zero(ctx context.Context, r drivers.Range, mayPunch bool) error {
	select {
	case <-d.released:
	case <-ctx.Done():
		return ctx.Err()
	}
	if d.failures.Add(-1) >= 0 {
		return cairn.ErrStale
	}
	defer d.trimmed.Add(r.Len())
	return d.Device.Zero(ctx, r, mayPunch)
}

func (d *slowTrims) asVolume(mayServe bool) volume {
	v := volume{current: new(currentPrimary), uuid: toUUID("share"), logger: slog.New(slog.DiscardHandler), mayServe: func() bool { return mayServe }}
	v.current.set(d)
	v.device = v.current
	return v
}

func TestQueuedTrimSparesLaterWrites(t *testing.T) {
	const start, size = segmentSize - 2*trimSize, 3 * trimSize
	for name, test := range map[string]struct {
		offset, failures, wantTrimmed int64
		waits, lacksLease, isDurable  bool
	}{
		"running trim":        {offset: start, waits: true, wantTrimmed: size},
		"repeated trim":       {offset: start, waits: true, failures: 1, wantTrimmed: size - blockSize},
		"segment in progress": {offset: start + trimSize, wantTrimmed: size - blockSize},
		"later segment":       {offset: segmentSize, wantTrimmed: size - blockSize},
		"durable write":       {offset: segmentSize, isDurable: true, wantTrimmed: size - blockSize},
		"no lease":            {offset: start, lacksLease: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d, ctx := newSlowTrims(t), t.Context()
				d.failures.Store(test.failures)
				device := startTrimmer(d.asVolume(!test.lacksLease))
				defer device.cancel()
				check(t, device.Write(ctx, bytes.Repeat([]byte{1}, size), start))
				check(t, device.Zero(ctx, drivers.Range{End: d.Size()}, true))
				synctest.Wait()
				data, written := bytes.Repeat([]byte{2}, blockSize), make(chan error, 1)
				write := device.Write
				if test.isDurable {
					write = device.WriteDurably
				}
				go func() { written <- write(ctx, data, test.offset) }()
				if synctest.Wait(); (len(written) == 0) != test.waits {
					t.Errorf("the write waits: %t, want %t", !test.waits, test.waits)
				}
				close(d.released)
				check(t, <-written)
				time.Sleep(2 * trimRetry)
				synctest.Wait()
				got := make([]byte, blockSize)
				if check(t, device.Read(ctx, got, test.offset)); !bytes.Equal(got, data) || d.trimmed.Load() != test.wantTrimmed {
					t.Errorf("the block has %v, and %d bytes were trimmed; want 2 and %d", got[0], d.trimmed.Load(), test.wantTrimmed)
				}
			})
		})
	}
}

// No trim ends during the first mount, as if a large file were being copied for a snapshot.
func TestNativeDeletionWaitsForNoTrimAndNextMountRepeatsIt(t *testing.T) {
	if err := CheckMachine(); err != nil {
		t.Skipf("cannot mount volumes: %v", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	d, data := newSlowTrims(t), bytes.Repeat([]byte{1}, 8<<20)
	v := d.asVolume(true)
	m, err := New(Config{Dir: t.TempDir(), Logger: v.logger})
	check(t, err)
	defer func() { check(t, m.Close(func() error { return nil })) }()
	blank := v
	blank.device = d.Device
	check(t, m.formatIfBlank(ctx, blank))
	withMount := func(use func(*fileSystem)) {
		f, err := m.mount(ctx, v, writeThrough)
		check(t, err)
		defer func() { check(t, f.close()) }()
		defer context.AfterFunc(ctx, f.abort)()
		use(f)
	}
	withMount(func(f *fileSystem) {
		check(t, os.WriteFile(f.root()+"/deleted", data, 0o600))
		check(t, os.WriteFile(f.root()+"/kept", data, 0o600))
		check(t, os.Truncate(f.root()+"/deleted", 0))
		check(t, f.sync(ctx))
		check(t, os.Chmod(f.root()+"/kept", 0o400))
	})
	close(d.released)
	withMount(func(f *fileSystem) {
		f.retrim()
		for tick := time.Tick(10 * time.Millisecond); d.trimmed.Load() < int64(len(data)); <-tick {
			check(t, ctx.Err())
		}
		if got, err := os.ReadFile(f.root() + "/kept"); err != nil || !bytes.Equal(got, data) {
			t.Errorf("the other file has changed (%v)", err)
		}
	})
}
