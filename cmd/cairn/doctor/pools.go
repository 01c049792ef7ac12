package doctor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/cluster"
	"github.com/cairn-storage/cairn/cluster/pools"
	"github.com/cairn-storage/cairn/cmd/cairn/node"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/lvm"
	"github.com/cairn-storage/cairn/drivers/pooldir"
	"github.com/cairn-storage/cairn/drivers/tool"
)

// diskReadTimeout leaves time for the pool's other checks.
const diskReadTimeout = checkTimeout / 2

func checkPool(ctx context.Context, config node.Config, pool node.PoolConfig) Finding {
	var query tool.Cmd
	switch pool.Driver {
	case node.DriverZFS:
		zpool, _, _ := strings.Cut(pool.ZFS.Dataset, "/") // Only the zpool must exist; the server creates the dataset.
		query = tool.Cmd{Name: "zfs", Args: []string{"list", "-H", "-o", "name", zpool}}
	case node.DriverLVM:
		disks, err := listLVMDisks(pool.LVM)
		if err != nil {
			return problemFinding("pool %q: %v", pool.Name, err)
		}
		query = tool.Cmd{Name: "lvm", Args: []string{
			"lvs", "--devices", strings.Join(disks, ","), "--readonly", "--noheadings", "-o", "vg_name", strings.TrimSuffix(pool.LVM.VolumeGroup+"/"+pool.LVM.ThinPool, "/"),
		}}
	default:
		return checkPoolDirectory(ctx, config, pool)
	}
	if _, err := tool.Find(query.Name); err != nil {
		return adviceFinding("not checked: %s", errorTextWithoutSentinel(err))
	}
	if _, err := tool.NewMachine().Run(ctx, query); err != nil {
		return problemFinding("pool %q: %s", pool.Name, errorTextWithoutSentinel(err))
	}
	return okFinding("%s", query.Args[len(query.Args)-1])
}

// listLVMDisks returns the disks that the driver reads. LVM would otherwise find the groups of
// guests, and hang on a volume that this node serves.
func listLVMDisks(config *node.LVMConfig) ([]string, error) {
	if len(config.Disks) > 0 {
		return config.Disks, nil
	}
	disks, err := lvm.LocalDisks()
	if err == nil && len(disks) == 0 {
		err = errors.New("this machine has no local disks; list those of the volume group in pool.lvm.disks")
	}
	return disks, err
}

// checkPoolDirectory checks a pool with the dir or btrfs driver.
func checkPoolDirectory(ctx context.Context, config node.Config, pool node.PoolConfig) Finding {
	used, _, err := node.PoolUsed(config.DataDir, pool.Name)
	if err != nil {
		return problemFinding("pool %q: %v", pool.Name, err)
	}
	info, err := os.Stat(pool.Path)
	if errors.Is(err, fs.ErrNotExist) && !used && pool.Driver == node.DriverDir {
		if err := unix.Access(filepath.Dir(pool.Path), unix.W_OK); err == nil {
			return okFinding("%s will be created", pool.Path)
		} else if !errors.Is(err, fs.ErrNotExist) {
			return problemFinding("pool %q: cannot create %s: %v; correct path, or run this command as the server's user", pool.Name, pool.Path, err)
		}
		return problemFinding("pool %q: directory %s does not exist; mount its disk, or create it", pool.Name, filepath.Dir(pool.Path))
	}
	switch {
	case err != nil:
		return problemFinding("pool %q: %v; mount its disk, or correct path", pool.Name, err)
	case !info.IsDir():
		return problemFinding("pool %q: path %s is not a directory", pool.Name, pool.Path)
	}
	var space unix.Statfs_t
	if err := unix.Statfs(pool.Path, &space); err != nil {
		return problemFinding("pool %q: %s: %v", pool.Name, pool.Path, err)
	}
	if pool.Driver == node.DriverBtrfs && uint32(space.Type) != unix.BTRFS_SUPER_MAGIC {
		if used {
			return problemFinding("pool %q: %s is not on btrfs; mount its disk", pool.Name, pool.Path)
		}
		return problemFinding("pool %q: %s is not on btrfs; mount its disk, or choose driver = \"dir\"", pool.Name, pool.Path)
	}
	if space.Blocks == 0 {
		return problemFinding("pool %q: %s is on a file system without a size; correct path", pool.Name, pool.Path)
	}
	if err := unix.Access(pool.Path, unix.W_OK); errors.Is(err, unix.EROFS) || errors.Is(err, unix.EIO) {
		return problemFinding("pool %q: cannot write to %s: %v; see the kernel's log: dmesg | tail", pool.Name, pool.Path, err)
	} else if err != nil {
		return problemFinding("pool %q: cannot write to %s: %v; correct path, or run this command as the server's user", pool.Name, pool.Path, err)
	}
	// A disk that is merely busy must not prevent a reload or a restart.
	if err := checkPoolDisk(ctx, config.DataDir, pool, used); errors.Is(err, cairn.ErrTimeout) {
		return adviceFinding("%s did not answer a read within %s; its disk is busy or hangs; see the kernel's log: dmesg | tail", pool.Path, diskReadTimeout)
	} else if err != nil {
		return problemFinding("pool %q: %s", pool.Name, errorTextWithoutSentinel(err))
	}
	free := cairn.FormatSize(int64(space.Bavail) * space.Bsize)
	if space.Bavail < space.Blocks/20 {
		return adviceFinding("%s has only %s free; delete snapshots or files, or enlarge the pool", pool.Path, free)
	}
	return okFinding("%s, %s free", pool.Path, free)
}

// checkPoolDisk returns an error if the directory lacks the pool's current disk, or a read of it
// fails. It returns cairn.ErrTimeout if the disk is current, but does not answer.
func checkPoolDisk(ctx context.Context, dataDir string, pool node.PoolConfig, wasUsed bool) error {
	identity, err := cluster.DescribeIdentity(dataDir)
	if err != nil {
		return nil //nolint:nilerr // checkDataDir reports it.
	}
	id := cairn.MakePoolID(identity.Node, pool.Name)
	if err := pooldir.Check(pool.Path, id); errors.Is(err, pooldir.ErrNoMark) && !wasUsed {
		return nil
	} else if err != nil {
		return fmt.Errorf("%s: %w", pool.Path, err)
	}
	// The kernel answers the other checks from its caches, even if the disk is dead.
	readCtx, cancel := context.WithTimeout(ctx, diskReadTimeout)
	defer cancel()
	readErr := calls.RunWithContext(readCtx, func() error { return pooldir.CheckReadable(pool.Path) })
	if readErr != nil && !errors.Is(readErr, cairn.ErrTimeout) {
		return fmt.Errorf("its disk has failed: %w; see the kernel's log: dmesg | tail", readErr)
	}
	return cmp.Or(pools.CheckDirectoryIsCurrent(ctx, dataDir, id, pool.Path), readErr)
}
