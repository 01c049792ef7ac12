package node

import (
	"context"
	"log/slog"
	"path/filepath"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster/pools"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/btrfs"
	"github.com/cairn-storage/cairn/drivers/dir"
	"github.com/cairn-storage/cairn/drivers/lvm"
	"github.com/cairn-storage/cairn/drivers/zfs"
)

// OpenPool is a function that opens a pool with one storage driver. The used parameter is true if
// the node has opened the pool before. If a previously used pool lacks Cairn's ownership tag, its
// disk is not mounted, so the function must not initialize it as a new pool. If the result is an
// io.Closer, the node closes it at shutdown.
type OpenPool func(ctx context.Context, id cairn.PoolID, config PoolConfig, used bool, logger *slog.Logger) (drivers.Pool, error)

// Drivers returns the pool drivers by their names in the configuration.
func Drivers() map[string]OpenPool {
	return map[string]OpenPool{DriverDir: openDir, DriverBtrfs: openBtrfs, DriverLVM: openLVM, DriverZFS: openZFS}
}

// Names of drivers.
const (
	DriverDir   = "dir"
	DriverBtrfs = "btrfs"
	DriverLVM   = "lvm"
	DriverZFS   = "zfs"
)

func openZFS(ctx context.Context, id cairn.PoolID, config PoolConfig, used bool, logger *slog.Logger) (drivers.Pool, error) {
	return zfs.Open(ctx, zfs.Config{
		Dataset: config.ZFS.Dataset, PoolID: id, MustExist: used, Prefix: config.ZFS.Prefix,
		CreateOptions: config.ZFS.Create, Thick: config.ZFS.Thick, Logger: logger,
	})
}

func openLVM(ctx context.Context, id cairn.PoolID, config PoolConfig, used bool, logger *slog.Logger) (drivers.Pool, error) {
	c := lvm.Config{
		Group: config.LVM.VolumeGroup, ThinPool: config.LVM.ThinPool, Disks: config.LVM.Disks, PoolID: id, MustExist: used, Logger: logger,
		FileSystem: config.LVM.FileSystem, Mounts: filepath.Join(shareMountRoot, string(id)),
	}
	switch {
	case c.ThinPool == "":
		return lvm.OpenThick(ctx, c)
	case c.FileSystem != "":
		return lvm.OpenShares(ctx, c)
	}
	return lvm.Open(ctx, c)
}

// shareMountRoot is the directory under which the file systems of shares are mounted. It is outside
// the data directory, so that copying or removing that directory does not affect users' files.
const shareMountRoot = "/run/cairn/shares"

func openBtrfs(ctx context.Context, id cairn.PoolID, config PoolConfig, used bool, logger *slog.Logger) (drivers.Pool, error) {
	limit, err := config.maxBytes()
	if err != nil {
		return nil, err
	}
	return btrfs.Open(ctx, btrfs.Config{Path: config.Path, PoolID: id, MustExist: used, MaxBytes: limit, Logger: logger})
}

func openDir(ctx context.Context, id cairn.PoolID, config PoolConfig, used bool, logger *slog.Logger) (drivers.Pool, error) {
	limit, err := config.maxBytes()
	if err != nil {
		return nil, err
	}
	return dir.Open(ctx, dir.Config{Path: config.Path, PoolID: id, MustExist: used, MaxBytes: limit, DirectWrites: config.DirectWrites, Logger: logger})
}

// PoolUsed reports whether this node has opened the named pool before, and whether the pool had its
// own file system. See [pools.WasOpenedBefore].
func PoolUsed(dataDir, name string) (used, own bool, err error) {
	return pools.WasOpenedBefore(dataDir, name)
}
