package samba

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/tree"
)

// prepareRoot readies the root of a share with administrators or home folders. It returns the home
// folders that existed before, and that belong to another user or are open to everyone.
func prepareRoot(root, cluster string, access accessList) (open []string, err error) {
	if !access.isAdministered {
		return nil, nil
	}
	if err := keepRootOpen(root); err != nil || len(access.homeOwners) == 0 {
		return nil, err
	}
	top, err := tree.Open(unix.AT_FDCWD, root+"/.")
	if err != nil {
		return nil, err
	}
	defer top.Release()
	entries, err := os.ReadDir(root)
	if err != nil {
		return nil, err
	}
	existing := make(map[string]os.DirEntry, len(entries))
	for _, entry := range entries {
		existing[strings.ToLower(entry.Name())] = entry // Samba ignores case.
	}
	var firstErr error
	for _, owner := range access.homeOwners {
		_, user := splitLogin(owner.Name)
		var isOpen bool
		switch entry := existing[user]; {
		case entry == nil:
			err = createHome(top, user, owner.uid(), cluster)
		case entry.IsDir():
			isOpen, err = isOpenOrForeign(top, entry.Name(), owner.uid())
		default:
			err = errors.New("a file has that name; rename it")
		}
		if isOpen {
			open = append(open, user)
		}
		if err != nil && firstErr == nil {
			firstErr = fmt.Errorf("home folder %s: %w", user, err)
		}
	}
	return open, firstErr
}

func isOpenOrForeign(parent *tree.Dir, name string, uid uint32) (bool, error) {
	if st, err := parent.Lstat(name); err != nil || st.Uid > loginGID && st.Uid != uid {
		return err == nil, err
	}
	dir, err := tree.Open(parent.FD(), name)
	if err != nil {
		return false, err
	}
	defer dir.Release()
	acls, err := tree.SomeAttributes(dir.FD(), func(name string) bool { return name == windowsACL })
	d, ok := parseDescriptor(acls[windowsACL])
	return err == nil && (!ok || slices.ContainsFunc(d.entries, entry.isOpen)), err
}

// createHome prepares the folder under another name, so that it never exists without its list. Its
// owner can do everything in it, but cannot rename or delete it.
func createHome(top *tree.Dir, name string, uid uint32, cluster string) (err error) {
	const deletion = 0x10000
	draft := ".cairn-home-" + rand.Text()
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
	owner := (&converter{cluster: cluster}).ownerSID(uid)
	acl := newDescriptor(plainHeader, controlProtected|controlAutoInherited, owner, unixGroupSID(loginGID),
		newEntry(owner, 0, fullControl&^deletion), newEntry(owner, flagsPassOn|flagInheritOnly, fullControl))
	if err := setAttribute(dir.FD(), windowsACL, acl); err != nil {
		return err
	}
	// The mode stays private. Samba checks only the list of a file, which a move does not change.
	if err := cmp.Or(unix.Fchown(dir.FD(), int(uid), loginGID), unix.Fsync(dir.FD())); err != nil {
		return err
	}
	return unix.Renameat(top.FD(), draft, top.FD(), name)
}
