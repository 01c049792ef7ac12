package samba

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tool"
)

const (
	// limitsDir holds Samba's database of share permissions, which limit what a user may do with any
	// file of a share. Unlike smbd's other state, it outlives a restart of smbd.
	limitsDir     = "limits"
	limitsFile    = "share_info.tdb"
	limitsTool    = "sharesec"
	limitsTimeout = 10 * time.Second

	// modifyRights lacks the rights to change a list or an owner, and to delete whatever is in a
	// folder. Windows calls it Modify.
	modifyRights = 0x1301bf
)

// addUser merges one of a user's rules into the list, so that the user gets what any of them grants.
func (a *accessList) addUser(account Account, rule cairn.AccessRule, mayWrite bool) {
	isSame := func(other Account) bool { return other.Name == account.Name }
	switch {
	case slices.ContainsFunc(a.writers, isSame):
	case mayWrite:
		a.readers, a.writers = slices.DeleteFunc(a.readers, isSame), append(a.writers, account)
	case !slices.ContainsFunc(a.readers, isSame):
		a.readers = append(a.readers, account)
	}
	if rule.IsAdmin && !slices.ContainsFunc(a.admins, isSame) {
		a.admins = append(a.admins, account)
	}
	if rule.HasHome && !slices.ContainsFunc(a.homeOwners, isSame) {
		a.homeOwners = append(a.homeOwners, account)
	}
}

// renderAdministration returns the smb.conf lines that depend on the administrators.
func (a accessList) renderAdministration() string {
	if !a.isAdministered {
		return "\tadmin users =\n\thide unreadable = no\n"
	}
	return "\tadmin users = " + formatUserList(a.admins) + "\n\thide unreadable = yes\n"
}

// renderLimits returns the share permissions in the syntax of sharesec(1), or "" for none.
func (a accessList) renderLimits() string {
	if !a.isAdministered {
		return ""
	}
	entries := []string{fmt.Sprintf("S-1-1-0:ALLOWED/0/0x%08x", modifyRights)}
	for _, admin := range a.admins {
		entries = append(entries, fmt.Sprintf("S-1-22-1-%d:ALLOWED/0/0x%08x", admin.uid(), fullControl))
	}
	return strings.Join(entries, ",")
}

// writeLimits stores the share permissions that have changed. The caller holds e.mu.
func (e *Exporter) writeLimits() error {
	for name, s := range e.services {
		for _, at := range e.sectionsOf(name) {
			key, want := strings.ToLower(at.name), s.access.renderLimits()
			if e.limits[key] == want {
				continue
			}
			e.limits[key] = "unknown" // A call that fails may still have stored them.
			if err := e.server.storeLimits(key, want); err != nil {
				return fmt.Errorf("permissions of share %s: %w", key, err)
			}
			e.limits[key] = want
		}
	}
	return nil
}

func (s *server) storeLimits(section, limits string) error {
	if limits == "" { // Samba's default. Deleting the record would fail if there is none.
		limits = fmt.Sprintf("S-1-1-0:ALLOWED/0/0x%08x", fullControl)
	}
	args := []string{"--configfile=/dev/null", "--force", "--replace=" + limits}
	for _, option := range []string{"state directory", "lock directory", "cache directory", "private dir"} {
		args = append(args, "--option="+option+"="+filepath.Join(s.dir, limitsDir))
	}
	ctx, cancel := context.WithTimeout(context.Background(), limitsTimeout)
	defer cancel()
	_, err := tool.NewMachine().Run(ctx, tool.Cmd{Name: limitsTool, Args: append(args, "--", section)})
	return err
}

// linkLimits makes smbd use the database in limitsDir.
func (s *server) linkLimits() error {
	return os.Symlink(filepath.Join(s.dir, limitsDir, limitsFile), filepath.Join(s.dir, "state", limitsFile))
}

// keepRootOpen lets SMB users enter a share's root even if an administrator changes its group, as
// robocopy does when it copies owners. A file system without POSIX ACLs cannot do that.
func keepRootOpen(root string) error {
	const version, namedGroup, noID, all = 2, 0x08, ^uint32(0), 0o7 << 16
	acl := appendWords("", version, all|aclOwner, noID, all|aclGroup, noID, all|namedGroup, loginGID, all|aclMask, noID, aclOther, noID)
	_, err := unix.Getxattr(root, accessACL, nil)
	if errors.Is(err, unix.ENODATA) {
		err = unix.Setxattr(root, accessACL, acl, 0)
	}
	if err != nil && !errors.Is(err, unix.ENOTSUP) {
		return fmt.Errorf("extended attribute %s: %w", accessACL, err)
	}
	return nil
}
