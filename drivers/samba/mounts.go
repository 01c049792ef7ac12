package samba

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/mounts"
)

// rootsDir holds a mount point for each service, and versionsDir one for each snapshot, grouped by
// share. Users can reach files only through these mounts, because pools store them in directories
// that only root may enter.
const (
	rootsDir    = "roots"
	versionsDir = "versions"
)

// ensureBindMount bind-mounts root at point unless something is mounted there. The mount is
// private: mounts that propagated into it would keep it busy.
func ensureBindMount(root, point string, readOnly bool) error {
	var stat unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, point, unix.AT_SYMLINK_NOFOLLOW, 0, &stat)
	if err == nil && stat.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0 {
		return nil
	} else if err != nil && !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("%s: %w", point, err)
	}
	// Use mode 0755, so that users can list their share's previous versions.
	if err := os.MkdirAll(point, 0o755); err != nil {
		return err
	}
	flags := uintptr(unix.MS_REMOUNT | unix.MS_BIND | unix.MS_NOSUID | unix.MS_NODEV)
	if readOnly {
		flags |= unix.MS_RDONLY
	}
	err = unix.Mount(root, point, "", unix.MS_BIND, "")
	if err == nil {
		err = errors.Join(unix.Mount("", point, "", unix.MS_PRIVATE, ""), unix.Mount("", point, "", flags, ""))
	}
	if err != nil {
		return errors.Join(fmt.Errorf("mount %s: %w", root, err), removeBindMount(context.Background(), point))
	}
	return nil
}

// removeBindMount unmounts point and removes the directory. It retries while in-flight requests
// keep the mount busy, and succeeds if point does not exist.
func removeBindMount(ctx context.Context, point string) error {
	ticker := time.NewTicker(pollInterval)
	defer ticker.Stop()
	for {
		err := unix.Unmount(point, unix.UMOUNT_NOFOLLOW)
		switch {
		case errors.Is(err, unix.ENOENT):
			return nil
		case errors.Is(err, unix.EINVAL): // Nothing is mounted there.
			return os.Remove(point)
		case err != nil && !errors.Is(err, unix.EBUSY):
			return fmt.Errorf("unmount %s: %w", point, err)
		case err == nil:
			continue // Another mount may be stacked underneath.
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return fmt.Errorf("unmount %s: requests in progress: %w: %w", point, cairn.ErrTimeout, context.Cause(ctx))
		}
	}
}

// removeRunDir kills the remaining processes of an smbd and removes its runtime directory. Wherever
// a mount can exist, it removes only empty directories. A mount could appear just after the check,
// and a recursive removal would then delete users' files.
func removeRunDir(ctx context.Context, dir string) error {
	if err := killSambaProcesses(ctx, dir, 0); err != nil {
		return err
	}
	for {
		all, err := mounts.Read(mounts.Own)
		if err != nil {
			return err
		}
		mounted := false
		for point := range all {
			if strings.HasPrefix(point, dir+"/") {
				mounted = true
				if err := removeBindMount(ctx, point); err != nil {
					return err
				}
			}
		}
		if !mounted {
			break
		}
	}
	for _, pattern := range []string{rootsDir + "/*", rootsDir, versionsDir + "/*/*", versionsDir + "/*", versionsDir} {
		empty, err := filepath.Glob(filepath.Join(dir, pattern))
		if err != nil {
			return err
		}
		for _, path := range empty {
			if err := os.Remove(path); err != nil {
				return err
			}
		}
	}
	return os.RemoveAll(dir)
}
