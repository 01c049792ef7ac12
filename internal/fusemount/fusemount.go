// Package fusemount mounts FUSE file systems whose descriptors no child process inherits.
package fusemount

import (
	"errors"
	"fmt"
	"os"
	"strconv"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
)

const descriptors = "/proc/self/fd/"

// Mount is fs.Mount for the option DirectMountStrict, with which go-fuse opens /dev/fuse without
// O_CLOEXEC. The kernel fails a file system's requests only at the last close of that descriptor.
// If a child had a copy, all users of the mount would hang after the death of this process.
func Mount(point string, root fs.InodeEmbedder, options *fs.Options) (*fuse.Server, error) {
	return MountRaw(point, fs.NewNodeFS(root, options), &options.MountOptions)
}

// MountRaw is like Mount for a file system that manages its own node IDs.
func MountRaw(point string, files fuse.RawFileSystem, options *fuse.MountOptions) (*fuse.Server, error) {
	// Passing a descriptor of our own would skip the library's defence against a deadlock with this
	// process's poller. So no child may start until the library's descriptor has the flag.
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	server, err := fuse.NewServer(files, point, options)
	if err != nil {
		return nil, err
	}
	go server.Serve()
	if err := server.WaitMount(); err != nil {
		return nil, errors.Join(err, server.Unmount())
	}
	open, err := os.ReadDir(descriptors)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("find the descriptor of /dev/fuse: %w", err), server.Unmount())
	}
	for _, entry := range open {
		// Only a descriptor that was closed meanwhile has no target.
		if target, _ := os.Readlink(descriptors + entry.Name()); target == "/dev/fuse" {
			fd, _ := strconv.Atoi(entry.Name()) // The kernel lists only numbers.
			syscall.CloseOnExec(fd)
		}
	}
	return server, nil
}
