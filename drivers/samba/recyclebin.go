package samba

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/tree"
)

// binName is the directory in a share's root that has a recycle bin for each user.
const binName = "#deleted"

// recycleSettings configure vfs_recycle(8). It creates folders without a list, so they are private
// until binFolders has given them one.
const recycleSettings = `	recycle:repository = ` + binName + `/%u
	recycle:directory_mode = 0700
	recycle:subdir_mode = 0700
	recycle:keeptree = yes
	recycle:versions = yes
	recycle:exclude = ~$* *.tmp .~lock.* .DS_Store Thumbs.db
	recycle:exclude_dir = *.sparsebundle *.backupbundle
`

// binHeader identifies the access list of binName, as protectiveHeader does. No client can set it.
const binHeader = "\x01\x00\x01\x00" + "Crn2"

// binACL lets users list binName, and change nothing in it.
func binACL() []byte {
	const readAndTraverse = 0x1200a9
	return newDescriptor(binHeader, controlProtected, unixUserSID(0), unixGroupSID(0), newEntry([]byte(everyoneSID), 0, readAndTraverse))
}

// isRecycleBin reports whether the entry of dir is a directory that openRecycleBin has created.
func isRecycleBin(dir *tree.Dir, name string) (bool, error) {
	bin, err := tree.Open(dir.FD(), name)
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENOTDIR) || errors.Is(err, unix.ELOOP) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	defer bin.Release()
	acl, err := readWindowsACL(bin)
	return bytes.HasPrefix(acl, []byte(binHeader)), err
}

func readWindowsACL(dir *tree.Dir) ([]byte, error) {
	acls, err := tree.SomeAttributes(dir.FD(), func(name string) bool { return name == windowsACL })
	return acls[windowsACL], err
}

// prepareRecycleBin creates and closes the bins of the users, where that is necessary.
func prepareRecycleBin(root string, access accessList) error {
	bin, err := openRecycleBin(root)
	if err != nil {
		return err
	}
	defer bin.Release()
	mode := uint32(0o755)
	if len(access.domainNames()) > 0 { // Only Samba knows these users, so it creates their bins.
		mode = unix.S_ISVTX | 0o777
	}
	if err := setOwnerAndMode(bin, 0, mode); err != nil {
		return err
	}
	owners := make(map[string]uint32)
	for _, account := range access.accounts() {
		owners[account.Name] = account.uid()
	}
	if len(access.hosts) > 0 {
		owners[guestUser] = guestUID
	}
	for name := range owners {
		if failed := bin.Mkdir(name); !errors.Is(failed, fs.ErrExist) {
			err = errors.Join(err, failed)
		}
	}
	names, failed := bin.Names()
	for _, name := range names {
		err = errors.Join(err, closeUserBin(bin, name, owners))
	}
	return errors.Join(err, failed)
}

// openRecycleBin opens binName, and creates it if necessary. The caller must release it.
func openRecycleBin(root string) (*tree.Dir, error) {
	top, err := tree.Open(unix.AT_FDCWD, root+"/.")
	if err != nil {
		return nil, err
	}
	defer top.Release()
	exists, err := isRecycleBin(top, binName)
	if err == nil && !exists {
		err = createRecycleBin(top)
	}
	if err != nil {
		return nil, err
	}
	return tree.Open(top.FD(), binName)
}

// createRecycleBin moves a user's file of the same name aside, because its content would expire.
// The root's access list may let users rename the bin, so it first looks for an existing one.
func createRecycleBin(top *tree.Dir) error {
	if err := unix.Unlinkat(top.FD(), binName, unix.AT_REMOVEDIR); err != nil && !errors.Is(err, unix.ENOENT) {
		aside := fmt.Sprintf("%s-%d", binName, time.Now().UnixNano())
		if err := unix.Renameat(top.FD(), binName, top.FD(), aside); err != nil {
			return fmt.Errorf("rename %s: %w", binName, err)
		}
	}
	names, err := top.Names()
	if err != nil {
		return err
	}
	for _, name := range names {
		if isBin, err := isRecycleBin(top, name); err != nil {
			return err
		} else if isBin {
			return unix.Renameat(top.FD(), name, top.FD(), binName)
		}
	}
	if err := top.Mkdir(binName); err != nil {
		return err
	}
	bin, err := tree.Open(top.FD(), binName)
	if err != nil {
		return err
	}
	defer bin.Release()
	return setAttribute(bin.FD(), windowsACL, binACL())
}

// closeUserBin leaves a bin to its user. The mode alone would let other writers take ownership.
func closeUserBin(bin *tree.Dir, name string, owners map[string]uint32) error {
	dir, err := tree.Open(bin.FD(), name)
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENOTDIR) {
		return nil
	} else if err != nil {
		return err
	}
	defer dir.Release()
	var st unix.Stat_t
	acl, err := readWindowsACL(dir)
	if err := errors.Join(err, unix.Fstat(dir.FD(), &st)); err != nil {
		return err
	}
	if uid, isKnown := owners[name]; isKnown {
		st.Uid = uid
	}
	st.Mode, st.Gid = unix.S_IFDIR|0o700, loginGID
	if want := protectiveACL(&st, false); !bytes.Equal(acl, want) {
		if err := setAttribute(dir.FD(), windowsACL, want); err != nil {
			return err
		}
	}
	return setOwnerAndMode(dir, st.Uid, 0o700)
}

func setOwnerAndMode(dir *tree.Dir, uid, mode uint32) error {
	var st unix.Stat_t
	if err := unix.Fstat(dir.FD(), &st); err != nil || st.Uid == uid && st.Mode&0o7777 == mode {
		return err
	}
	return errors.Join(unix.Fchown(dir.FD(), int(uid), loginGID), unix.Fchmod(dir.FD(), mode))
}
