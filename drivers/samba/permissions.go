package samba

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/tree"
)

const (
	// The tags are extended attributes of a share's root, so every copy of the files has them.
	// projectsTag lists the projects whose users the ACLs may name. convertedTag identifies the last
	// complete conversion. inheritedTag has the same value once the files also inherit their lists,
	// and none is exposed. Release 0.5.0 writes only the first two.
	projectsTag  = "trusted.cairn.smb.projects"
	convertedTag = "trusted.cairn.smb.converted"
	inheritedTag = "trusted.cairn.smb.inherited"
	// maxProjects bounds projectsTag, because ext4 has 4 KiB for all attributes of the root.
	maxProjects = 16

	windowsACL = "security.NTACL"
	accessACL  = "system.posix_acl_access"
	defaultACL = "system.posix_acl_default"
)

// converter adapts the permissions of files that another protocol, project or cluster has written.
type converter struct {
	cluster   string
	hasGuests bool
	// successors maps the user ID in an earlier project to that of the user with the same name.
	successors map[uint32]uint32
	conversionResult
	firstErr error
	folders  []folder // from the root to the directory that the walk is in
	// recurring counts the changes that clients can make necessary again and again.
	recurring int
	hasFiles  bool
}

type conversionResult struct {
	changes int
	private int // files and directories that stay closed to the share's users
	// exposed counts the files and directories that would stay open if a user closed their folder.
	exposed      int
	firstExposed string
	// closed counts the private ones that were meant for several people, because their group may read.
	closed      int
	firstClosed string
}

// convertPermissions lets the clients use the files below root, unless the root's tag shows that
// they can. It can be interrupted and repeated at any point. Before a walk it calls onWalk, with
// whether the clients can already use the files.
func convertPermissions(ctx context.Context, root, cluster string, share cairn.ShareID, access accessList, onWalk func(isUsable bool)) (conversionResult, error) {
	top, err := tree.Open(unix.AT_FDCWD, root+"/.") // The root may be a symbolic link.
	if err != nil {
		return conversionResult{}, err
	}
	defer top.Release()
	tags, err := tree.SomeAttributes(top.FD(), func(name string) bool { return name == projectsTag || name == convertedTag || name == inheritedTag })
	if err != nil {
		return conversionResult{}, err
	}
	accounts := access.accounts()
	projects, err := recordProjects(top.FD(), string(tags[projectsTag]), accounts)
	c := &converter{cluster: cluster, hasGuests: len(access.hosts) > 0, successors: findSuccessors(projects, accounts), firstErr: err}
	goal := sha256.Sum256(fmt.Appendln(nil, cluster, share, c.hasGuests, c.successors))
	isUsable := bytes.Equal(tags[convertedTag], goal[:])
	if isUsable && bytes.Equal(tags[inheritedTag], goal[:]) {
		return conversionResult{}, err
	}
	onWalk(isUsable)
	err = c.convertTree(ctx, top)
	if tags[inheritedTag] != nil { // Since that walk, only users can have exposed a file.
		c.exposed = 0
	}
	if tags[inheritedTag] != nil || len(access.admins) > 0 {
		c.closed = 0
	}
	if err == nil && c.exposed+c.closed == 0 {
		err = setAttribute(top.FD(), inheritedTag, goal[:])
	}
	if err == nil && !isUsable {
		err = setAttribute(top.FD(), convertedTag, goal[:])
	}
	return c.conversionResult, err
}

// splitLogin is the inverse of cairn.Login. It ignores a number that makes the login unique.
func splitLogin(login string) (project, user string) {
	if parts := strings.Split(login, "+"); len(parts) > 1 {
		return parts[0], parts[1]
	}
	return string(cairn.DefaultProject), login
}

// recordProjects adds the accounts' projects to the root's tag, and returns all of its projects.
func recordProjects(root int, tag string, accounts []Account) ([]string, error) {
	projects := strings.Fields(tag)
	known := len(projects)
	for _, account := range accounts {
		if project, _ := splitLogin(account.Name); !slices.Contains(projects, project) {
			projects = append(projects, project)
		}
	}
	if len(projects) == known {
		return projects, nil
	}
	newest := projects[max(0, len(projects)-maxProjects):]
	return projects, setAttribute(root, projectsTag, []byte(strings.Join(newest, " ")))
}

func findSuccessors(projects []string, accounts []Account) map[uint32]uint32 {
	successors := make(map[uint32]uint32)
	for _, account := range accounts {
		own, user := splitLogin(account.Name)
		for _, project := range projects {
			if project != own {
				login := cairn.Login(cairn.ProjectID(project), user)
				successors[cairn.LoginUID(login)] = account.uid()
				successors[cairn.LoginUID(login+"+2")] = account.uid() // its ID if the first was taken
			}
		}
	}
	for _, account := range accounts {
		delete(successors, account.uid()) // IDs are hashes, and a collision must dispossess no user.
	}
	return successors
}

// convertTree walks the tree until nothing changes, because a walk misses files that clients move.
func (c *converter) convertTree(ctx context.Context, top *tree.Dir) error {
	const maxWalks = 5
	for range maxWalks {
		before := c.changes - c.recurring
		c.private, c.exposed, c.closed = 0, 0, 0
		err := tree.Walk(ctx, top, c)
		if err == nil {
			err = c.leaveFolder(top, ".", nil)
		}
		if err := cmp.Or(err, c.firstErr); err != nil || c.changes == 0 {
			return err
		}
		if c.changes-c.recurring == before {
			if !c.hasFiles { // The tags are stored with the root's changes, so a new share waits for no sync.
				return nil
			}
			return unix.Syncfs(top.FD()) // The tag must not reach the disk before the changes.
		}
	}
	return errors.New("permissions keep changing")
}

// Visit implements tree.Visitor. A file that cannot be converted does not stop the walk.
func (c *converter) Visit(n *tree.Node) (into bool, _ error) {
	if !tree.IsDir(&n.Stat) && !tree.IsFile(&n.Stat) || n.Name == ".zfs" && n.Path() == n.Name {
		return false, nil
	}
	if n.Name == binName { // Its permissions are not the converter's.
		if isBin, err := isRecycleBin(n.Dir, n.Name); isBin || err != nil {
			return false, err
		}
	}
	fd, err := unix.Openat2(n.Dir.FD(), n.Name, &unix.OpenHow{
		Flags: unix.O_RDONLY | unix.O_NONBLOCK | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS | unix.RESOLVE_NO_XDEV,
	})
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.EXDEV) { // Other mounts are not part of the share.
		return false, nil
	}
	if isPrivate(&n.Stat) && n.Stat.Mode&unix.S_IRGRP != 0 && n.Stat.Gid != 0 {
		if c.closed++; c.closed == 1 {
			c.firstClosed = tree.Short(n.Path())
		}
	}
	if c.hasFiles = true; err != nil {
		c.blockParent()
	} else {
		if into = tree.IsDir(&n.Stat); !into {
			err = cmp.Or(c.convertFile(fd, false), c.inherit(fd, n.Path))
		}
		err = errors.Join(err, unix.Close(fd))
	}
	c.recordError(n, err)
	return into, nil
}

func (c *converter) recordError(n *tree.Node, err error) {
	if err != nil && c.firstErr == nil {
		c.firstErr = fmt.Errorf("%s: %w", tree.Short(n.Path()), err)
	}
}

// Enter implements tree.Visitor. It converts the directory, whose permissions depend on its files.
func (c *converter) Enter(name string, dir *tree.Dir, names []string) error {
	hasPrivateFile, err := containsPrivateFile(dir, names)
	if err == nil {
		err = c.convertFile(dir.FD(), hasPrivateFile)
	}
	if err := cmp.Or(err, c.enterFolder(dir)); err != nil && c.firstErr == nil {
		c.firstErr = fmt.Errorf("directory %s/: %w", name, err)
	}
	return nil
}

// Leave implements tree.Visitor.
func (c *converter) Leave(n *tree.Node) error {
	c.recordError(n, c.leaveFolder(n.Dir, n.Name, n.Path))
	return nil
}

func (c *converter) convertFile(fd int, hasPrivateFile bool) error {
	var st unix.Stat_t
	acls, err := tree.SomeAttributes(fd, func(name string) bool { return name == windowsACL || name == accessACL || name == defaultACL })
	if err := cmp.Or(err, unix.Fstat(fd, &st)); err != nil {
		return err
	}
	if next := replaceUsers(AdoptACL(acls[windowsACL], st.Uid, c.cluster), c.successors); !bytes.Equal(next, acls[windowsACL]) {
		c.changes++
		if err := setAttribute(fd, windowsACL, next); err != nil {
			return err
		}
	}
	var sticky uint32
	switch {
	case isPrivate(&st):
		c.private++
		if uid, ok := c.successors[st.Uid]; ok { // Only its Unix owner can open it.
			c.changes++
			if err := unix.Fchown(fd, int(uid), -1); err != nil {
				return fmt.Errorf("chown: %w", err)
			}
			st.Uid = uid
		}
		return c.protect(fd, &st, acls[windowsACL])
	case hasPrivateFile: // Samba does not check the ACL of a file that a rename replaces.
		sticky, err = unix.S_ISVTX, c.protect(fd, &st, acls[windowsACL])
	default:
		err = c.unprotect(fd, acls[windowsACL])
	}
	if err != nil {
		return err
	}
	needed := uint32(0o6)
	if tree.IsDir(&st) {
		needed = 0o7
	}
	if err := c.convertMode(fd, &st, needed, sticky); err != nil {
		return err
	}
	for name, acl := range acls {
		next := acl
		switch name {
		case accessACL:
			next = grantInPOSIXACL(acl, aclOwner|aclGroup|aclMask, needed)
		case defaultACL: // New files of a domain's users get another group.
			next = grantInPOSIXACL(acl, aclOwner|aclGroup|aclMask|aclOther, needed)
		}
		if !bytes.Equal(next, acl) {
			c.changes++
			if err := setAttribute(fd, name, next); err != nil {
				return err
			}
		}
	}
	return nil
}

// convertMode grants the needed permissions to the group of SMB users, and to no other user of the
// machine, who might reach the file through a hard link.
func (c *converter) convertMode(fd int, st *unix.Stat_t, needed, sticky uint32) error {
	mode := st.Mode&0o777 | needed<<6 | needed<<3 | sticky
	if mode == st.Mode&(unix.S_ISVTX|0o777) && (st.Gid == loginGID || mode&needed == needed) {
		return nil
	}
	c.changes++
	if err := unix.Fchown(fd, -1, loginGID); err != nil {
		return fmt.Errorf("chown: %w", err)
	}
	if err := unix.Fchmod(fd, mode); err != nil {
		return fmt.Errorf("chmod: %w", err)
	}
	return nil
}

// The tags of the entries of a POSIX ACL (linux/posix_acl.h).
const (
	aclOwner = 0x01
	aclGroup = 0x04
	aclMask  = 0x10
	aclOther = 0x20
)

// grantInPOSIXACL returns an ACL in which the entries with one of the tags have the permissions.
func grantInPOSIXACL(acl []byte, tags uint16, permissions uint32) []byte {
	const headerSize, entrySize = 4, 8
	acl = slices.Clone(acl)
	for at := headerSize; at+entrySize <= len(acl); at += entrySize {
		if binary.LittleEndian.Uint16(acl[at:])&tags != 0 {
			acl[at+2] |= byte(permissions)
		}
	}
	return acl
}

func setAttribute(fd int, name string, value []byte) error {
	if err := unix.Fsetxattr(fd, name, value, 0); err != nil {
		return fmt.Errorf("extended attribute %s: %w", name, err)
	}
	return nil
}
