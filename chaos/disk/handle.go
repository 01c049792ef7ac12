package disk

import (
	"bytes"
	"context"
	"os"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fs"
	"golang.org/x/sys/unix"
)

// handle is an open file.
type handle struct {
	*fs.LoopbackFile
	file    *os.File
	disk    *Disk
	canLose bool
}

// Write implements fs.FileWriter.
func (h *handle) Write(ctx context.Context, data []byte, at int64) (uint32, syscall.Errno) {
	if errno := h.disk.applyFault(); errno != 0 {
		return 0, errno
	}
	if err := h.saveUndoData(data, at, int64(len(data))); err != nil {
		return 0, fs.ToErrno(err)
	}
	return h.LoopbackFile.Write(ctx, data, at)
}

// Writev implements fs.FileWritever. It joins the buffers into a single write.
func (h *handle) Writev(ctx context.Context, data [][]byte, at int64) (uint32, syscall.Errno) {
	return h.Write(ctx, bytes.Join(data, nil), at)
}

// Ioctl implements fs.FileIoctler. It rejects every ioctl, because it cannot tell which ones modify
// the disk.
func (h *handle) Ioctl(context.Context, uint32, uint64, []byte, []byte) (int32, syscall.Errno) {
	return 0, syscall.ENOTTY
}

// Fsync implements fs.FileFsyncer.
func (h *handle) Fsync(ctx context.Context, _ uint32) syscall.Errno {
	if errno := h.disk.applyFault(); errno != 0 {
		return errno
	}
	return fs.ToErrno(h.disk.markSynced(h.file))
}

// Allocate implements fs.FileAllocater.
func (h *handle) Allocate(ctx context.Context, at, size uint64, mode uint32) syscall.Errno {
	if errno := h.disk.applyFault(); errno != 0 {
		return errno
	}
	if mode&(unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_ZERO_RANGE) != 0 {
		if err := h.saveUndoData(nil, int64(at), int64(size)); err != nil {
			return fs.ToErrno(err)
		}
	}
	errno := h.LoopbackFile.Allocate(ctx, at, size, mode)
	if errno != syscall.EOPNOTSUPP || mode&unix.FALLOC_FL_ZERO_RANGE == 0 {
		return errno
	}
	// A tmpfs lacks this mode. Writing the zeros of a new file system's log would take very long.
	if errno := h.LoopbackFile.Allocate(ctx, at, size, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE); errno != 0 {
		return errno
	}
	return h.LoopbackFile.Allocate(ctx, at, size, mode&^unix.FALLOC_FL_ZERO_RANGE)
}

// PassthroughFd implements fs.FilePassthroughFder. It disables passthrough, which would let writes
// bypass fault injection.
func (h *handle) PassthroughFd() (int, bool) { return 0, false }

type directoryHandle interface {
	fs.FileReaddirenter
	fs.FileReleasedirer
	fs.FileSeekdirer
}

// directory is an open directory.
type directory struct {
	directoryHandle
	node *node
}

// Fsyncdir implements fs.FileFsyncdirer.
func (d *directory) Fsyncdir(ctx context.Context, flags uint32) syscall.Errno {
	return d.node.Fsync(ctx, nil, flags)
}
