package disk

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/nbd/client"
	"github.com/cairn-storage/cairn/internal/fusemount"
)

// Constants from the NBD specification.
const (
	exportReadOnly = 1 << 1 // NBD_FLAG_READ_ONLY
	flagNoHole     = 1 << 1 // NBD_CMD_FLAG_NO_HOLE
)

// fuseFile is a volume as a FUSE file. It caches nothing: each operation is one NBD request.
type fuseFile struct {
	fs.Inode
	relay *requester
	size  atomic.Int64
	// maxBufferBytes limits the buffers for incoming requests, unless it is 0.
	maxBufferBytes int
	// changes counts the completed changes that need a flush, and flushed those that had one.
	changes, flushed atomic.Uint64

	// canUseFUA is false for an attachment, whose relay needs the flushes to empty its journal.
	canUseFUA  bool
	writes     atomic.Uint64 // started since the last Fsync
	loneWrites atomic.Uint64 // consecutive writes that each had their own Fsync
}

const maxRequestBytes = 1 << 20

// minLoneWrites is the number of lone writes after which the next is expected to be one too.
// Concurrent writers rarely reach it. With FUA, they would share fewer syncs.
const minLoneWrites = 16

var _ interface {
	fs.NodeGetattrer
	fs.NodeStatfser
	fs.NodeOpener
	fs.NodeReader
	fs.NodeWriter
	fs.NodeFsyncer
	fs.NodeAllocater
	fs.NodeReleaser
} = (*fuseFile)(nil)

// open mounts a file system that contains only f, opens f and unmounts it again. The file system
// then lives for as long as the file is open, and no mount can outlive this process.
func (f *fuseFile) open(name string, mode int) (fd int, err error) {
	dir, err := os.MkdirTemp(Dir, "fuse-")
	if err != nil {
		return -1, err
	}
	defer os.Remove(dir)
	if err := f.serve(dir, name, true); err != nil {
		return -1, err
	}
	// os.Open would add the file to this process's poller, which can deadlock a FUSE server.
	fd, err = unix.Open(filepath.Join(dir, name), mode|unix.O_DIRECT|unix.O_CLOEXEC, 0)
	return fd, errors.Join(err, unix.Unmount(dir, unix.MNT_DETACH))
}

// ServeFile serves a FUSE file system that another process has mounted with the descriptor fuseFD
// of /dev/fuse. Its only file has the given name and the largest possible size, and sends NBD
// requests to conn, whose server must support FUA. ServeFile returns once the file can be opened.
// It owns fuseFD and conn.
func ServeFile(fuseFD int, name string, conn net.Conn) error {
	return (&fuseFile{relay: newRequester(conn), canUseFUA: true}).serveMounted(fuseFD, name)
}

// ServeReadOnlyFile is like ServeFile for a file that is only read, and needs fewer resources.
func ServeReadOnlyFile(fuseFD int, name string, conn net.Conn) error {
	// go-fuse leaves up to 17 threads waiting for requests, each with a buffer. A read returns its
	// buffer before it runs, so one suffices for any number of concurrent reads.
	return (&fuseFile{relay: newRequester(conn), maxBufferBytes: 3 * maxRequestBytes / 2}).serveMounted(fuseFD, name)
}

func (f *fuseFile) serveMounted(fuseFD int, name string) error {
	f.size.Store(1 << 62)
	return f.serve("/dev/fd/"+strconv.Itoa(fuseFD), name, false)
}

// serve starts the server of a file system that contains only f. Unless it should mount, the mount
// point names a descriptor.
func (f *fuseFile) serve(point, name string, shouldMount bool) error {
	// Each request in progress holds up to 1 MiB at both ends of the socket, and a node has many files.
	root, mount, maxRequests := &fs.Inode{}, fs.Mount, 32
	if shouldMount {
		mount, maxRequests = fusemount.Mount, 128
	}
	server, err := mount(point, root, &fs.Options{
		OnAdd: func(ctx context.Context) {
			root.AddChild(name, root.NewPersistentInode(ctx, f, fs.StableAttr{}), false)
		},
		MountOptions: fuse.MountOptions{
			Name: "cairn", DirectMountStrict: shouldMount, DisableXAttrs: true, MaxWrite: maxRequestBytes, MaxBackground: maxRequests,
			MaxInflightRequestBytes: f.maxBufferBytes,
			// The data is in memory anyway, and splicing needs /dev/null, which a relay may lack.
			DisableSplice: true,
			// Without this capability the loop driver sends one request at a time.
			ExtraCapabilities: fuse.CAP_ASYNC_DIO,
		},
	})
	if err != nil {
		return fmt.Errorf("mount FUSE: %w", err)
	}
	go func() { // The kernel may drop the request for Release when it destroys the file system.
		server.Wait()
		f.relay.conn.Close()
	}()
	return nil
}

func (f *fuseFile) Getattr(_ context.Context, _ fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	out.Mode, out.Size = 0o600, uint64(f.size.Load())
	return 0
}

// Statfs reports the block size, which the loop driver uses as the granularity of discards.
func (f *fuseFile) Statfs(_ context.Context, out *fuse.StatfsOut) syscall.Errno {
	out.Bsize = 4096
	return 0
}

func (f *fuseFile) Open(context.Context, uint32) (fs.FileHandle, uint32, syscall.Errno) {
	return struct{}{}, fuse.FOPEN_DIRECT_IO | fuse.FOPEN_NOFLUSH, 0 // Without a handle, Release is not called.
}

// Read returns no result with an error. go-fuse would drop the error, and send the buffer's old bytes.
func (f *fuseFile) Read(_ context.Context, _ fs.FileHandle, into []byte, offset int64) (fuse.ReadResult, syscall.Errno) {
	if errno := f.relay.roundTrip(client.Request{Command: client.Read, Offset: uint64(offset), Length: uint32(len(into))}, into); errno != 0 {
		return nil, errno
	}
	return fuse.ReadResultData(into), 0
}

// Write uses FUA if it expects a flush for this write alone, which saves that flush's round trip.
// The loop driver has no FUA, so the kernel's own arrives as a write and a flush.
func (f *fuseFile) Write(_ context.Context, _ fs.FileHandle, data []byte, offset int64) (uint32, syscall.Errno) {
	q := client.Request{Command: client.Write, Offset: uint64(offset), Length: uint32(len(data))}
	isFirstChange := f.writes.Add(1) == 1 && f.changes.Load() == f.flushed.Load()
	if f.canUseFUA && isFirstChange && f.loneWrites.Load() >= minLoneWrites {
		q.Flags = client.FlagFUA
	}
	errno := f.relay.roundTrip(q, data)
	if q.Flags != client.FlagFUA || errno != 0 {
		f.changes.Add(1)
	}
	return q.Length, errno
}

// Fsync skips a flush that follows no change. A journal sends one before each commit, and the kernel
// sends one while it creates the loop device, which is before the relay serves requests.
func (f *fuseFile) Fsync(context.Context, fs.FileHandle, uint32) syscall.Errno {
	if writes := f.writes.Swap(0); writes == 1 {
		f.loneWrites.Add(1)
	} else if writes > 1 {
		f.loneWrites.Store(0)
	}
	changes := f.changes.Load()
	if changes == f.flushed.Load() {
		return 0
	}
	errno := f.relay.roundTrip(client.Request{Command: client.Flush}, nil)
	if errno == 0 {
		f.flushed.Store(changes) // Overwriting a higher count only causes another flush.
	}
	return errno
}

// Allocate serves discards and requests to write zeros. The loop driver punches holes for both, so
// a hole must read as zeros, which an NBD trim does not promise.
func (f *fuseFile) Allocate(_ context.Context, _ fs.FileHandle, offset, length uint64, mode uint32) syscall.Errno {
	q := client.Request{Command: client.WriteZeroes, Offset: offset, Length: uint32(length)}
	switch {
	case length > math.MaxUint32, mode&(unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_ZERO_RANGE) == 0:
		return syscall.EOPNOTSUPP
	case mode&unix.FALLOC_FL_ZERO_RANGE != 0:
		q.Flags = flagNoHole
	}
	defer f.changes.Add(1)
	return f.relay.roundTrip(q, nil)
}

// Release is called when the loop device is removed, even if a new mount namespace has copied the
// mount. Closing the connection stops the relay.
func (f *fuseFile) Release(context.Context, fs.FileHandle) syscall.Errno {
	f.relay.conn.Close()
	return 0
}
