package samba

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/tree"
)

// isPrivate reports whether the mode closes a file or directory to SMB users. A Windows ACL does
// not count, because any writer can set one on a file that has none.
func isPrivate(st *unix.Stat_t) bool {
	needed, granted := uint32(unix.S_IROTH), st.Mode
	if tree.IsDir(st) {
		needed |= unix.S_IXOTH
	}
	if st.Gid == loginGID {
		granted >>= 3
	}
	return granted&needed != needed
}

// containsPrivateFile ignores private directories, which can be removed only when they are empty.
func containsPrivateFile(dir *tree.Dir, names []string) (bool, error) {
	for _, name := range names {
		switch st, err := dir.Lstat(name); {
		case errors.Is(err, fs.ErrNotExist):
		case err != nil:
			return false, err
		case tree.IsFile(&st) && isPrivate(&st):
			return true, nil
		}
	}
	return false, nil
}

// protect closes the ways around the mode of a file, whose Windows ACL is acl. Without an ACL,
// Samba lets every writer delete the file or become its owner, and does both as root.
func (c *converter) protect(fd int, st *unix.Stat_t, acl []byte) error {
	isReplaceable := isOpenACL(acl) || isProtectiveACL(acl)
	if c.hasGuests && st.Uid == guestUID {
		c.changes++
		if err := unix.Fchown(fd, 0, -1); err != nil {
			return fmt.Errorf("chown: %w", err)
		}
		st.Uid = 0
	}
	current, _ := parseDescriptor(acl)
	if next := protectiveACL(st, tree.IsDir(st) && current.passesOnOpenEntry()); isReplaceable && !bytes.Equal(next, acl) {
		c.changes++
		return setAttribute(fd, windowsACL, next)
	}
	return nil
}

// unprotect removes the ACL that protect has set, if the file has it.
func (c *converter) unprotect(fd int, acl []byte) error {
	if !isProtectiveACL(acl) {
		return nil
	}
	c.changes++
	if err := unix.Fremovexattr(fd, windowsACL); err != nil {
		return fmt.Errorf("extended attribute %s: %w", windowsACL, err)
	}
	return nil
}

// protectiveHeader starts version 1 of security.NTACL (Samba's librpc/idl/xattr.idl). It ends with
// a pointer ID, which may have any value but 0, and thus identifies Cairn's ACLs.
const protectiveHeader = "\x01\x00\x01\x00" + "Crn1"

func isProtectiveACL(acl []byte) bool { return bytes.HasPrefix(acl, []byte(protectiveHeader)) }

// protectiveACL returns an ACL that leaves reads and writes to the kernel's checks. Only the owner
// has further rights, except that a group that may write a private file may also delete it. If
// passesOn is set, a directory's new files inherit the access that they would have without a list.
func protectiveACL(st *unix.Stat_t, passesOn bool) []byte {
	const readWrite, deletion = 0x1201bf, 0x10040
	owner, group, control := unixUserSID(st.Uid), unixGroupSID(st.Gid), uint16(controlProtected)
	entries := []entry{newEntry(owner, 0, fullControl), newEntry([]byte(everyoneSID), 0, readWrite)}
	if isPrivate(st) && st.Mode&unix.S_IWGRP != 0 {
		entries = append(entries, newEntry(group, 0, deletion))
	}
	if passesOn {
		entries, control = append(entries, newEntry([]byte(everyoneSID), flagsPassOn|flagInheritOnly, fullControl)), control|controlAutoInherited
	}
	return newDescriptor(protectiveHeader, control, owner, group, entries...)
}
