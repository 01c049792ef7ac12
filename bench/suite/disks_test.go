package suite

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	fusefs "github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/chaos/local"
)

const (
	diskSize        = 1 << 40 // Images are sparse.
	imageSuffix     = ".img"
	slowSync        = 10 * time.Millisecond
	slowDiskCommand = "slow-disk"
	slowFileName    = "disk"
)

// fileSystem is a file system and the pool driver that runs on it.
type fileSystem struct {
	name, driver string
	mkfsOptions  []string
	isSlow       bool   // whether each flush of its device takes slowSync
	description  string // text for the detail of a row
	titleSuffix  string // text that distinguishes its rows from those of ext4
}

func ext4Disk() fileSystem {
	return fileSystem{
		name: "ext4", driver: "dir", description: "ext4 with a journal",
		// A lazy initialization would run during the measurement.
		mkfsOptions: []string{"-T", "largefile4", "-J", "size=64", "-E", "lazy_itable_init=0,lazy_journal_init=0"},
	}
}

func xfsDisk() fileSystem {
	return fileSystem{name: "xfs", driver: "dir", mkfsOptions: []string{"-l", "size=64m"}, description: "XFS", titleSuffix: ", pools on XFS"}
}

func slowDisk() fileSystem {
	fs := ext4Disk()
	fs.isSlow, fs.titleSuffix = true, ", disks whose sync takes 10 ms"
	return fs
}

// mountPool is a poolKind that gives each server its own disk.
func (fs fileSystem) mountPool(b *testing.B, server *local.Server) {
	mountImage(b, fs, server.PoolDir(), diskSize)
}

func (fs fileSystem) mountTempDir(b *testing.B) string {
	dir := b.TempDir()
	mountImage(b, fs, dir, diskSize)
	return dir
}

// mountImage mounts a new file system on dir and returns its loop device.
func mountImage(b *testing.B, fs fileSystem, dir string, size int64) string {
	b.Helper()
	return formatAndMount(b, fs, createImage(b, dir, size), dir)
}

func createImage(b *testing.B, dir string, size int64) string {
	b.Helper()
	if os.Getuid() != 0 {
		b.Skip("needs root, to create loop devices")
	}
	image := dir + imageSuffix
	mustSucceed(b, errors.Join(os.WriteFile(image, nil, 0o600), os.Truncate(image, size)))
	return image
}

func formatAndMount(b *testing.B, fs fileSystem, image, dir string) string {
	b.Helper()
	runProgram(b, "mkfs."+fs.name, append([]string{"-q", image}, fs.mkfsOptions...)...)
	if fs.isSlow {
		image = delaySyncs(b, image)
	}
	device := mountLoop(b, image, dir)
	b.Cleanup(func() { mustSucceed(b, unix.Unmount(dir, unix.MNT_DETACH)) })
	return device
}

// attachLoop uses direct I/O, because a buffered device would cache all data a second time.
func attachLoop(b *testing.B, image string) string {
	b.Helper()
	return runProgram(b, "losetup", "--find", "--show", "--direct-io=on", image)
}

func mountLoop(b *testing.B, image, dir string) string {
	b.Helper()
	device := attachLoop(b, image)
	// The kernel detaches a mounted device when it is unmounted.
	defer runProgram(b, "losetup", "--detach", device)
	runProgram(b, "mount", device, dir)
	return filepath.Base(device)
}

// delaySyncs returns the path of a slowFile for the image.
func delaySyncs(b *testing.B, image string) string {
	// A process that waits for its own FUSE server cannot be killed, so a child serves it.
	point := b.TempDir()
	exited := startProcess(b, exec.CommandContext(context.WithoutCancel(b.Context()), testBinary(b), slowDiskCommand, image, point))
	image = filepath.Join(point, slowFileName)
	awaitProcess(b, "the slow disk", exited, func() error { _, err := os.Stat(image); return err })
	// The child exits when the loop device closes the file.
	b.Cleanup(func() { mustSucceed(b, unix.Unmount(point, unix.MNT_DETACH)) })
	return image
}

// slowFile passes requests to an image without a cache, and delays only syncs. Unlike dm-delay, it
// needs no device mapper.
type slowFile struct {
	fusefs.Inode
	image *fusefs.LoopbackFile
}

func serveSlowDisk(image, point string) error {
	file, err := os.OpenFile(image, os.O_RDWR|unix.O_DIRECT, 0)
	if err != nil {
		return err
	}
	root, slow := &fusefs.Inode{}, &slowFile{image: fusefs.NewLoopbackFileFromOS(file)}
	server, err := fusefs.Mount(point, root, &fusefs.Options{
		OnAdd: func(ctx context.Context) {
			root.AddChild(slowFileName, root.NewPersistentInode(ctx, slow, fusefs.StableAttr{}), false)
		},
		MountOptions: fuse.MountOptions{
			DirectMountStrict: true, DisableXAttrs: true, DisableSplice: true, MaxWrite: mib, MaxBackground: 128, ExtraCapabilities: fuse.CAP_ASYNC_DIO,
		},
	})
	if err == nil {
		server.Wait()
	}
	return err
}

func (f *slowFile) Getattr(ctx context.Context, _ fusefs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	return f.image.Getattr(ctx, out)
}

// Open hides the other methods of the image, so that closing one handle does not close it.
func (f *slowFile) Open(context.Context, uint32) (fusefs.FileHandle, uint32, syscall.Errno) {
	return struct {
		fusefs.FileReader
		fusefs.FileWriter
		fusefs.FileAllocater
	}{f.image, f.image, f.image}, fuse.FOPEN_DIRECT_IO, 0
}

func (f *slowFile) Fsync(ctx context.Context, _ fusefs.FileHandle, flags uint32) syscall.Errno {
	elapsed := time.After(slowSync)
	errno := f.image.Fsync(ctx, flags)
	<-elapsed
	return errno
}
