package fault

import (
	"context"
	"errors"
	"fmt"
	"os"
	"syscall"

	"github.com/cairn-storage/cairn/chaos/disk"
	"github.com/cairn-storage/cairn/chaos/local"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// mountPool mounts an empty disk over the pool, hiding any previous content. The disk is a
// fault-injecting FUSE layer over a small tmpfs. With NFS, the pool is a btrfs whose image is
// stored on that disk.
func (d *Disks) mountPool(ctx context.Context, s *local.Server) error {
	below, at := s.PoolDir()+".space", s.PoolDir()
	if s.ServesNFSFromBtrfs() {
		at += ".disk"
	}
	mount := disk.MountLasting
	if d.hasMirrors {
		mount = func(below, at string) (*disk.Disk, error) {
			return disk.MountSelective(below, at, func(path string) bool { return IsMirrorFile(below, path) })
		}
	}
	err := errors.Join(os.MkdirAll(at, 0o700), d.mountTmpfs(below, poolBytes))
	if err == nil {
		err = d.mountFaultLayer(s, d.pools, mount, below, at)
	}
	if err != nil {
		return fmt.Errorf("disk of the pool of %s: %w", s.Name, err)
	}
	if !s.ServesNFSFromBtrfs() {
		s.PoolSpace = below
		return nil
	}
	d.unmounts = append(d.unmounts, func() error { return syscall.Unmount(s.PoolDir(), 0) })
	return d.mountBtrfs(ctx, at, s.PoolDir())
}

// mountBtrfs creates a btrfs image in imageDir and mounts it on dir. The image gets a unique name,
// because mkfs.btrfs rejects the name of an image that is still mounted, even under another mount.
// It uses mixed block groups, so that space freed in a full pool is available to both data and
// metadata.
func (d *Disks) mountBtrfs(ctx context.Context, imageDir, dir string) error {
	file, err := os.CreateTemp(imageDir, "image-")
	if err != nil {
		return fmt.Errorf("disk of a pool: %w", err)
	}
	image := file.Name()
	if err := errors.Join(file.Truncate(poolBytes), file.Close()); err != nil {
		return fmt.Errorf("disk of a pool: %w", err)
	}
	if err := d.runCommand(ctx, "mkfs.btrfs", "-q", "--mixed", image); err != nil {
		return err
	}
	return d.runCommand(ctx, "mount", "-o", "loop,noatime", image, dir)
}

// CheckBtrfs returns an error if this machine cannot mount a btrfs on a loop device. It uses dir as
// scratch space and leaves the image there.
func CheckBtrfs(ctx context.Context, dir string) error {
	d := &Disks{tools: tool.NewMachine()}
	if err := d.mountBtrfs(ctx, dir, dir); err != nil {
		return err
	}
	return syscall.Unmount(dir, 0)
}
