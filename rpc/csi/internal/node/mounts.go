package node

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/moby/sys/mount"
	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/rpc/csi/internal/plugin"
)

// probeTimeout is how long a file system or device may take to respond.
const probeTimeout = 15 * time.Second

// checkPath returns an error unless a request's field has an absolute path.
func checkPath(field, path string) error {
	if err := plugin.Require(field, path); err != nil || filepath.IsAbs(path) {
		return err
	}
	return fmt.Errorf("%s %.200q: is not absolute: %w", field, path, cairn.ErrInvalid)
}

// mountAt returns the topmost mount at a path, or nil. It does not access the path itself, which
// would hang if its server is lost.
func mountAt(path string) (*mountinfo.Info, error) {
	path = filepath.Clean(path)
	parent, err := filepath.EvalSymlinks(filepath.Dir(path))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	path = filepath.Join(parent, filepath.Base(path))
	mounts, err := mountinfo.GetMounts(func(m *mountinfo.Info) (skip, stop bool) { return m.Mountpoint != path, false })
	if len(mounts) == 0 {
		return nil, err
	}
	return mounts[len(mounts)-1], nil
}

func isSameSource(a, b *mountinfo.Info) bool {
	return a.Major == b.Major && a.Minor == b.Minor && a.Root == b.Root
}

func hasOption(options, option string) bool {
	return slices.Contains(strings.Split(options, ","), option)
}

func isShare(m *mountinfo.Info) bool {
	return slices.Contains([]string{"nfs", "nfs4", "cifs"}, m.FSType)
}

// isDeviceNode reports whether a mount publishes a raw block device.
func isDeviceNode(m *mountinfo.Info) bool { return m.FSType == "devtmpfs" || m.FSType == "tmpfs" }

// mountWith mounts a file system. Later options override earlier ones.
func mountWith(ctx context.Context, source, target, fileSystem string, options ...string) error {
	plugin.Step(ctx, "mounting %s", source)
	options = slices.DeleteFunc(strings.Split(strings.Join(options, ","), ","), func(option string) bool {
		return option == "" || option == "defaults" || option == "_netdev" // Only mount(8) knows these two.
	})
	err := mount.Mount(source, target, fileSystem, strings.Join(options, ","))
	// The library's own message contains the options, which may include a password.
	switch errno, _ := errors.AsType[unix.Errno](err); {
	case err == nil:
		return nil
	case errno == unix.ENODEV:
		return fmt.Errorf("mount %s: this node's kernel does not support %s: %w", source, fileSystem, cairn.ErrPrecondition)
	case errno == unix.EINVAL:
		options = slices.DeleteFunc(options, func(option string) bool { return strings.HasPrefix(option, "pass") })
		return fmt.Errorf("mount %s: %w; check the options %q, and the kernel log of this node", source, errno, strings.Join(options, ","))
	default:
		return fmt.Errorf("mount %s: %w", source, errno)
	}
}

// unmountAll removes every mount at a path.
func unmountAll(ctx context.Context, path string, unmount func(*mountinfo.Info) error) error {
	for {
		m, err := mountAt(path)
		if m == nil {
			return err
		}
		plugin.Step(ctx, "unmounting %s", m.Source)
		if err := unmount(m); errors.Is(err, unix.EBUSY) {
			return fmt.Errorf("unmount %s: is %w by a process of this node", path, cairn.ErrInUse)
		} else if err != nil {
			return fmt.Errorf("unmount %s: %w", path, err)
		}
	}
}

// unmountTarget removes a pod's mount. The staged mount remains, so no data is flushed.
func unmountTarget(m *mountinfo.Info) error {
	if isShare(m) { // A process that waits for a lost server must not block the pod's removal.
		return unix.Unmount(m.Mountpoint, unix.UMOUNT_NOFOLLOW|unix.MNT_DETACH)
	}
	return unix.Unmount(m.Mountpoint, unix.UMOUNT_NOFOLLOW)
}

// unmountStaged removes the last mount of a file system. It forces that for a share whose server
// does not respond.
func (s *Service) unmountStaged(ctx context.Context, m *mountinfo.Info) error {
	if !isShare(m) {
		return unix.Unmount(m.Mountpoint, unix.UMOUNT_NOFOLLOW)
	}
	flags := unix.UMOUNT_NOFOLLOW | unix.MNT_DETACH
	if _, err := s.statfs(ctx, m); errors.Is(err, cairn.ErrTimeout) {
		s.Log.Warn("forcing an unmount, which discards unwritten data", "source", m.Source, "error", err)
		flags |= unix.MNT_FORCE
	}
	// The kernel removes the mount first, and may then wait for the server.
	_, err := s.probe(ctx, fmt.Sprint("unmount ", m.ID), m.Source, func() (any, error) { return nil, unix.Unmount(m.Mountpoint, flags) })
	if now, findErr := mountAt(m.Mountpoint); findErr == nil && (now == nil || now.ID != m.ID) {
		return nil
	}
	return err
}

// probe runs a system call that may never return. Calls with the same key share one attempt, so
// that blocked threads do not accumulate.
func (s *Service) probe(ctx context.Context, key, source string, call func() (any, error)) (any, error) {
	plugin.Step(ctx, "waiting for a response from %s", source)
	select {
	case result := <-s.probes.DoChan(key, call):
		return result.Val, result.Err
	case <-time.After(probeTimeout):
	case <-ctx.Done():
	}
	return nil, fmt.Errorf("%s: its server does not respond; see cairn status: %w", source, cairn.ErrTimeout)
}

// statfs returns the usage of a file system, or an error if the file system has failed.
func (s *Service) statfs(ctx context.Context, m *mountinfo.Info) (unix.Statfs_t, error) {
	result, err := s.probe(ctx, fmt.Sprint("statfs ", m.ID), m.Source, func() (any, error) {
		var usage unix.Statfs_t
		// After a shutdown, XFS fails only the first of these two calls.
		if err := errors.Join(unix.Stat(m.Mountpoint, new(unix.Stat_t)), unix.Statfs(m.Mountpoint, &usage)); err != nil {
			return nil, fmt.Errorf("%s: %w", m.Source, err)
		}
		return usage, nil
	})
	usage, _ := result.(unix.Statfs_t)
	return usage, err
}
