package fault

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/cairn-storage/cairn/chaos/disk"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// Disks are small file systems mounted on the servers' directories. The caller must run in a
// private mount namespace. Close unmounts them.
//
// If this process is killed, the mounts disappear with the namespace, unless one of its threads is
// waiting for its own FUSE response (see package disk). The process therefore avoids accessing the
// FUSE mounts that it serves. The exception is a btrfs on top of a FUSE disk: a kill -9 while that
// disk hangs may leave the process and its loop device behind until the FUSE connection is aborted.
type Disks struct {
	tools tool.Runner
	// logs and pools are the fault-injecting disks, keyed by server name. They are empty without
	// FUSE.
	logs, pools map[string]*disk.Disk
	unmounts    []func() error // unmount functions, in mount order
	hasMirrors  bool           // synchronous volumes lose unsynced data in a power failure
}

const (
	poolBytes = 512 << 20
	logBytes  = 160 << 20
)

// Mount gives every server a small disk for its pool and another for its Raft log. Call it before
// the servers first start. The pool uses btrfs if the server serves NFS. Both disks support fault
// injection if FUSE is available.
func Mount(ctx context.Context, servers []*local.Server) (*Disks, error) {
	return mountDisks(ctx, servers, false)
}

// MountForMirrors is like Mount, but a power failure also affects the replicas of synchronous
// volumes. The pools must be directories.
func MountForMirrors(ctx context.Context, servers []*local.Server) (*Disks, error) {
	return mountDisks(ctx, servers, true)
}

func mountDisks(ctx context.Context, servers []*local.Server, hasMirrors bool) (*Disks, error) {
	d := &Disks{tools: tool.NewMachine(), hasMirrors: hasMirrors, logs: map[string]*disk.Disk{}, pools: map[string]*disk.Disk{}}
	for _, s := range servers {
		if err := d.mountPool(ctx, s); err != nil {
			return nil, err
		}
		if err := d.mountRaftLogDisk(s); err != nil {
			return nil, fmt.Errorf("disk of the raft log of %s: %w", s.Name, err)
		}
	}
	return d, nil
}

func (d *Disks) runCommand(ctx context.Context, command ...string) error {
	_, err := d.tools.Run(ctx, tool.Cmd{Name: command[0], Args: command[1:]})
	return err
}

// mountRaftLogDisk mounts the Raft log's disk: a fault-injecting FUSE layer over a small tmpfs.
func (d *Disks) mountRaftLogDisk(s *local.Server) error {
	if err := d.mountTmpfs(logBackingDir(s), logBytes); err != nil {
		return err
	}
	return d.mountFaultLayer(s, d.logs, disk.Mount, logBackingDir(s), s.Disk())
}

// mountTmpfs creates dir and mounts an empty tmpfs of the given size on it.
func (d *Disks) mountTmpfs(dir string, size int) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if err := syscall.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprintf("size=%d", size)); err != nil {
		return err
	}
	// Unmount lazily: this process has closed its files, but a server may still be exiting.
	d.unmounts = append(d.unmounts, func() error { return syscall.Unmount(dir, syscall.MNT_DETACH) })
	return nil
}

// mountFaultLayer mounts a fault-injecting FUSE disk over a backing directory. The arguments
// "below" and "at" are the backing directory and the mount point. Without FUSE it falls back to a
// bind mount.
func (d *Disks) mountFaultLayer(s *local.Server, disks map[string]*disk.Disk, mount func(below, at string) (*disk.Disk, error), below, at string) error {
	failing, err := mount(below, at)
	if err != nil {
		clear(disks)
		return syscall.Mount(below, at, "", syscall.MS_BIND, "")
	}
	disks[s.Name] = failing
	d.unmounts = append(d.unmounts, failing.Close)
	return nil
}

// logBackingDir returns the backing directory of the Raft log's disk. This process must use it
// instead of the FUSE mount that it serves.
func logBackingDir(s *local.Server) string { return s.Disk() + ".space" }

// Heal clears the faults of all disks. A process that is blocked on a disk cannot be killed until
// then.
func (d *Disks) Heal() {
	for _, disks := range []map[string]*disk.Disk{d.logs, d.pools} {
		for _, failing := range disks {
			failing.Set(disk.Fault{})
		}
	}
}

// closeTimeout is how long the children of killed servers, such as Ganesha, may take to exit.
const closeTimeout = 30 * time.Second

// Close unmounts all disks. The servers must have exited. It waits for any other process that still
// uses a disk.
func (d *Disks) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	var errs []error
	for _, unmount := range slices.Backward(d.unmounts) {
		errs = append(errs, local.Await(ctx, "a disk to be unused", func(context.Context) (bool, error) {
			err := unmount()
			return err == nil, err
		}))
	}
	d.unmounts = nil
	clear(d.logs)
	clear(d.pools)
	return errors.Join(errs...)
}

// ballastName is the name of the file that fills a disk. A pool treats it as an unmanaged object.
const ballastName = "ballast"

// fillDisk returns an injector that uses up all free space in dir. Healing frees the space and
// restarts the server if it has exited.
func fillDisk(dir func(*local.Server) string) func(context.Context, *World, *local.Server, *rand.Rand) (Heal, error) {
	return func(_ context.Context, _ *World, target *local.Server, _ *rand.Rand) (Heal, error) {
		path := filepath.Join(dir(target), ballastName)
		heal := func(context.Context) error {
			if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return fmt.Errorf("ballast: %w", err)
			}
			return ensureRunning(target)
		}
		return heal, fillDiskWithFile(path)
	}
}

func fillDiskWithFile(path string) (err error) {
	file, err := os.Create(path)
	if err != nil {
		return fmt.Errorf("ballast: %w", err)
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	// Allocating takes up the space as writing would, but is much faster.
	for block := int64(64 << 20); block >= 4096; {
		info, err := file.Stat()
		if err != nil {
			return fmt.Errorf("ballast: %w", err)
		}
		switch err := syscall.Fallocate(int(file.Fd()), 0, info.Size(), block); {
		case errors.Is(err, syscall.ENOSPC):
			block /= 2
		case err != nil && !errors.Is(err, syscall.EINTR):
			return fmt.Errorf("ballast: %w", err)
		}
	}
	return nil
}

// injectDiskFault returns a Fault.Inject function that makes one of the target server's disks
// misbehave. selectDisks chooses the disk, and newFault creates the fault.
func injectDiskFault(selectDisks func(*Disks) map[string]*disk.Disk, newFault func(*rand.Rand) disk.Fault) func(context.Context, *World, *local.Server, *rand.Rand) (Heal, error) {
	return func(_ context.Context, w *World, target *local.Server, random *rand.Rand) (Heal, error) {
		victim := selectDisks(w.Disks)[target.Name]
		victim.Set(newFault(random))
		heal := func(context.Context) error {
			victim.Set(disk.Fault{})
			return ensureRunning(target)
		}
		return heal, nil
	}
}

func raftLogDisks(d *Disks) map[string]*disk.Disk { return d.logs }

func poolDisks(d *Disks) map[string]*disk.Disk { return d.pools }

func hangFault(*rand.Rand) disk.Fault { return disk.Fault{Hang: true} }

func ioErrorFault(*rand.Rand) disk.Fault { return disk.Fault{Err: syscall.EIO} }

const minDelay, maxDelay = 5 * time.Millisecond, 205 * time.Millisecond

func delayFault(random *rand.Rand) disk.Fault {
	return disk.Fault{Delay: minDelay + time.Duration(random.Int64N(int64(maxDelay-minDelay)))}
}
