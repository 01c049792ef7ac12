package samba

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/tree"
)

// Samba reports a file without a list as having an entry of its own for Everyone. Windows retains a
// file's own entries when it applies a folder's list, so closing a folder would leave its files open.
// The conversion therefore makes that entry an inherited one. It changes nobody's access.

// plainHeader starts version 1 of security.NTACL, as Samba would write it. Release 0.5.0 would remove
// a list that starts with protectiveHeader.
const plainHeader = "\x01\x00\x01\x00\x00\x00\x02\x00"

// folder is a directory that the walk has entered, and not yet left.
type folder struct {
	id tree.ID
	// isOpen is set if it passes on full control for Everyone, or will when the walk leaves it.
	isOpen      bool
	needsChange bool
	// isBlocked is set if a list below it may still need protection from what it would pass on.
	isBlocked bool
}

// enterFolder records a directory whose list the walk changes only when it leaves. Windows merges a
// folder's entries into the unprotected lists below it, so those must be protected first.
func (c *converter) enterFolder(dir *tree.Dir) error {
	stored, next, _, err := c.planInheritance(dir.FD())
	d, _ := parseDescriptor(next)
	c.folders = append(c.folders, folder{id: dir.ID(), isOpen: d.passesOnOpenEntry(), needsChange: !bytes.Equal(stored, next), isBlocked: err != nil})
	return err
}

// leaveFolder makes the innermost folder, which has the name in parent, pass on its entry for Everyone.
func (c *converter) leaveFolder(parent *tree.Dir, name string, path func() string) error {
	f := c.folders[len(c.folders)-1]
	c.folders = c.folders[:len(c.folders)-1]
	dir, err := tree.Open(parent.FD(), name)
	if err == nil {
		defer dir.Release()
		if dir.ID() == f.id && !f.isBlocked {
			return c.inherit(dir.FD(), path)
		}
	} else if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENOTDIR) {
		err = nil // A client has moved or deleted it.
	}
	if f.needsChange || f.isBlocked {
		c.changes++ // The next walk tries again.
		c.blockParent()
	}
	return err
}

func (c *converter) blockParent() {
	if len(c.folders) > 0 {
		c.folders[len(c.folders)-1].isBlocked = true
	}
}

// inherit converts the list of a file or directory in the innermost folder, or that of the root.
func (c *converter) inherit(fd int, path func() string) error {
	stored, next, isDir, err := c.planInheritance(fd)
	if err != nil {
		c.blockParent()
		return err
	}
	isRoot := len(c.folders) == 0
	isParentOpen := isRoot || c.folders[len(c.folders)-1].isOpen
	if !isRoot && isExposed(next, isDir, isParentOpen) {
		if c.exposed++; c.exposed == 1 {
			c.firstExposed = tree.Short(path())
		}
	}
	if bytes.Equal(next, stored) {
		return nil
	}
	if stored != nil {
		c.changes++
		if err = setAttribute(fd, windowsACL, next); err != nil {
			c.blockParent()
		}
		return err
	}
	c.changes++
	switch err := unix.Fsetxattr(fd, windowsACL, next, unix.XATTR_CREATE); {
	case errors.Is(err, unix.EEXIST): // A client has just set a list, which the next walk inspects.
		c.blockParent()
	case err != nil:
		return fmt.Errorf("extended attribute %s: %w", windowsACL, err)
	case !isParentOpen: // If it passes nothing on, clients keep creating files without a list.
		c.recurring++
	}
	return nil
}

// planInheritance returns the stored list of a file or directory, and the one that it should have.
func (c *converter) planInheritance(fd int) (stored, next []byte, isDir bool, _ error) {
	var st unix.Stat_t
	statErr := unix.Fstat(fd, &st)
	acls, err := tree.SomeAttributes(fd, func(name string) bool { return name == windowsACL })
	if err := cmp.Or(statErr, err); err != nil {
		return nil, nil, false, err
	}
	stored, isDir = acls[windowsACL], tree.IsDir(&st)
	var flags byte
	if isDir {
		flags = flagsPassOn
	}
	isRoot := len(c.folders) == 0
	if !isRoot {
		flags |= flagInherited
	}
	switch {
	case stored == nil:
		next = newDescriptor(plainHeader, controlAutoInherited, c.ownerSID(st.Uid), unixGroupSID(st.Gid), newEntry([]byte(everyoneSID), flags, fullControl))
	case isProtectiveACL(stored):
		next = protectiveACL(&st, isDir)
	case isRoot || c.folders[len(c.folders)-1].isOpen:
		next = adaptToOpenFolder(stored, flags)
	default:
		next = stored
	}
	return stored, next, isDir, nil
}

// adaptToOpenFolder converts a list that a client has stored in a folder that passed nothing on, and
// now passes on full control for Everyone. flags are those of that entry in this list.
func adaptToOpenFolder(stored []byte, flags byte) []byte {
	d, ok := parseDescriptor(stored)
	if !ok || d.isProtected() || slices.ContainsFunc(d.entries, func(e entry) bool { return e.isOpen() && e.isInherited() }) {
		return stored
	}
	// Programs store Samba's default entry when they copy or edit a list. It becomes an inherited
	// one, which comes last, unless it would then pass a denial or open new files to more users.
	at := slices.IndexFunc(d.entries, entry.isDefault)
	if at >= 0 && !slices.ContainsFunc(d.entries[at:], func(e entry) bool { return e[0] != entryAllows }) &&
		(flags&flagsPassOn == 0 || !slices.ContainsFunc(d.entries, func(e entry) bool { return e.flags()&flagsPassOn != 0 })) {
		d.entries = append(slices.Delete(d.entries, at, at+1), newEntry([]byte(everyoneSID), flags, fullControl))
		d.control |= controlAutoInherited
		return d.encode()
	}
	isRoot := flags&flagInherited == 0
	if isRoot || len(d.entries) > 0 && !slices.ContainsFunc(d.entries, func(e entry) bool { return !e.isInherited() }) {
		return stored // It has no folder, or asks only for what its folder has.
	}
	// The user had no reason to disable inheritance, and Windows would now add Everyone to the list.
	d.control |= controlProtected
	for _, e := range d.entries {
		e[1] &^= flagInherited
	}
	return d.encode()
}

// isExposed reports whether a converted list gives Everyone full control, not through its folder,
// and perhaps not by the choice of a user.
func isExposed(acl []byte, isDir, isParentOpen bool) bool {
	d, _ := parseDescriptor(acl)
	return slices.ContainsFunc(d.entries, func(e entry) bool {
		return e.isDefault() && (isDir || !d.isProtected()) || e.isOpen() && e.isInherited() && !isParentOpen
	})
}

// isOpenACL reports whether a list restricts nobody, like that of a file that no user has edited.
func isOpenACL(acl []byte) bool {
	d, _ := parseDescriptor(acl)
	return acl == nil || !d.isProtected() && len(d.entries) == 1 && d.entries[0].isOpen()
}

// ownerSID returns an identifier for the owner of a file without a list. Samba adds a user's Unix ID
// to the identifiers of each session, so that one serves for the users of a domain.
func (c *converter) ownerSID(uid uint32) []byte {
	switch {
	case uid > loginGID && uid < 2*loginGID:
		return appendWords(sidPrefix+string(clusterDomain(c.cluster)), 2*uid+ridBase)
	case uid == guestUID:
		return appendWords(sidPrefix+string(clusterDomain(c.cluster)), guestRID)
	}
	return unixUserSID(uid)
}
