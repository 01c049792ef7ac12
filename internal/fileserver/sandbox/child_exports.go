package sandbox

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"reflect"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/samba"
)

// exportRequest comes with one file, a detached mount of Spec.Root. Without it, the export keeps
// the root that is attached. A second file is a detached mount of Spec.RecoveryDir.
type exportRequest struct {
	Protocol cairn.Protocol
	Spec     drivers.ExportSpec
	Logins   []login
	Used     int64
	// NeedsDevice is set if the root's device must be visible.
	NeedsDevice bool
}

type login struct {
	Rule    cairn.AccessRule
	Account samba.Account
}

type unexportRequest struct {
	Protocol cairn.Protocol
	ID       drivers.ExportID
}

type fenceRequest struct {
	Protocol cairn.Protocol
	Replica  cairn.ReplicaID
	Below    uint64
}

// attachedRoot is the root of an export, mounted in the sandbox.
type attachedRoot struct {
	exportRequest // the latest request, with the node's path of the root
	// started and finished count the export calls that use the mount.
	started, finished int
	records           *recordsCopier // nil unless the root is on a volume, and served over NFS
}

func (c *child) export(ctx context.Context, request exportRequest, files []*os.File) (locations []cairn.ExportLocation, err error) {
	err = c.withExporter(request.Protocol, func(e drivers.Exporter) error {
		spec := request.Spec
		if len(files) == 0 {
			spec.Root, err = c.reuseRoot(request)
		} else {
			spec.Root, err = c.attachRoot(request, files)
		}
		if err != nil {
			return fmt.Errorf("export %s: root %s: %w", spec.ID, request.Spec.Root, err)
		}
		locations, err = e.Export(ctx, spec)
		c.mu.Lock()
		c.roots[spec.Root].finished++
		c.mu.Unlock()
		// No Unexport follows an export that was canceled before the exporter recorded it.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
		defer cancel()
		return errors.Join(err, c.detachUnusedRoots(ctx, request.Protocol, e))
	})
	return locations, err
}

// attachRoot mounts the root unless it is mounted, and returns the mount point. Another directory
// at the same path gets another mount point, so that the exporter notices the change.
func (c *child) attachRoot(request exportRequest, files []*os.File) (_ string, err error) {
	mount := files[0]
	var stat unix.Stat_t
	if err := unix.Fstat(int(mount.Fd()), &stat); err != nil {
		return "", err
	}
	if stat.Mode&unix.S_IFMT != unix.S_IFDIR {
		return "", fmt.Errorf("is not a directory: %w", cairn.ErrInvalid)
	}
	sum := sha256.Sum256(fmt.Appendln(nil, request.Protocol, request.Spec.ID, request.Spec.Root, stat.Dev, stat.Ino))
	point := fmt.Sprintf("%s/%x", sharesDir, sum[:16])
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.roots[point] == nil {
		if err := os.MkdirAll(point, 0o700); err != nil {
			return "", err
		}
		if err := unix.MoveMount(int(mount.Fd()), "", unix.AT_FDCWD, point, unix.MOVE_MOUNT_F_EMPTY_PATH); err != nil {
			return "", fmt.Errorf("mount: %w", err)
		}
		c.roots[point] = &attachedRoot{}
	}
	root := c.roots[point]
	root.exportRequest = request
	if request.NeedsDevice {
		if err := exposeDevice(point, stat.Dev); err != nil && !errors.Is(err, unix.EEXIST) {
			return "", fmt.Errorf("device: %w", err)
		}
	}
	if len(files) > 1 && root.records == nil {
		if root.records, err = c.startRecordsCopier(files[1], !c.hasExportedNFS); err != nil {
			return "", err
		}
	}
	c.hasExportedNFS = c.hasExportedNFS || request.Protocol == cairn.ProtocolNFS
	root.started++
	return point, nil
}

// reuseRoot returns the mount point that an earlier request for the same export has attached.
func (c *child) reuseRoot(request exportRequest) (string, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for point, root := range c.roots {
		if root.Protocol == request.Protocol && root.Spec.ID == request.Spec.ID && root.Spec.Root == request.Spec.Root {
			root.exportRequest = request
			root.started++
			return point, nil
		}
	}
	return "", fmt.Errorf("cannot be opened: %w", unix.ELOOP)
}

// detachUnusedRoots unmounts the roots that the exporter does not list. It skips those with a
// concurrent export call, which the list may not reflect.
func (c *child) detachUnusedRoots(ctx context.Context, protocol cairn.Protocol, e drivers.Exporter) error {
	idle := make(map[*attachedRoot]int)
	c.mu.Lock()
	for _, root := range c.roots {
		if root.Protocol == protocol {
			idle[root] = root.finished
		}
	}
	c.mu.Unlock()
	specs, err := e.Exports(ctx)
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for point, root := range c.roots {
		if finished, ok := idle[root]; !ok || finished != root.started || slices.ContainsFunc(specs, func(s drivers.ExportSpec) bool { return s.Root == point }) {
			continue
		}
		// Ganesha keeps the first mount of a file system open while it has any export there.
		if err := unix.Unmount(point, unix.MNT_DETACH); err != nil {
			return fmt.Errorf("unmount %s: %w", root.Spec.Root, err)
		}
		delete(c.roots, point)
		if root.records != nil {
			root.records.stop()
		}
		if err := errors.Join(os.Remove(point), hideDevice(point)); err != nil {
			return err
		}
	}
	return nil
}

func (c *child) unexport(ctx context.Context, request unexportRequest) (any, error) {
	return nil, c.withExporter(request.Protocol, func(e drivers.Exporter) error {
		if err := e.Unexport(ctx, request.ID); err != nil {
			return err
		}
		return c.detachUnusedRoots(ctx, request.Protocol, e)
	})
}

func (c *child) fence(ctx context.Context, request fenceRequest) (any, error) {
	return nil, c.withExporter(request.Protocol, func(e drivers.Exporter) error {
		if err := e.Fence(ctx, request.Replica, request.Below); err != nil {
			return err
		}
		return c.detachUnusedRoots(ctx, request.Protocol, e)
	})
}

// exports lists the exports with the node's paths of their roots.
func (c *child) exports(ctx context.Context, protocol cairn.Protocol) (specs []drivers.ExportSpec, err error) {
	err = c.withExporter(protocol, func(e drivers.Exporter) error {
		specs, err = e.Exports(ctx)
		return err
	})
	c.mu.Lock()
	defer c.mu.Unlock()
	for i, spec := range specs {
		if root := c.roots[spec.Root]; root != nil {
			specs[i].Root = root.Spec.Root
		}
	}
	return specs, err
}

// account implements samba.Config.Account with the logins that the parent has sent.
func (c *child) account(rule cairn.AccessRule) (samba.Account, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, root := range c.roots {
		for _, login := range root.Logins {
			if login.Rule.ID == rule.ID && reflect.DeepEqual(login.Rule, rule) {
				return login.Account, nil
			}
		}
	}
	return samba.Account{}, fmt.Errorf("user %s: the rule has changed: %w", rule.Who, cairn.ErrUnavailable)
}

// used implements samba.Config.Used.
func (c *child) used(id drivers.ExportID) int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, root := range c.roots {
		if root.Spec.ID == id {
			return root.Used
		}
	}
	return 0
}

func (c *child) setUsage(_ context.Context, all []usedBytes) (any, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, root := range c.roots {
		if i := slices.IndexFunc(all, func(u usedBytes) bool { return u.ID == root.Spec.ID }); i >= 0 {
			root.Used = all[i].Bytes
		}
	}
	return nil, nil
}
