package block_test

import (
	"context"
	"errors"
	"os"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/internal/block"
	"github.com/cairn-storage/cairn/internal/block/blockfile"
)

type fault string

const (
	noFault    fault = ""
	tornWrite  fault = "torn write"
	failedSync fault = "failed sync"
)

// faultyDisk makes the system calls of a real layer fail. It returns only that layer's errors.
type faultyDisk struct {
	block.Device
	t    *testing.T
	file *blockfile.Device // the lowest layer of Device

	searches atomic.Int64 // calls of faultyStore.Extents

	mu    sync.Mutex
	fault fault        // cleared when it occurs
	undo  func() error // loses the write that the next sync fails to store
}

// setFault returns the previous fault, if that has not occurred.
func (d *faultyDisk) setFault(next fault) (pending fault) {
	d.mu.Lock()
	defer d.mu.Unlock()
	pending, d.fault = d.fault, next
	return pending
}

func (d *faultyDisk) TryRead(p []byte, offset int64) bool {
	return d.Device.(block.CachedReader).TryRead(p, offset)
}

func (d *faultyDisk) Write(ctx context.Context, p []byte, offset int64) error {
	d.mu.Lock()
	switch d.fault {
	case tornWrite:
		d.fault = noFault
		middle := (offset + int64(len(p)/2)) / sectorSize * sectorSize
		p = d.unreadableFrom(p, int(middle-offset))
	case failedSync:
		old := make([]byte, len(p))
		d.check(d.Read(ctx, old, offset))
		d.undo = func() error { return d.file.Write(ctx, old, offset) }
	}
	d.mu.Unlock()
	return d.Device.Write(ctx, p, offset)
}

// unreadableFrom returns a copy of p of which the kernel writes n bytes before it fails with EFAULT.
func (d *faultyDisk) unreadableFrom(p []byte, n int) []byte {
	boundary := (n/os.Getpagesize() + 1) * os.Getpagesize()
	pages, err := unix.Mmap(-1, 0, boundary+len(p), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
	d.check(err)
	d.t.Cleanup(func() { d.check(unix.Munmap(pages)) })
	copy(pages[boundary-n:], p)
	d.check(unix.Mprotect(pages[boundary:], unix.PROT_NONE))
	return pages[boundary-n:][:len(p)]
}

func (d *faultyDisk) Flush(ctx context.Context) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.undo != nil {
		d.check(d.undo())
		d.fault, d.undo = noFault, nil
		defer d.disconnect()()
	}
	return d.Device.Flush(ctx)
}

// disconnect replaces the file's descriptor by one on which all I/O fails.
func (d *faultyDisk) disconnect() (reconnect func()) {
	fd := int(d.file.File.Fd())
	saved, dupErr := unix.Dup(fd)
	broken, openErr := unix.Open(d.file.File.Name(), unix.O_PATH, 0)
	d.check(errors.Join(dupErr, openErr, unix.Dup3(broken, fd, unix.O_CLOEXEC), unix.Close(broken)))
	return func() { d.check(errors.Join(unix.Dup3(saved, fd, unix.O_CLOEXEC), unix.Close(saved))) }
}

func (d *faultyDisk) check(err error) {
	if err != nil {
		d.t.Errorf("inject a fault: %v", err)
	}
}
