package lvm

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/mounts"
)

// shareMounts holds the additional state of a pool of file shares.
type shareMounts struct {
	fsType fsType // file system of new shares
	dir    string // parent directory of the mount points, which are named after the replica or snapshot

	mu sync.Mutex
	// grownTo maps each mount point to the volume size to which its file system was last extended.
	grownTo map[string]number
}

// mountFlags keep the node from trusting device files and setuid bits that users write. They make
// no difference to NFS clients.
const mountFlags = unix.MS_NODEV | unix.MS_NOSUID

// exportRoot returns the path that exporters serve for a volume: its device or its mount point.
func (p *store) exportRoot(v volume) string {
	if p.files == nil {
		return v.Path
	}
	if snap := v.tags["snapshot"]; snap != "" {
		return filepath.Join(p.files.dir, v.tags["of"]+"+"+snap)
	}
	return filepath.Join(p.files.dir, v.tags["id"])
}

// mountState reports whether a volume's file system is mounted at its mount point and responds, and
// whether it is writable. The cost does not depend on the number of mounts.
func (p *store) mountState(v volume) (isMounted, writable bool) {
	var at unix.Statx_t
	var fs unix.Statfs_t
	root := p.exportRoot(v)
	if err := unix.Statx(unix.AT_FDCWD, root, unix.AT_SYMLINK_NOFOLLOW|unix.AT_NO_AUTOMOUNT, 0, &at); err != nil {
		return false, false
	}
	device, err := deviceNumber(v.Path)
	isMounted = err == nil && at.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0 && device == mounts.Device{Major: at.Dev_major, Minor: at.Dev_minor}
	return isMounted, isMounted && unix.Statfs(root, &fs) == nil && fs.Flags&unix.ST_RDONLY == 0
}

func deviceNumber(path string) (mounts.Device, error) {
	var st unix.Stat_t
	if err := unix.Stat(path, &st); err != nil {
		return mounts.Device{}, fmt.Errorf("%s: %w", path, err)
	}
	return mounts.Device{Major: unix.Major(st.Rdev), Minor: unix.Minor(st.Rdev)}, nil
}

// isExportable reports whether exporters can find the volume's data at its export root.
func (p *store) isExportable(v volume) bool {
	if p.files == nil || v.tags["sealed"] == sealing {
		return true
	}
	isMounted, _ := p.mountState(v)
	return isMounted
}

// isMountUpToDate reports whether the share's mount already matches its tags and size, so that
// ensureMounted would do nothing.
func (p *store) isMountUpToDate(v volume) bool {
	isMounted, writable := p.mountState(v)
	if !isMounted || writable != (v.tags["sealed"] == "") {
		return false
	}
	p.files.mu.Lock()
	defer p.files.mu.Unlock()
	return !writable || p.files.grownTo[p.exportRoot(v)] == v.Size
}

// ensureMounted mounts a share as its tags specify: read-only if it is sealed, otherwise writable
// and extended to fill its volume. A file system that was shut down by Seal stays mounted until its
// open files are closed.
func (o *op) ensureMounted(v *volume) error {
	if o.files == nil || o.isMountUpToDate(*v) {
		return nil
	}
	if isMounted, writable := o.mountState(*v); isMounted && writable && v.tags["sealed"] == "" {
		o.tryGrowFileSystem(*v)
		return nil
	}
	err := o.unmountPath(o.exportRoot(*v))
	if v.tags["sealed"] == sealing {
		if errors.Is(err, cairn.ErrInUse) {
			return nil
		}
		if err == nil {
			err = o.replayJournal(v)
		}
	}
	if err == nil {
		err = o.mount(*v, v.tags["sealed"] != "")
	}
	if err != nil {
		return err
	}
	if isMounted, _ := o.mountState(*v); !isMounted {
		return o.unmountShutDownFS(*v)
	}
	o.tryGrowFileSystem(*v)
	return nil
}

// unmountShutDownFS unmounts a file system that the kernel has shut down, for example after a disk
// error or in a full thin pool. The file system stays unusable until the exporters' mounts of it
// are removed too. The returned error tells the operator how to remove them.
func (o *op) unmountShutDownFS(v volume) error {
	device, err := deviceNumber(v.Path)
	all, listErr := mounts.Read(mounts.Own)
	if err := errors.Join(err, listErr, o.unmountPath(o.exportRoot(v))); err != nil {
		return err
	}
	run := "umount -l"
	for _, point := range slices.Sorted(maps.Keys(all)) {
		if all[point].Device == device && point != o.exportRoot(v) {
			run += " " + point
		}
	}
	return fmt.Errorf("%s: the kernel has shut down its file system; see dmesg for the cause, then run: %s && exportfs -f: %w", o.lvPath(v.Name), run, cairn.ErrUnavailable)
}

// tryGrowFileSystem calls growFileSystem and only logs a failure, because clients can keep using
// the share. The next Stat retries.
func (o *op) tryGrowFileSystem(v volume) {
	if err := o.growFileSystem(v); err != nil {
		o.log.Warn("lvm: a file system is smaller than its volume, and cannot be extended now", "replica", o.id, "error", err)
	}
}

// replayJournal finishes making a share read-only after Seal had to shut down its file system. It
// replays the journal by mounting and unmounting, and then sets the cairn.sealed tag.
func (o *op) replayJournal(v *volume) error {
	if err := o.mount(*v, false); err != nil {
		return err
	}
	if err := o.unmountPath(o.exportRoot(*v)); err != nil {
		return err
	}
	return o.setTags(v, "sealed="+sealed)
}

// mount mounts a volume's file system at its export root.
func (o *op) mount(v volume, readOnly bool) error {
	k, hasErrors, err := detectFS(v.Path)
	if err != nil {
		return err
	}
	damaged := fmt.Errorf("%s: its %s is damaged; run: %s %s: %w", o.lvPath(v.Name), k.name, k.repair, v.Path, cairn.ErrCorrupt)
	if hasErrors && !readOnly {
		return damaged
	}
	root := o.exportRoot(v)
	if err := os.MkdirAll(root, 0o700); err != nil {
		return err
	}
	flags, options := uintptr(mountFlags), k.writable
	if readOnly {
		flags, options = flags|unix.MS_RDONLY, k.readOnly
	}
	o.files.forgetFileSystemSize(root)
	err = o.runModifyingStep("mount "+root, func() error { return unix.Mount(v.Path, root, k.name, flags, options) })
	switch {
	case errors.Is(err, unix.EUCLEAN), errors.Is(err, unix.EBADMSG):
		return fmt.Errorf("%w: %w", damaged, err)
	case err != nil:
		return fmt.Errorf("mount %s at %s: %w; see dmesg for details", v.Path, root, err)
	}
	return nil
}

func (f *shareMounts) forgetFileSystemSize(root string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.grownTo, root)
}

// growFileSystem extends a writable file system to fill its volume.
func (o *op) growFileSystem(v volume) error {
	if o.files == nil || o.isMountUpToDate(v) {
		return nil
	}
	if _, writable := o.mountState(v); !writable {
		return nil // The file system is extended when it is next mounted writable.
	}
	k, _, err := detectFS(v.Path)
	if err != nil {
		return err
	}
	if err := o.runFSTool(k.grow(v.Path, o.exportRoot(v))); err != nil {
		return err
	}
	o.files.mu.Lock()
	defer o.files.mu.Unlock()
	o.files.grownTo[o.exportRoot(v)] = v.Size
	return nil
}

// unmountPath unmounts the file system at root, if any. It returns cairn.ErrInUse if the mount is
// busy.
func (o *op) unmountPath(root string) error {
	all, err := mounts.Read(mounts.Own)
	if _, isMounted := all[root]; err != nil || !isMounted {
		return err
	}
	err = o.runModifyingStep("unmount "+root, func() error {
		if err := unix.Unmount(root, unix.UMOUNT_NOFOLLOW); err != nil {
			return err
		}
		// Remove the mount point, because an empty directory could be mistaken for the share.
		return os.Remove(root)
	})
	if errors.Is(err, unix.EBUSY) {
		return fmt.Errorf("files are open there; to see who uses them, run: fuser -vm %s: %w", root, cairn.ErrInUse)
	}
	return err
}

// unmountVolume unmounts a volume's file system, if it is mounted.
func (o *op) unmountVolume(v volume) error {
	if o.files == nil {
		return nil
	}
	device, err := deviceNumber(v.Path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	all, listErr := mounts.Read(mounts.Own)
	if err := errors.Join(err, listErr); err != nil || all[o.exportRoot(v)].Device != device {
		return err
	}
	return o.unmountPath(o.exportRoot(v))
}

// mountSnapshot mounts a snapshot read-only, unless it is already mounted.
func (o *op) mountSnapshot(v volume) error {
	if o.isExportable(v) {
		return nil
	}
	return o.mount(v, true)
}

// unmountSnapshot unmounts a snapshot, unless it is in use.
func (o *op) unmountSnapshot(name string) error {
	if o.files == nil {
		return nil
	}
	if err := o.unmountPath(filepath.Join(o.files.dir, name)); !errors.Is(err, cairn.ErrInUse) {
		return err
	}
	return nil
}

// flushVolume syncs the volume's file system, if any, and then flushes its device.
func (o *op) flushVolume(v volume) error {
	if o.files != nil {
		if _, writable := o.mountState(v); writable {
			root, err := os.Open(o.exportRoot(v))
			if err != nil {
				return err
			}
			if err := errors.Join(unix.Syncfs(int(root.Fd())), root.Close()); err != nil {
				return fmt.Errorf("%s: flush: %w", o.exportRoot(v), err)
			}
		}
	}
	return flushDevice(v)
}

// superblock is the byte range of the ext4 superblock, which records that the file system is in
// use.
var superblock = span{start: 1024, end: 2048}

// ignoreSuperblockChange takes the byte ranges in which a volume differs from a snapshot, and drops
// them if only the ext4 superblock differs. ext4 rewrites its superblock after every snapshot. An
// idle share would otherwise always look changed and get new snapshots for ever.
func (o *op) ignoreSuperblockChange(snap, head volume, spans []span) ([]span, error) {
	const maxCompared = 16 << 20
	if o.files == nil || len(spans) != 1 || spans[0].start != 0 || spans[0].isDiscarded || spans[0].end > maxCompared {
		return spans, nil
	}
	if k, _, err := detectFS(head.Path); err != nil || k.name != "ext4" {
		return spans, err
	}
	release, err := o.claims.Read(snap.Name)
	if err != nil {
		return nil, err
	}
	defer release()
	f, done, err := o.openSnapshot(snap)
	if err != nil {
		return nil, err
	}
	old, err := readWithoutSuperblock(f.Name(), spans[0].end)
	if err := errors.Join(err, done()); err != nil {
		return nil, err
	}
	current, err := readWithoutSuperblock(head.Path, spans[0].end)
	if err != nil || !bytes.Equal(old, current) {
		return spans, err
	}
	return nil, nil
}

// readWithoutSuperblock reads the start of a device with direct I/O and zeroes the ext4 superblock
// in the result.
func readWithoutSuperblock(device string, size int64) ([]byte, error) {
	f, err := os.OpenFile(device, os.O_RDONLY|unix.O_DIRECT, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	aligned, err := unix.Mmap(-1, 0, int(size), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return nil, err
	}
	if _, err := f.ReadAt(aligned, 0); err != nil {
		return nil, errors.Join(err, unix.Munmap(aligned))
	}
	clear(aligned[superblock.start:superblock.end])
	return bytes.Clone(aligned), unix.Munmap(aligned)
}
