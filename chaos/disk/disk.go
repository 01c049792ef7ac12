// Package disk exposes a directory through a FUSE file system that injects disk faults. Writes can
// be slow, hang or fail, and a simulated power failure discards unsynced data or tears the last
// write. Reads always succeed, as if served from a cache, unless the page is being written.
//
// The process that mounts a disk also serves its FUSE requests, so it should access the backing
// directory instead of the mount. If the process were killed while one of its threads waited for
// its own response, it would never exit and the mount would remain.
//
// The package needs root and /dev/fuse, and does not interpret the stored data. Only file data can
// be lost; directory changes always persist. The kernel does not forward syncfs to FUSE, so syncfs
// never blocks or fails. Code that depends on either is tested on images of a real file system.
// Ioctls (and so project quotas and FICLONE) and O_TMPFILE are not supported. Access times are
// those of the backing directory.
package disk

import (
	"fmt"
	"sync"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"

	"github.com/cairn-storage/cairn/internal/fusemount"
)

// Fault is applied to every operation that modifies the disk. The zero value is a healthy disk.
type Fault struct {
	Delay time.Duration // delay added to each modification
	Hang  bool          // modifications block until the next call of Set
	Err   syscall.Errno // error that modifications return
}

// entryCacheTimeout is how long the kernel may cache name lookups. It can be long because no code
// renames or removes files in use in the backing directory. Attributes are never cached, because
// DropUnsynced modifies the backing files.
const entryCacheTimeout = time.Hour

// Disk is a backing directory exposed at a mount point. It is safe for concurrent use.
type Disk struct {
	server *fuse.Server

	mu      sync.Mutex
	fault   Fault
	changed chan struct{}       // closed when the fault changes
	dirty   map[uint64]*undoLog // undo logs by inode; nil if the disk never loses data
	// canLose selects the files that can lose data, by their path when they are opened. Nil selects
	// all.
	canLose func(path string) bool
}

// Mount mounts a fault-injecting disk that stores its data in the backing directory. The "at"
// argument is the mount point. Both directories must exist.
func Mount(backing, at string) (*Disk, error) {
	return mountFUSE(&Disk{changed: make(chan struct{}), dirty: map[uint64]*undoLog{}}, backing, at)
}

// MountLasting is like Mount, but the disk never loses data. It keeps no undo log, so it suits
// writers that never sync or that only use syncfs.
func MountLasting(backing, at string) (*Disk, error) {
	return mountFUSE(&Disk{changed: make(chan struct{})}, backing, at)
}

// MountSelective is like Mount, but a file loses data only if canLose accepts its path, which is
// relative to the disk's root.
func MountSelective(backing, at string, canLose func(path string) bool) (*Disk, error) {
	return mountFUSE(&Disk{changed: make(chan struct{}), dirty: map[uint64]*undoLog{}, canLose: canLose}, backing, at)
}

func mountFUSE(d *Disk, backing, at string) (*Disk, error) {
	var stat syscall.Stat_t
	if err := syscall.Stat(backing, &stat); err != nil {
		return nil, fmt.Errorf("disk %s: %w", backing, err)
	}
	root := &fs.LoopbackRoot{Path: backing, Dev: stat.Dev}
	top := &node{LoopbackNode: &fs.LoopbackNode{RootData: root}, disk: d}
	root.RootNode = top
	entryTimeout := entryCacheTimeout
	// A read of MaxWrite bytes does not fit into a pipe, and the library logs each such splice.
	server, err := fusemount.Mount(at, top, &fs.Options{
		MountOptions:    fuse.MountOptions{DirectMountStrict: true, FsName: backing, Name: "cairn-disk", MaxWrite: 1 << 20, DisableSplice: true},
		NullPermissions: true,
		EntryTimeout:    &entryTimeout,
	})
	if err != nil {
		return nil, fmt.Errorf("disk %s: mount: %w", at, err)
	}
	d.server = server
	return d, nil
}

// Set replaces the current fault. The zero Fault heals the disk. Blocked operations continue under
// the new fault.
func (d *Disk) Set(fault Fault) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.fault = fault
	close(d.changed)
	d.changed = make(chan struct{})
}

// Close heals and unmounts the disk. No process may still be using it.
func (d *Disk) Close() error {
	d.Set(Fault{})
	if err := d.server.Unmount(); err != nil {
		return fmt.Errorf("disk: unmount: %w", err)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for ino, u := range d.dirty {
		_ = u.file.Close() // Discard the undo log without applying it, so unsynced writes stay in the file.
		delete(d.dirty, ino)
	}
	return nil
}

// applyFault delays, blocks or fails a modification according to the current fault. As on a real
// disk, a signal cannot interrupt the wait.
func (d *Disk) applyFault() syscall.Errno {
	for {
		d.mu.Lock()
		fault, changed := d.fault, d.changed
		d.mu.Unlock()
		if fault.Err != 0 {
			return fault.Err
		}
		var delayElapsed <-chan time.Time
		if !fault.Hang {
			if fault.Delay == 0 {
				return 0
			}
			delayElapsed = time.After(fault.Delay)
		}
		select {
		case <-delayElapsed:
			return 0
		case <-changed:
		}
	}
}
