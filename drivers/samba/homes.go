package samba

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers"
	"github.com/cairn-storage/cairn/drivers/tree"
)

// homeInterval is the pause between checks of the home folders, which administrators can remove.
const homeInterval = 2 * time.Second

// watchRoot reports the first of the two errors, and repeats prepareRoot while that is necessary.
// It returns true when until fires, and false if nothing is left to do.
func (e *Exporter) watchRoot(ctx context.Context, spec drivers.ExportSpec, s settings, err, rootErr error, until <-chan time.Time) bool {
	for len(s.access.homeOwners) > 0 || rootErr != nil || until != nil {
		select {
		case <-time.After(homeInterval):
		case <-until:
			return true
		case <-ctx.Done():
			return false
		}
		previous := rootErr
		if rootErr = e.prepareRoot(spec, s); fmt.Sprint(rootErr) != fmt.Sprint(previous) {
			e.warn(spec.ID, cmp.Or(rootErr, err))
		}
	}
	return false
}

// prepareRoot readies the root of a share with administrators, and gives each user its home folder.
func (e *Exporter) prepareRoot(spec drivers.ExportSpec, s settings) error {
	if !s.access.isAdministered {
		return nil
	}
	if err := keepRootOpen(s.root); err != nil || len(s.access.homeOwners) == 0 {
		return err
	}
	top, err := tree.Open(unix.AT_FDCWD, s.root+"/.")
	if err != nil {
		return err
	}
	defer top.Release()
	names, err := top.Names()
	if err != nil {
		return err
	}
	tags, err := tree.SomeAttributes(top.FD(), func(name string) bool { return name == projectsTag })
	if err != nil {
		return err
	}
	h := homes{top: top, admins: s.access.admins, logger: e.config.Logger.With("share", spec.Share), converter: converter{
		cluster: e.config.Cluster, successors: findSuccessors(strings.Fields(string(tags[projectsTag])), s.access.accounts()),
	}}
	existing := make(map[string]string, len(names))
	for _, name := range names { // Samba ignores case, but prefers an exact match, which sorts last.
		existing[strings.ToLower(name)] = name
	}
	var firstErr error
	for _, owner := range s.access.homeOwners {
		_, user := splitLogin(owner.Name)
		if err := h.provide(user, existing[user], owner.uid()); err != nil && firstErr == nil {
			firstErr = fmt.Errorf("home folder %s: %w", user, err)
		}
	}
	return firstErr
}

// homes maintains the home folders in a share's root.
type homes struct {
	converter
	top    *tree.Dir
	admins []Account
	logger *slog.Logger
}

// provide ensures that a user has a home folder. existing is the entry with its name, or "".
func (h *homes) provide(user, existing string, uid uint32) error {
	if existing == "" {
		return h.create(user, uid)
	}
	switch isHome, err := h.adopt(existing, uid); {
	case errors.Is(err, fs.ErrNotExist): // A client has just removed it.
		return nil
	case err != nil || isHome:
		return err
	}
	aside := existing + time.Now().UTC().Format(" (moved 2006-01-02 15.04.05.000)")
	if err := unix.Renameat(h.top.FD(), existing, h.top.FD(), aside); err != nil {
		return fmt.Errorf("rename what has its name: %w", err)
	}
	h.logger.Warn("samba: renamed a file or folder that had the name of a home folder", "name", aside)
	return h.create(user, uid)
}

// adopt closes an existing folder to all but the user. It returns false for a file, and for the
// folder of another SMB user who is not an administrator.
func (h *homes) adopt(name string, uid uint32) (isHome bool, _ error) {
	st, err := h.top.Lstat(name)
	if err != nil || !tree.IsDir(&st) || st.Uid == uid && st.Mode&0o777 == 0o700 {
		return tree.IsDir(&st), err
	}
	dir, err := tree.Open(h.top.FD(), name)
	if err != nil {
		return false, err
	}
	defer dir.Release()
	acl, err := readWindowsACL(dir)
	if err := cmp.Or(err, unix.Fstat(dir.FD(), &st)); err != nil {
		return false, err
	}
	d, hasList := parseDescriptor(acl)
	isOpen := !hasList || isProtectiveACL(acl) || slices.ContainsFunc(d.entries, entry.isOpen)
	admitsUser := slices.ContainsFunc(d.entries, func(e entry) bool {
		return e[0] == entryAllows && bytes.Equal(e[entryHeaderSize:], h.ownerSID(uid))
	})
	isOfAdmin := slices.ContainsFunc(h.admins, func(a Account) bool { return a.uid() == st.Uid })
	switch isOfOtherUser := st.Uid > loginGID && st.Uid < 2*loginGID && !isOfAdmin; {
	case st.Uid == uid || h.successors[st.Uid] == uid:
	case admitsUser && (isPrivate(&st) || !isOfOtherUser): // An administrator has prepared it, or taken ownership.
	case isOfOtherUser:
		return false, nil
	case !isOpen || isPrivate(&st):
		return false, errors.New("a closed folder of another owner has that name; an administrator must rename it, or make the user its owner")
	}
	if isOpen {
		if err := setAttribute(dir.FD(), windowsACL, h.newACL(uid)); err != nil {
			return false, err
		}
	}
	return true, setOwnerAndMode(dir, uid, 0o700)
}

// newACL lets the owner of a home folder do everything in it, but not rename or delete it.
func (h *homes) newACL(uid uint32) []byte {
	const deletion = 0x10000
	owner := h.ownerSID(uid)
	return newDescriptor(plainHeader, controlProtected|controlAutoInherited, owner, unixGroupSID(loginGID),
		newEntry(owner, 0, fullControl&^deletion), newEntry(owner, flagsPassOn|flagInheritOnly, fullControl))
}

// create prepares the folder under another name, so that it never exists without its list.
func (h *homes) create(name string, uid uint32) (err error) {
	top, draft := h.top, ".cairn-home-"+rand.Text()
	if err := unix.Mkdirat(top.FD(), draft, 0o700); err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, unix.Unlinkat(top.FD(), draft, unix.AT_REMOVEDIR))
		}
	}()
	dir, err := tree.Open(top.FD(), draft)
	if err != nil {
		return err
	}
	defer dir.Release()
	if err := setAttribute(dir.FD(), windowsACL, h.newACL(uid)); err != nil {
		return err
	}
	// The mode stays private. Samba checks only the list of a file, which a move does not change.
	if err := cmp.Or(unix.Fchown(dir.FD(), int(uid), loginGID), unix.Fsync(dir.FD())); err != nil {
		return err
	}
	return unix.Renameat(top.FD(), draft, top.FD(), name)
}

// guardHomes takes from Everyone the root's rights to rename the folders in it and to change its
// list. Share permissions do the same, but a copy of the files does not have them.
func guardHomes(root string) error {
	top, err := tree.Open(unix.AT_FDCWD, root+"/.")
	if err != nil {
		return err
	}
	defer top.Release()
	acl, err := readWindowsACL(top)
	if d, _ := parseDescriptor(acl); err != nil || !isOpenACL(acl) || !d.passesOnOpenEntry() {
		return err
	}
	everyone := []byte(everyoneSID)
	return setAttribute(top.FD(), windowsACL, newDescriptor(plainHeader, controlAutoInherited, unixUserSID(0), unixGroupSID(loginGID),
		newEntry(everyone, 0, modifyRights), newEntry(everyone, flagsPassOn|flagInheritOnly, fullControl)))
}
