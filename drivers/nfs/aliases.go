package nfs

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/mounts"
	"github.com/cairn-storage/cairn/drivers/record"
)

// alias is a second bind mount of a share, at its readable name. It is recorded from before its
// mount point is created until that is removed, and belongs to one share for all that time.
type alias struct {
	share string // the share's ID
	// isServed is false before the share is mounted there, and after it has lost the name.
	isServed bool
}

// aliasTable holds the aliases by readable name.
type aliasTable map[string]alias

// aliasPrefix starts the comment line of an alias in the exports file. Older versions ignore it.
const aliasPrefix = "# cairn name: "

func (t aliasTable) lines() []byte {
	var out []byte
	for _, name := range slices.Sorted(maps.Keys(t)) {
		out = fmt.Appendf(out, "%s%s %s served=%t\n", aliasPrefix, name, t[name].share, t[name].isServed)
	}
	return out
}

// restoreAliases reads the aliases from an exports file, and puts the served names back into r.
func restoreAliases(text []byte, r *record.Record) (t aliasTable, damage []string) {
	t = make(aliasTable)
	served := r.Served()
	for number, row := range strings.Split(string(text), "\n") {
		body, ok := strings.CutPrefix(row, aliasPrefix)
		if !ok {
			continue
		}
		var name string
		var a alias
		if _, err := fmt.Sscanf(body, "%s %s served=%t", &name, &a.share, &a.isServed); err != nil || !drivers.IsExportName(name) {
			damage = append(damage, fmt.Sprintf("line %d: not the name of a share", number+1))
			continue
		}
		t[name] = a
		if entry, ok := served[a.share]; ok && a.isServed {
			entry.Spec.Name = name
			if err := r.Put(entry.Spec); err != nil {
				damage = append(damage, fmt.Sprintf("line %d: %v", number+1, err))
			}
		}
	}
	return t, damage
}

// withdrawUnwanted stops serving each alias whose share is not served under that name any more.
func (t aliasTable) withdrawUnwanted(served map[string]record.Entry) {
	for name, a := range t {
		if served[a.share].Spec.Name != name {
			t[name] = alias{share: a.share}
		}
	}
}

// aliasFSID returns the fsid of an alias. It is the same on every node, so file handles survive a
// move. It depends on the share, so the next share with that name rejects them.
func aliasFSID(share, name string) string {
	sum := sha256.Sum256([]byte(share + "/" + name))
	return fmt.Sprintf("%x-%x-%x-%x-%x", sum[:4], sum[4:6], sum[6:8], sum[8:10], sum[10:16])
}

// putExport records spec, and takes its name from any share that has not yet learned of its rename.
func putExport(r *record.Record, spec drivers.ExportSpec) error {
	if err := r.Put(spec); err != nil || spec.Name == "" {
		return err
	}
	for _, other := range r.Entries() {
		if other.Spec.Name == spec.Name && other.Spec.Share != spec.Share && !other.Withdrawn {
			other.Spec.Name = ""
			if err := r.Put(other.Spec); err != nil {
				return err
			}
		}
	}
	return nil
}

func (e *Exporter) copyAliases(ctx context.Context) (aliasTable, error) {
	unlock, err := e.stateMu.lock(ctx)
	if err != nil {
		return nil, err
	}
	defer unlock()
	return maps.Clone(e.aliases), nil
}

// serveAlias serves a mounted share under its readable name. The caller must hold the lock of the
// share's ID, and call syncKernelCaches afterwards.
func (e *Exporter) serveAlias(ctx context.Context, share, name string, device mounts.Device) error {
	unlock, err := e.names.lock(ctx, name)
	if err != nil {
		return err
	}
	defer unlock()
	aliases, err := e.copyAliases(ctx)
	if err != nil {
		return err
	}
	path := e.mountPath(name)
	current, isOurs := aliases[name]
	switch {
	case isOurs && current.share != share && current.isServed:
		return nil // A later call has given the name to that share.
	case isOurs && current.share != share:
		if err := e.removeAlias(ctx, name); err != nil {
			return err
		}
	}
	mounted, err := e.kernel.findMount(path)
	if err != nil {
		return err
	}
	if current.share != share {
		if isTaken, err := e.isPathTaken(name, mounted != nil); err != nil {
			return err
		} else if isTaken {
			e.config.Logger.Warn("nfs: share is served only by its ID, because the path of its name exists; rename the share or remove the path", "share", share, "path", path)
			return nil
		}
		if err := e.reserveAlias(ctx, name, share); err != nil {
			return err
		}
	}
	if mounted == nil {
		if err := e.mount(ctx, name, e.mountPath(share)); err != nil {
			return err
		}
	}
	if err := makeMountPrivate(path); err != nil {
		return err
	}
	if err := e.kernel.checkMountVisible(ctx, path, device); err != nil || current == (alias{share, true}) {
		return err
	}
	return e.setAlias(ctx, name, alias{share: share, isServed: true})
}

// isPathTaken reports whether something exists at the path of a name, such as an operator's
// directory. It does not touch a mounted file system, which may hang.
func (e *Exporter) isPathTaken(name string, isMounted bool) (bool, error) {
	if isMounted {
		return true, nil
	}
	_, err := os.Lstat(e.mountPath(name))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// reserveAlias records that the name belongs to the share. It first waits for rpc.mountd's responses
// about removed aliases, because a late one would apply another share's rules to the new mount.
func (e *Exporter) reserveAlias(ctx context.Context, name, share string) error {
	unlock, err := e.stateMu.lock(ctx)
	if err != nil {
		return err
	}
	isConfirmed := e.confirmed >= e.aliasRemovedAt
	unlock()
	if !isConfirmed {
		if err := e.syncKernelCaches(ctx); err != nil {
			return err
		}
	}
	return e.setAlias(ctx, name, alias{share: share})
}

func (e *Exporter) setAlias(ctx context.Context, name string, a alias) error {
	return e.updateRecord(ctx, func(*record.Record) error { e.aliases[name] = a; return nil })
}

// removeAlias withdraws an alias and unmounts it, which may revoke the open files of all clients of
// its share. The caller must hold the name's lock.
func (e *Exporter) removeAlias(ctx context.Context, name string) error {
	unlock, err := e.stateMu.lock(ctx)
	if err != nil {
		return err
	}
	e.aliases[name] = alias{share: e.aliases[name].share}
	// A fence must not depend on a disk. forgetAlias reports a failure to save the exports file.
	_, err = e.applyRecordedExports(ctx)
	unlock()
	if err != nil {
		return err
	}
	if err := e.kernel.unmountWhenIdle(ctx, e.mountPath(name)); err != nil {
		return err
	}
	return e.forgetAlias(ctx, name)
}

// forgetAlias removes the mount point and the record of an unmounted alias.
func (e *Exporter) forgetAlias(ctx context.Context, name string) error {
	if err := os.Remove(e.mountPath(name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		e.config.Logger.Warn("nfs: cannot remove the mount point of a name; no share can use the name until it is removed", "error", err)
	}
	return e.updateRecord(ctx, func(*record.Record) error {
		delete(e.aliases, name)
		e.changes++
		e.aliasRemovedAt = e.changes
		return nil
	})
}

// removeStaleAliases removes the share's aliases that are mounts of another device than the served
// one. For a share that is not served, device is zero, and all aliases are removed. The caller must
// hold the lock of the share's ID.
func (e *Exporter) removeStaleAliases(ctx context.Context, share string, device mounts.Device) error {
	aliases, err := e.copyAliases(ctx)
	for name, a := range aliases {
		if a.share == share {
			err = errors.Join(err, e.removeAliasIfStale(ctx, name, share, device))
		}
	}
	return err
}

func (e *Exporter) removeAliasIfStale(ctx context.Context, name, share string, device mounts.Device) error {
	unlock, err := e.names.lock(ctx, name)
	if err != nil {
		return err
	}
	defer unlock()
	if aliases, err := e.copyAliases(ctx); err != nil || aliases[name].share != share {
		return err
	}
	mounted, err := e.kernel.findMount(e.mountPath(name))
	if err != nil || device != (mounts.Device{}) && (mounted == nil || mounted.Device == device) {
		return err
	}
	return e.removeAlias(ctx, name)
}

// removeIdleAliases removes the withdrawn aliases that no client pins any more. It revokes nothing,
// so a rename does not disturb the clients that use the share's ID.
func (e *Exporter) removeIdleAliases(ctx context.Context) error {
	aliases, err := e.copyAliases(ctx)
	for name, a := range aliases {
		if !a.isServed {
			err = errors.Join(err, e.removeAliasIfIdle(ctx, name))
		}
	}
	return err
}

func (e *Exporter) removeAliasIfIdle(ctx context.Context, name string) error {
	unlock, ok := e.names.tryLock(name)
	if !ok {
		return nil
	}
	defer unlock()
	aliases, err := e.copyAliases(ctx)
	if a, ok := aliases[name]; err != nil || !ok || a.isServed {
		return err
	}
	if _, err := e.kernel.tryUnmount(ctx, e.mountPath(name)); isBusy(err) {
		return nil
	} else if err != nil {
		return err
	}
	return e.forgetAlias(ctx, name)
}

// isAliasCurrent reports whether another Export call would change nothing about the spec's readable
// name. The caller must hold stateMu.
func (e *Exporter) isAliasCurrent(all map[string]mounts.Mount, spec drivers.ExportSpec) (bool, error) {
	mounted, isMounted := all[e.mountPath(spec.Name)]
	a, isOurs := e.aliases[spec.Name]
	if !isOurs {
		return e.isPathTaken(spec.Name, isMounted)
	}
	share := record.Name(spec)
	return a == alias{share, true} && isMounted && mounted.Device == all[e.mountPath(share)].Device, nil
}
