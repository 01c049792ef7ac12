package tree

import (
	"errors"
	"fmt"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Constants for FS_IOC_FIEMAP, from linux/fiemap.h.
const (
	fiemapRequest = 0xc020660b
	fiemapSync    = 1
	extentLast    = 0x1
	extentMerged  = 0x1000
	extentShared  = 0x2000
)

// maxExtents is the most that one query returns.
const maxExtents = 128

type fiemap struct {
	start, length           uint64
	flags, mapped, capacity uint32
	_                       uint32
	extents                 [maxExtents]fiemapExtent
}

type fiemapExtent struct {
	logical, physical, length uint64
	_                         [2]uint64
	flags                     uint32
	_                         [3]uint32
}

// physicalExtent is a range of a file that is stored contiguously on disk.
type physicalExtent struct {
	start, end int64
	diskOffset uint64
}

// physicalExtents returns, in order, the extents of a file that are stored verbatim: not encoded,
// inline or unwritten. It flushes pending writes first. It returns none if the file system does not
// support FIEMAP.
func physicalExtents(file *os.File, size int64) ([]physicalExtent, error) {
	var all []physicalExtent
	flags := uint32(fiemapSync)
	for next := uint64(0); next < uint64(size); {
		extents, err := queryExtents(int(file.Fd()), &fiemap{start: next, length: uint64(size) - next, flags: flags, capacity: maxExtents})
		if len(extents) == 0 {
			return all, err
		}
		flags = 0
		for _, e := range extents {
			if e.flags&^(extentLast|extentMerged|extentShared) == 0 {
				all = append(all, physicalExtent{int64(e.logical), int64(e.logical + e.length), e.physical})
			}
			if next = e.logical + e.length; e.flags&extentLast != 0 {
				return all, nil
			}
		}
	}
	return all, nil
}

// queryExtents returns no extents if the file system does not support FIEMAP.
func queryExtents(fd int, m *fiemap) ([]fiemapExtent, error) {
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), fiemapRequest, uintptr(unsafe.Pointer(m)))
	switch {
	case errno == unix.EOPNOTSUPP, errno == unix.ENOTTY, errno == unix.EINVAL, errno == unix.EBADR:
		return nil, nil
	case errno != 0:
		return nil, fmt.Errorf("extents: %w", errno)
	case m.mapped > m.capacity:
		return nil, errors.New("extents: the kernel returned more than were requested")
	}
	return m.extents[:m.mapped], nil
}

// LimitExtents returns the offset up to which a range of a file has at most count extents, with at most
// size bytes in them. It returns end if the file system does not report extents.
func LimitExtents(fd int, start, end int64, count int, size int64) (int64, error) {
	count = min(count, maxExtents)
	extents, err := queryExtents(fd, &fiemap{start: uint64(start), length: uint64(end - start), capacity: uint32(count)})
	for i, e := range extents {
		from := max(start, int64(e.logical))
		length := min(size, int64(e.logical+e.length)-from)
		if size -= length; size == 0 || i == count-1 {
			return min(end, from+length), nil
		}
	}
	return end, err
}

// sharedExtents returns the sorted ranges in which two files on one file system use the same disk
// blocks.
func sharedExtents(a, b *os.File, size int64) ([]Difference, error) {
	if same, err := isSameFileSystem(a, b); err != nil || !same {
		return nil, err
	}
	p, err := physicalExtents(a, size)
	if err != nil || len(p) == 0 {
		return nil, err
	}
	q, err := physicalExtents(b, size)
	if err != nil {
		return nil, err
	}
	var both []Difference
	for len(p) > 0 && len(q) > 0 {
		start, end := max(p[0].start, q[0].start), min(p[0].end, q[0].end)
		if start < end && p[0].diskOffset+uint64(start-p[0].start) == q[0].diskOffset+uint64(start-q[0].start) {
			both = append(both, Difference{Start: start, End: end})
		}
		if p[0].end < q[0].end {
			p = p[1:]
		} else {
			q = q[1:]
		}
	}
	return both, nil
}

// isSameFileSystem reports whether two files are certainly on the same file system. It also
// compares mount IDs, because btrfs subvolumes have different device numbers.
func isSameFileSystem(a, b *os.File) (bool, error) {
	var x, y unix.Statx_t
	for file, st := range map[*os.File]*unix.Statx_t{a: &x, b: &y} {
		if err := unix.Statx(int(file.Fd()), "", unix.AT_EMPTY_PATH, unix.STATX_BASIC_STATS|unix.STATX_MNT_ID, st); err != nil {
			return false, fmt.Errorf("stat: %w", err)
		}
	}
	device := x.Dev_major == y.Dev_major && x.Dev_minor == y.Dev_minor
	return device || x.Mask&y.Mask&unix.STATX_MNT_ID != 0 && x.Mnt_id == y.Mnt_id, nil
}
