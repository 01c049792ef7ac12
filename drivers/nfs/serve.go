package nfs

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/mounts"
	"github.com/cairn-storage/cairn/drivers/record"
)

// updateRecord modifies the recorded exports and fences, and updates the exports file and the
// kernel's table to match. The old rules may still apply to clients until reconcileMount has
// returned.
func (e *Exporter) updateRecord(ctx context.Context, mutate func(*record.Record) error) error {
	unlock, err := e.stateMu.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	if err := mutate(e.record); err != nil {
		return err
	}
	saveErr, err := e.applyRecordedExports(ctx)
	return errors.Join(saveErr, err)
}

// lookupEntry returns the record's entry for an export, or nil.
func (e *Exporter) lookupEntry(ctx context.Context, id drivers.ExportID) (*record.Entry, error) {
	unlock, err := e.stateMu.lock(ctx)
	if err != nil {
		return nil, err
	}
	defer unlock()
	if entry, ok := e.record.Entry(id); ok {
		return &entry, nil
	}
	return nil, nil
}

// applyRecordedExports makes the exports file and the kernel's table match e.record, which also
// reverts external changes. It updates the table even if writing the file fails with saveErr,
// because a fence must not depend on a disk. The caller must hold stateMu.
func (e *Exporter) applyRecordedExports(ctx context.Context) (saveErr, err error) {
	served := e.record.Served()
	e.aliases.withdrawUnwanted(served)
	want, err := desiredTable(served, e.aliases, e.suspended, e.config.Root, e.config.Squash)
	if err != nil {
		return nil, err
	}
	saveErr = e.writeExportsFile(renderExportsFile(e.record, e.aliases, want))
	changed, err := e.kernel.applyExportTable(ctx, e.config.Root, want)
	if changed {
		e.changes++
	}
	return saveErr, err
}

func (e *Exporter) writeExportsFile(text []byte) error {
	found, err := record.ReadFile(e.config.ExportsFile)
	if err == nil && bytes.Equal(found, text) {
		return nil
	}
	if e.written != nil && !bytes.Equal(found, e.written) {
		e.config.Logger.Warn("nfs: exports file was changed by hand; the changes are undone", "file", e.config.ExportsFile)
	}
	if err := record.WriteFile(e.config.ExportsFile, text, 0o644); err != nil {
		return fmt.Errorf("exports file: %w", err)
	}
	e.written = text
	return nil
}

// reconcileMount makes the named export's mount match e.record, and returns once the server applies
// only the recorded rules. The caller must hold the name's lock.
func (e *Exporter) reconcileMount(ctx context.Context, name string) error {
	entry, serve, err := e.lookupServedEntry(ctx, name)
	if err != nil {
		return err
	}
	path := e.mountPath(name)
	var root mounts.Device
	if serve {
		if root, err = e.deviceToExport(ctx, entry.Spec); err != nil {
			return err
		}
	}
	mounted, err := e.kernel.findMount(path)
	if err != nil {
		return err
	}
	if mounted != nil && (!serve || mounted.Device != root) {
		if err := e.unmount(ctx, name); err != nil {
			return err
		}
		mounted = nil
	}
	if err := e.removeStaleAliases(ctx, name, root); err != nil {
		return err
	}
	if serve {
		if mounted == nil {
			if err := e.mount(ctx, name, entry.Spec.Root); err != nil {
				return err
			}
		}
		if err := makeMountPrivate(path); err != nil {
			return err
		}
		if err := e.kernel.checkMountVisible(ctx, path, root); err != nil {
			return err
		}
	}
	if err := e.setExportSuspended(ctx, name, false); err != nil {
		return err
	}
	var aliasErr error // must not keep the new rules from taking effect
	if entry.Spec.Name != "" {
		aliasErr = e.serveAlias(ctx, name, entry.Spec.Name, root)
	}
	return errors.Join(aliasErr, e.syncKernelCaches(ctx))
}

// deviceToExport returns the device of the file system to export. If the export's bind mount was
// created from the same root, it returns that mount's device without opening the root. This matters
// for ZFS, which unmounts an automounted snapshot after some minutes and cannot mount it again
// while the bind mount pins it.
func (e *Exporter) deviceToExport(ctx context.Context, spec drivers.ExportSpec) (mounts.Device, error) {
	before, err := e.lookupEntry(ctx, spec.ID)
	if err != nil {
		return mounts.Device{}, err
	}
	all, err := mounts.Read(mounts.Own)
	if err != nil {
		return mounts.Device{}, err
	}
	ours := e.mountPath(record.Name(spec))
	if before != nil && !before.Withdrawn && before.Spec.Root == spec.Root && isMountCurrent(all, ours, spec) {
		return all[ours].Device, nil
	}
	return e.kernel.deviceOfRoot(ctx, spec.Root)
}

// unmount suspends the export and removes its bind mount. The export stays suspended until
// setExportSuspended resumes it.
func (e *Exporter) unmount(ctx context.Context, name string) error {
	if err := e.setExportSuspended(ctx, name, true); err != nil {
		return err
	}
	if err := e.kernel.unmountWhenIdle(ctx, e.mountPath(name)); err != nil {
		return err
	}
	if err := os.Remove(e.mountPath(name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("mount point: %w", err)
	}
	return nil
}

// mount bind-mounts root at the export's path. Clients never see the empty mount point, because the
// export has the "mountpoint" option.
func (e *Exporter) mount(ctx context.Context, name, root string) error {
	if err := os.MkdirAll(e.mountPath(name), 0o700); err != nil {
		return fmt.Errorf("mount point: %w", err)
	}
	if err := e.kernel.bindMount(ctx, root, e.mountPath(name)); err != nil {
		return err
	}
	unlock, err := e.stateMu.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	// Force a cache flush, because the server may have cached that nothing was mounted here.
	e.changes++
	return nil
}

// setExportSuspended removes the named export from the kernel's export table while its mount
// changes, or restores it.
func (e *Exporter) setExportSuspended(ctx context.Context, name string, suspend bool) error {
	unlock, err := e.stateMu.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	if e.suspended[name] == suspend {
		return nil
	}
	if suspend {
		e.suspended[name] = true
	} else {
		delete(e.suspended, name)
	}
	// Ignore a failure to save the exports file: the preceding or following updateRecord call
	// reports it.
	_, err = e.applyRecordedExports(ctx)
	return err
}

// syncKernelCaches returns once the kernel's caches match the export table. A stale rpc.mountd
// response, computed from the old table, may arrive after exportfs has flushed the caches. So
// syncKernelCaches triggers a new query and waits for it; rpc.mountd responds in order, so no stale
// response can follow. It then flushes the caches again.
func (e *Exporter) syncKernelCaches(ctx context.Context) error {
	changes, confirmed, err := e.readChangeCounts(ctx)
	if err != nil || confirmed == changes {
		return err
	}
	// On the first call, flush once more, because the previous process may have exited before it
	// flushed the caches.
	if confirmed == 0 {
		if err := e.kernel.flushCaches(ctx); err != nil {
			return err
		}
	}
	if err := e.kernel.triggerMountdQuery(ctx, e.config.ServiceAddresses); err != nil {
		return err
	}
	if err := e.kernel.flushCaches(ctx); err != nil {
		return err
	}
	unlock, err := e.stateMu.lock(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	e.confirmed = max(e.confirmed, changes)
	return nil
}

func (e *Exporter) readChangeCounts(ctx context.Context) (changes, confirmed uint64, err error) {
	unlock, err := e.stateMu.lock(ctx)
	if err != nil {
		return 0, 0, err
	}
	defer unlock()
	return e.changes, e.confirmed, nil
}

func (e *Exporter) lookupServedEntry(ctx context.Context, name string) (record.Entry, bool, error) {
	unlock, err := e.stateMu.lock(ctx)
	if err != nil {
		return record.Entry{}, false, err
	}
	defer unlock()
	entry, ok := e.record.Served()[name]
	return entry, ok, nil
}

// Exports reverts external changes to the exports file and the kernel's table, and returns the
// recorded exports in order. An export is listed without rules if clients cannot reach it as
// recorded: the server is down, the mount is gone, or the export is being withdrawn. It is listed
// without its readable name if only that is unreachable. Exporting it again repairs it or returns
// the reason.
func (e *Exporter) Exports(ctx context.Context) ([]drivers.ExportSpec, error) {
	if err := e.removeIdleAliases(ctx); err != nil {
		e.config.Logger.Warn("nfs: cannot remove the mount of a share's former name", "error", err)
	}
	unlock, err := e.stateMu.lock(ctx)
	if err != nil {
		return nil, fmt.Errorf("exports: %w", err)
	}
	defer unlock()
	down := e.kernel.checkRunning(ctx)
	if down == nil {
		if saveErr, err := e.applyRecordedExports(ctx); saveErr != nil || err != nil {
			return nil, fmt.Errorf("exports: %w", errors.Join(saveErr, err))
		}
	}
	all, err := mounts.Read(mounts.Own)
	if err != nil {
		return nil, fmt.Errorf("exports: %w", err)
	}
	served := e.record.Served()
	var list []drivers.ExportSpec
	for _, entry := range e.record.Entries() {
		name := record.Name(entry.Spec)
		if down != nil || entry.Withdrawn || e.suspended[name] || !isMountCurrent(all, e.mountPath(name), served[name].Spec) {
			entry.Spec.Rules = nil
		}
		if entry.Spec.Name != "" {
			if isCurrent, err := e.isAliasCurrent(all, entry.Spec); err != nil {
				return nil, fmt.Errorf("exports: %w", err)
			} else if !isCurrent {
				entry.Spec.Name = ""
			}
		}
		list = append(list, entry.Spec)
	}
	return list, nil
}

// isMountCurrent reports whether the bind mount at path refers to the file system of spec.Root. An
// unmounted root is acceptable only for a snapshot, because ZFS unmounts automounted snapshots
// while the bind mount keeps them available.
func isMountCurrent(all map[string]mounts.Mount, path string, spec drivers.ExportSpec) bool {
	ours, ok := all[path]
	root, mounted := all[spec.Root]
	if !mounted {
		return ok && spec.ID.Snapshot != ""
	}
	return ok && ours.Device == root.Device
}

// newBusyMountError returns the timeout error for a mount that clients still keep busy.
func newBusyMountError(path string, ctx context.Context, err error) error {
	return fmt.Errorf("%s: requests in progress, or files that clients hold: %w: %w: %w", path, cairn.ErrTimeout, context.Cause(ctx), err)
}
