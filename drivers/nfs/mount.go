package nfs

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/mounts"
)

// superblockPattern returns the text that identifies a file system in
// /proc/fs/nfsd/clients/*/states.
func superblockPattern(d mounts.Device) string {
	return fmt.Sprintf(`superblock: "%02x:%02x:`, d.Major, d.Minor)
}

// deepestMount returns a mount point at or below path that has no mounts below it.
func deepestMount(all map[string]mounts.Mount, path string) string {
	last := path
	for point := range all {
		if strings.HasPrefix(point, path+"/") && len(point) > len(last) {
			last = point
		}
	}
	return last
}

// makeMountPrivate turns off mount propagation for a mount point, because propagated mounts would
// block its unmount. For example, ZFS mounts a snapshot below its dataset and unmounts it only
// minutes later.
func makeMountPrivate(point string) error {
	if err := unix.Mount("", point, "", unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("%s: make mount private: %w", point, err)
	}
	return nil
}

// deviceOfRoot returns the device of the file system whose root directory is root. Opening the
// directory triggers automounts, such as those of ZFS snapshots. It returns cairn.ErrNotFound if
// root certainly does not exist, and cairn.ErrNotSupported if root is not the root of a file
// system.
func (k kernel) deviceOfRoot(ctx context.Context, root string) (mounts.Device, error) {
	var stat unix.Statx_t
	err := calls.RunWithContext(ctx, func() error {
		dir, err := os.OpenFile(root, unix.O_DIRECTORY|unix.O_RDONLY, 0)
		if err != nil {
			return err
		}
		err = unix.Statx(int(dir.Fd()), "", unix.AT_EMPTY_PATH, unix.STATX_MNT_ID, &stat)
		if err == nil {
			_, _, err = unix.NameToHandleAt(int(dir.Fd()), "", unix.AT_EMPTY_PATH)
		}
		return errors.Join(err, dir.Close())
	})
	if errors.Is(err, fs.ErrNotExist) {
		return mounts.Device{}, fmt.Errorf("root: %w: %w", cairn.ErrNotFound, err)
	} else if errors.Is(err, unix.EOPNOTSUPP) {
		return mounts.Device{}, fmt.Errorf("root %s: its file system has no file handles, so NFS cannot serve it: %w", root, cairn.ErrNotSupported)
	} else if err != nil {
		return mounts.Device{}, fmt.Errorf("root: %w", err)
	}
	all, err := mounts.Read(mounts.Own)
	if err != nil {
		return mounts.Device{}, err
	}
	for _, m := range all {
		if m.ID == stat.Mnt_id && m.Root == "/" && stat.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0 {
			return m.Device, nil
		}
	}
	return mounts.Device{}, fmt.Errorf("root %s is not a mounted file system of its own; exporting a directory would expose the rest of its file system: %w", root, cairn.ErrNotSupported)
}
