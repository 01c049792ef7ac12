package volumefs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/localdisk"
)

// Directories at the top of a file system. Clients see only the first.
const (
	dataDir     = "data"
	recoveryDir = "nfs"
)

const (
	// stopTimeout is how long requests may delay an unexport or an unmount before they fail. By then
	// the service address is gone and the server was killed, so no client sees the errors.
	stopTimeout = 3 * time.Second
	// dirtyPercent keeps one stalled share from blocking all writers of the machine.
	dirtyPercent = 5
	// dirtyBytes keeps commits, snapshots and planned moves short on machines with much memory.
	dirtyBytes = 64 << 20
)

// mode specifies when the writes to a file system are durable.
type mode int

const (
	// writeThrough makes every change durable before it is acknowledged.
	writeThrough mode = iota
	// writeBack defers only file data, until fsync.
	writeBack
	// periodic defers everything, until fsync or the next round of syncPeriodically.
	periodic
	// bulk defers everything, until syncfs.
	bulk
	readOnly
)

// mountOptions returns the arguments of mount(2). Ganesha syncs neither directories nor attributes,
// so wsync must make their changes durable.
func (m mode) mountOptions() (flags uintptr, options string) {
	const safe = unix.MS_NOSUID | unix.MS_NODEV
	switch m {
	case writeThrough:
		return safe | unix.MS_SYNCHRONOUS, "nouuid,discard,wsync"
	case writeBack:
		return safe, "nouuid,discard,wsync"
	case periodic, bulk:
		return safe, "nouuid,discard"
	}
	return safe | unix.MS_RDONLY, "nouuid"
}

// volume is a device to mount.
type volume struct {
	device   block.Device
	current  *currentPrimary // the device, except for a snapshot, which follows by itself
	uuid     uuid.UUID       // identifies the share or snapshot in file handles
	mayServe func() bool
	logger   *slog.Logger
	release  func() error // called after the last request; may be nil

	loopIndex int // the preferred number of the loop device, or 0
}

// fileSystem is a mounted volume.
type fileSystem struct {
	volume
	mode         mode
	point        string
	deviceNumber uint64
	loop         *localdisk.Loop
	limit        spaceLimit
	trimmer      *trimmer // nil unless clients write
	isBroken     atomic.Bool
	closed       chan struct{}
}

// mount takes ownership of the volume.
func (m *Mounter) mount(ctx context.Context, v volume, mode mode) (_ *fileSystem, err error) {
	f := &fileSystem{volume: v, mode: mode, closed: make(chan struct{})}
	defer func() {
		if err != nil {
			err = errors.Join(fmt.Errorf("mount the file system: %w", err), f.close())
		}
	}()
	device := &relabeled{Device: v.device, uuid: v.uuid}
	if mode != bulk && mode != readOnly {
		if _, ok := v.current.get().(sparseDevice); ok {
			f.trimmer = startTrimmer(v)
			device.Device = f.trimmer
		}
	}
	access := localdisk.ReadWrite
	if mode == readOnly {
		access = localdisk.ReadOnly
	}
	if f.loop, err = m.loops.Connect(device, access, v.loopIndex, v.mayServe, v.logger); err != nil {
		return nil, fmt.Errorf("%w: %w", drivers.ErrNodeUnfit, err)
	}
	stop := context.AfterFunc(ctx, f.loop.Fail)
	err = f.attach(m.config.Dir, device)
	if !stop() {
		return nil, fmt.Errorf("its volume does not respond: %w: %w", cairn.ErrTimeout, context.Cause(ctx))
	}
	return f, err
}

func (f *fileSystem) attach(dir string, device *relabeled) (err error) {
	if err := f.loop.Lock(); err != nil {
		return err
	}
	if f.mode != readOnly {
		if err := f.loop.LimitDirtyPages(dirtyPercent, dirtyBytes); err != nil {
			f.logger.Warn("cannot limit the dirty pages of a share; its writers can slow down the whole node", "error", err)
		}
	}
	if f.point, err = os.MkdirTemp(dir, f.uuid.String()+"-"); err != nil {
		return err
	}
	flags, options := f.mode.mountOptions()
	switch err := unix.Mount(f.loop.Path(), f.point, "xfs", flags, options); {
	case errors.Is(err, unix.ENODEV):
		return fmt.Errorf("%w: load the kernel module xfs", drivers.ErrNodeUnfit)
	case err != nil:
		return fmt.Errorf("%w; the node's kernel log has the reason", err)
	}
	device.isMounted.Store(true)
	var stat unix.Stat_t
	err = unix.Stat(f.point, &stat)
	f.deviceNumber = stat.Dev
	return errors.Join(err, f.loop.DropCache())
}

// root returns the directory that has the share's files.
func (f *fileSystem) root() string { return filepath.Join(f.point, dataDir) }

func (f *fileSystem) grow(ctx context.Context, size int64) error {
	if err := calls.RunWithContext(ctx, func() error { return growXFS(f.point, size, f.loop.Grow) }); err != nil {
		return fmt.Errorf("extend the file system: %w", err)
	}
	return nil
}

func (f *fileSystem) sync(ctx context.Context) error {
	err := calls.RunWithContext(ctx, func() error {
		dir, err := os.Open(f.point)
		if err != nil {
			return err
		}
		return errors.Join(unix.Syncfs(int(dir.Fd())), dir.Close())
	})
	if err != nil {
		return fmt.Errorf("sync the file system: %w", err)
	}
	return nil
}

// prepareRecoveryDir returns the directory for the share's NFS client records. It removes those
// of another UUID, because no client may reclaim anything in a clone or after a rollback.
func (f *fileSystem) prepareRecoveryDir(ctx context.Context) (string, error) {
	parent := filepath.Join(f.point, recoveryDir)
	own := filepath.Join(parent, f.uuid.String())
	return own, calls.RunWithContext(ctx, func() error {
		if _, err := os.Stat(own); !errors.Is(err, os.ErrNotExist) {
			return err
		}
		// A file system has one such directory from the start. Renaming it works in a full share too.
		inherited, err := os.ReadDir(parent)
		if err != nil || len(inherited) == 0 {
			return cmp.Or(err, fs.ErrNotExist)
		}
		old := filepath.Join(parent, inherited[0].Name())
		if err := removeContents(old); err != nil {
			return err
		}
		return os.Rename(old, own)
	})
}

func removeContents(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, entry := range entries {
		err = errors.Join(err, os.RemoveAll(filepath.Join(dir, entry.Name())))
	}
	return err
}

// hasFailed reports whether XFS has shut down, or someone has unmounted it. It needs no I/O.
func (f *fileSystem) hasFailed() bool {
	var stat unix.Stat_t
	err := unix.Stat(f.point, &stat)
	return errors.Is(err, unix.EIO) || errors.Is(err, unix.ENOENT) || err == nil && stat.Dev != f.deviceNumber
}

// watch calls onBroken once the device or the file system has failed, unless f is closed first.
func (f *fileSystem) watch(onBroken func()) {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for hasFailed := false; !hasFailed; {
		select {
		case <-f.closed:
			return
		case <-f.loop.Disconnected():
			hasFailed = true
		case <-tick.C:
			hasFailed = f.hasFailed()
		}
	}
	if !f.isBroken.Swap(true) {
		f.logger.Error("file system has failed, and is mounted again; the kernel's log has the reason", "device", f.loop.Path())
		onBroken()
	}
}

// abort fails all requests, without a report by watch.
func (f *fileSystem) abort() {
	f.isBroken.Store(true)
	f.loop.Fail()
}

// close unmounts the file system, cleanly if its volume still accepts writes. Afterwards no request
// reaches the volume, even if another mount namespace still has the mount.
func (f *fileSystem) close() (err error) {
	f.isBroken.Store(true)
	close(f.closed)
	if f.trimmer != nil {
		f.trimmer.cancel()
		defer f.trimmer.wait()
	}
	if f.loop != nil {
		f.loop.Drain()
		defer time.AfterFunc(stopTimeout, f.loop.Fail).Stop()
		f.limit.updating.Lock()
		defer f.limit.updating.Unlock()
		if f.point != "" {
			err = removeMount(f.point)
		}
		_ = f.loop.ResetDirtyLimit() // attach has reported a failure, and older kernels lack a setting.
		err = errors.Join(err, f.loop.Close())
	}
	if f.release != nil {
		err = errors.Join(err, f.release())
	}
	return err
}

// removeMount unmounts and removes a mount point. The removal also detaches the copies of the mount
// in other namespaces.
func removeMount(point string) error {
	if err := unix.Unmount(point, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW); err != nil && !errors.Is(err, unix.EINVAL) {
		return fmt.Errorf("unmount %s: %w", point, err)
	}
	return os.Remove(point)
}
