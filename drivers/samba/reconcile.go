package samba

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/calls"
	"github.com/cairn-storage/cairn/drivers/record"
)

// updateExports runs mutate on the recorded exports and applies the result to the spec's smb.conf
// share. When it returns, no client is served under revoked settings. A hung disk blocks no other
// share.
func (e *Exporter) updateExports(ctx context.Context, spec drivers.ExportSpec, mutate func() error) error {
	name, isSnapshot := record.Name(spec), spec.ID.Snapshot != ""
	if err := e.updateRecordAndRevoke(name, isSnapshot, mutate); err != nil {
		return err
	}
	_, err := calls.Do(ctx, &e.calls, name, func() (struct{}, error) { return struct{}{}, e.reconcileSMBShare(ctx, name, isSnapshot) })
	if errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, cairn.ErrTimeout) {
		err = fmt.Errorf("%w: %w", cairn.ErrTimeout, err)
	}
	return err
}

// updateRecordAndRevoke calls the mutate function to change the recorded exports. If a client loses
// access, it changes or removes the share's admission file, which Samba checks on every connect. No
// client can then connect under the old settings. The clients that are already connected are
// recorded in sessionsDir.
func (e *Exporter) updateRecordAndRevoke(name string, isSnapshot bool, mutate func() error) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if err := mutate(); err != nil {
		return err
	}
	old, served := e.services[name]
	if !served && isSnapshot { // A snapshot claims no alias.
		return nil
	} else if !served {
		return e.revokeAliases()
	}
	if next, wanted := e.desiredSettings(name); wanted && old.allowsLiveUpdate(next) {
		var err error
		if !next.access.includes(old.access) {
			err = e.reviseAccess(name, next.access)
		}
		if err == nil {
			return e.revokeAliases()
		}
		// Removing the admission file needs no free space.
		e.config.Logger.Warn("samba: cannot revoke single clients; all clients of the share are disconnected", "share", name, "error", err)
	}
	if err := os.Remove(e.admissionFilePath(old.admission)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	e.draining[old.admission] = section{name, name}
	delete(e.services, name)
	return e.revokeAliases()
}

func (e *Exporter) admissionFilePath(name string) string {
	return filepath.Join(e.server.dir, admissionDir, name)
}

// desiredSettings returns the recorded settings of an smb.conf share, and false if the share should
// have no clients.
func (e *Exporter) desiredSettings(name string) (settings, bool) {
	entry, ok := e.record.ServedAs(name)
	return e.settings[entry.Spec.ID], ok && len(entry.Spec.Rules) > 0
}

// reconcileSMBShare disconnects the revoked clients of an smb.conf share. It then updates the
// share's mounts and smbd's configuration to match the desired settings.
func (e *Exporter) reconcileSMBShare(ctx context.Context, name string, isSnapshot bool) error {
	if err := e.reconcileSnapshotMount(ctx, name); err != nil {
		return err
	}
	if err := e.disconnectRevokedClients(ctx, name); err != nil {
		return err
	}
	e.mu.Lock()
	next, wanted := e.desiredSettings(name)
	old, mounted := e.mounts[name]
	isConfigCurrent := e.isConfigCurrent
	e.mu.Unlock()
	if isSnapshot && !wanted && !mounted && isConfigCurrent {
		return nil // smbd finds previous versions by their directories, so it needs no reload.
	}
	if mounted && (!wanted || old != next.bindMount) {
		if err := e.server.unmountOrKill(ctx, old.point); err != nil {
			return err
		}
		e.mu.Lock()
		delete(e.mounts, name)
		e.isConfigCurrent = false
		e.mu.Unlock()
	}
	if wanted {
		e.mu.Lock()
		e.mounts[name] = next.bindMount // Record the mount first, so that a later call always cleans it up.
		e.mu.Unlock()
		if err := ensureBindMount(next.root, next.point, next.readOnly); err != nil {
			return err
		}
	}
	if err := e.writeShareConfigAndReload(name, next.bindMount); err != nil {
		return err
	}
	return e.waitForRevocationTick(ctx)
}

// writeShareConfigAndReload writes the share's desired settings to smb.conf and reloads smbd. The
// at parameter is the mount that the caller has set up. If a concurrent call now needs a different
// mount, it returns cairn.ErrStale and leaves the update to that call.
func (e *Exporter) writeShareConfigAndReload(name string, at bindMount) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	next, wanted := e.desiredSettings(name)
	if wanted {
		if next.bindMount != at {
			return fmt.Errorf("changed by a concurrent call: %w", cairn.ErrStale)
		}
		current, served := e.services[name]
		if !served {
			var err error
			if current.admission, err = e.createAdmissionFile(); err != nil {
				return err
			}
		}
		current.settings = next
		e.services[name] = current
	}
	if err := e.grantAliases(); err != nil {
		return err
	}
	if err := e.updateSpaceFiles(name); err != nil {
		return err
	}
	return e.writeConfigAndReload()
}

// writeConfigAndReload passes the current services to smbd. The caller holds e.mu.
func (e *Exporter) writeConfigAndReload() error {
	err := e.writeConfigFiles()
	if err == nil {
		err = e.server.reloadConfig()
	}
	e.isConfigCurrent = err == nil
	return err
}

// writeConfigFiles writes the files that smbd reads. It writes the users before the shares that
// refer to them.
func (e *Exporter) writeConfigFiles() error {
	accounts, ambiguous := partitionAccounts(e.servedAccounts())
	if len(ambiguous) > 0 {
		e.config.Logger.Warn("samba: users cannot log in, because their names differ only in case or have the same user ID; they get distinct logins when every node is upgraded",
			"count", len(ambiguous), "first", ambiguous[0])
	}
	users, groups, secrets := renderAccountFiles(accounts)
	write := func(name string, text []byte, mode os.FileMode) error {
		return record.WriteFile(filepath.Join(e.server.dir, name), text, mode)
	}
	if err := errors.Join(write("passwd", users, 0o644), write("group", groups, 0o644), write("smbpasswd", secrets, 0o600)); err != nil {
		return err
	}
	// Record the revocations after the files are written, when no new process can read an old
	// password.
	revoked, err := e.revocations.recordAndRevokeReplaced(accounts)
	if err != nil {
		return err
	}
	if err := write(revokedFile, revoked, 0o600); err != nil {
		return err
	}
	if err := errors.Join(e.writeLoginFiles(), e.writeLimits(), e.writeAddressConfigs()); err != nil {
		return err
	}
	return write(configFile, e.config.renderSMBConf(e.server.dir, e.services, e.aliases, e.domain), 0o600)
}

// servedAccounts returns the accounts of all smb.conf shares, sorted by name. It deletes the
// accounts that no export uses.
func (e *Exporter) servedAccounts() []Account {
	exported, served := make(map[string]bool), make(map[string]Account)
	for _, t := range e.settings {
		for _, account := range t.access.accounts() {
			exported[account.Name] = true
		}
	}
	for _, s := range e.services {
		for _, account := range s.access.accounts() {
			served[account.Name] = e.accounts[account.Name]
			exported[account.Name] = true
		}
	}
	maps.DeleteFunc(e.accounts, func(name string, _ Account) bool { return !exported[name] })
	return slices.SortedFunc(maps.Values(served), func(a, b Account) int { return strings.Compare(a.Name, b.Name) })
}
