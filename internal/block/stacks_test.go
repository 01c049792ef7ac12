package block_test

import (
	"errors"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/drivers/lvm"
	"github.com/cairn-storage/cairn/drivers/lvmsim"
	"github.com/cairn-storage/cairn/drivers/sim"
	"github.com/cairn-storage/cairn/drivers/zfs"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
	"github.com/cairn-storage/cairn/internal/block/checksum"
	"github.com/cairn-storage/cairn/internal/block/volume"
	"github.com/cairn-storage/cairn/internal/block/writelog"
	"github.com/cairn-storage/cairn/internal/testkit/disktest"
)

const (
	testPool    = "0198c000-0000-7000-8000-000000000001/data"
	testReplica = "0198c000-0000-7000-8000-0000000000a1"
	// oddSize leaves the last block short.
	oddSize = volumeSize - sectorSize
)

func TestConformance(t *testing.T) {
	for name, open := range map[string]func(*testing.T) *stack{
		"file":                   func(t *testing.T) *stack { return fileStack(t, createFile(t, oddSize)) },
		"checksums on a file":    func(t *testing.T) *stack { return withChecksums(t, fileStack(t, createFile(t, oddSize))) },
		"snapshots":              snapshottedStack,
		"checksums on snapshots": func(t *testing.T) *stack { return withChecksums(t, snapshottedStack(t)) },
		"store on dir":           func(t *testing.T) *stack { return storeStack(t, openDir(t)) },
		"store on simulated zfs": func(t *testing.T) *stack { return storeStack(t, openZFS(t)) },
		"store on simulated lvm": func(t *testing.T) *stack { return storeStack(t, openLVM(t)) },
		"write log":              loggedStack,
		"limiter":                limitedStack,
		"encryption of a file":   encryptedFileStack,
		"encryption of mirrors":  encryptedStack,
		"mirrors with checksums": func(t *testing.T) *stack { return mirroredStack(t, openDir(t), openZFS(t), openLVM(t)) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { testConformance(t, open(t)) })
		})
	}
}

func TestNativeConformance(t *testing.T) {
	for name, parent := range map[string]func(*testing.T) string{
		"loop device":                  (*testing.T).TempDir,
		"loop device that cannot zero": func(t *testing.T) string { return disktest.Mount(t, "-t", "ramfs", "none") },
	} {
		t.Run(name, func(t *testing.T) { testConformance(t, fileStack(t, disktest.Device(t, parent(t), volumeSize))) })
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func closeLater(t *testing.T, c io.Closer) { t.Cleanup(func() { must(t, c.Close()) }) }

func createFile(t *testing.T, size int64) string {
	path := filepath.Join(t.TempDir(), "disk")
	must(t, errors.Join(os.WriteFile(path, nil, 0o600), os.Truncate(path, size)))
	return path
}

func openFile(t *testing.T, path string) *blockfile.Device {
	file, err := blockfile.OpenDevice(path, false)
	must(t, err)
	closeLater(t, file)
	return file
}

func openDir(t *testing.T) *dir.Pool {
	pool, err := dir.Open(t.Context(), dir.Config{Path: t.TempDir(), PoolID: testPool, Logger: slog.New(slog.DiscardHandler)})
	must(t, err)
	return pool
}

func openZFS(t *testing.T) volume.Pool {
	tools, err := sim.NewZFS(t.TempDir(), sim.Pool{Name: "tank", Size: 1 << 30})
	must(t, err)
	pool, err := zfs.Open(t.Context(), zfs.Config{Dataset: "tank/cairn", PoolID: testPool, Logger: slog.New(slog.DiscardHandler), Runner: tools})
	must(t, err)
	return pool
}

func openLVM(t *testing.T) volume.Pool {
	disks := []string{"/dev/sdb"}
	tools, err := lvmsim.New(t.TempDir(), lvmsim.Group{Name: "data", Disks: disks, Size: 2 << 30, Pool: "pool", PoolSize: 1 << 30})
	must(t, err)
	pool, err := lvm.Open(t.Context(), lvm.Config{Group: "data", ThinPool: "pool", Disks: disks, PoolID: testPool, Logger: slog.New(slog.DiscardHandler), Runner: tools})
	must(t, err)
	return pool
}

func createStore(t *testing.T, pool volume.Pool) *volume.Store {
	_, err := pool.Create(t.Context(), drivers.CreateSpec{ID: testReplica, Epoch: 1, Size: volumeSize, Format: cairn.FormatBlock, Exclusive: true})
	must(t, err)
	store, err := volume.OpenStore(t.Context(), volume.Config{Pool: pool, Replica: testReplica, Writers: make(chan struct{}, 4), Changed: func(cairn.SnapshotID) {}})
	must(t, err)
	closeLater(t, store)
	return store
}

func newStack(disk *faultyDisk) *stack { return &stack{Device: disk, disks: []*faultyDisk{disk}} }

func fileStack(t *testing.T, path string) *stack {
	file := openFile(t, path)
	s := newStack(&faultyDisk{Device: file, t: t, file: file})
	s.plain = &blockfile.Snapshotted{Device: file}
	return s
}

func storeStack(t *testing.T, pool volume.Pool) *stack {
	store := createStore(t, pool)
	s := newStack(&faultyDisk{Device: store, t: t, file: store.Device})
	s.snapshot = func(id cairn.SnapshotID) []block.Snapshot {
		must(t, store.CreateSnapshot(t.Context(), id))
		snapshot, err := store.OpenSnapshot(t.Context(), id)
		must(t, err)
		return []block.Snapshot{snapshot}
	}
	return s
}

// snapshottedStack is the stack of an unreplicated volume. It uses the store only for its snapshots.
func snapshottedStack(t *testing.T) *stack {
	s := storeStack(t, openDir(t))
	disk := s.disks[0]
	s.plain = &disk.Device.(*volume.Store).Snapshotted
	disk.Device, disk.file.MinHoleSearch = s.plain, 0
	return s
}

func loggedStack(t *testing.T) *stack {
	s := storeStack(t, openDir(t))
	store, snapshot := s.disks[0].Device.(*volume.Store), s.snapshot
	file, err := store.CreateLog(t.Context())
	must(t, err)
	closeLater(t, file)
	log := writelog.New(writelog.Config{Store: faultyStore{store, s.disks[0]}, Filled: func() {}})
	must(t, log.Start(t.Context(), file, func(uint64) error { return nil }))
	s.Device, s.drain = log, func() error { return log.Checkpoint(t.Context(), func() error { return nil }) }
	s.snapshot = func(id cairn.SnapshotID) []block.Snapshot { must(t, s.drain()); return snapshot(id) }
	s.resume = func(drivers.Range) {
		_, err := log.Reload(t.Context())
		must(t, errors.Join(err, s.drain()))
	}
	return s
}

func withChecksums(t *testing.T, s *stack) *stack {
	cfg, below := checksum.Config{Cache: checksum.NewCache(blockSize), Logger: slog.New(slog.DiscardHandler)}, s.Device
	device, sums := checksum.New(cfg, below), openFile(t, createFile(t, checksum.FileSize(s.Size())))
	must(t, device.Create(t.Context(), sums, func() []drivers.Range { return nil }))
	s.Device, s.plain, s.rejectsTornBlocks = device, nil, true
	s.resume = func(r drivers.Range) {
		device.Distrust(r)
		checkpoint, err := device.Checkpoint(t.Context(), func() error { return device.Flush(t.Context()) })
		must(t, err)
		// Open it again, so that later reads depend on the stored sums.
		device.Release()
		device = checksum.New(cfg, below)
		must(t, device.Load(t.Context(), sums, checkpoint))
		s.Device = device
	}
	return s
}
