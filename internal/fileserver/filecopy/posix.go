package filecopy

import (
	"encoding/binary"
	"errors"
	"maps"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/samba"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// The tags and permissions of a POSIX ACL (linux/posix_acl.h).
const (
	tagUser      = 0x02
	tagOwnGroup  = 0x04
	tagGroup     = 0x08
	tagMask      = 0x10
	tagOther     = 0x20
	mayRead      = 4
	mayWrite     = 2
	mayExecute   = 1
	mayChangeDir = mayWrite | mayExecute
)

type posixEntry struct {
	Tag, Permissions uint16
	ID               uint32
}

// parsePOSIXACL returns the entries of an ACL, or those that the mode stands for.
func parsePOSIXACL(value []byte, mode uint32) ([]posixEntry, error) {
	const headerSize, entrySize, maxEntries = 4, 8, 1024
	if value == nil {
		return []posixEntry{{tagOwnGroup, uint16(mode >> 3 & 7), 0}, {tagOther, uint16(mode & 7), 0}}, nil
	}
	if len(value)%entrySize != headerSize || len(value) > maxEntries*entrySize {
		return nil, errors.New("its POSIX ACL is invalid or too long")
	}
	entries := make([]posixEntry, len(value)/entrySize)
	_, err := binary.Decode(value[headerSize:], binary.LittleEndian, entries)
	return entries, err
}

// findGrants returns the permissions of all but the owner, by SID. In POSIX, an entry also keeps its
// users from getting what a more general one grants. Windows adds up all entries, so the general
// ones are reduced.
func (m *mapper) findGrants(at string, e *pb.FileEntry, acl []posixEntry) map[string]uint16 {
	mask, other := uint16(7), uint16(0)
	for _, entry := range acl {
		switch entry.Tag {
		case tagMask:
			mask = entry.Permissions
		case tagOther:
			other = entry.Permissions
		}
	}
	grants, users := map[string]uint16{everyone: other}, make(map[string]uint16)
	for _, entry := range acl {
		kind, find, permissions := "group", m.findGroup, entry.Permissions&mask
		switch {
		case entry.Tag == tagOwnGroup:
			entry.ID = e.GetGid()
		case entry.Tag == tagUser && entry.ID != e.GetUid():
			kind, find = "user", m.findUser
		case entry.Tag != tagGroup:
			continue
		}
		sid := find(formatID(entry.ID))
		if kind == "user" && (sid != "" || permissions == 0) {
			users[sid] = permissions
		}
		if sid != everyone {
			grants[everyone] &= permissions
		}
		if sid != "" {
			grants[sid] |= permissions
		} else if permissions&^other != 0 && entry.ID != 0 {
			m.reportUnknown(at, kind, formatID(entry.ID))
		}
	}
	isNarrowed := other&^grants[everyone] != 0
	for sid := range grants {
		for user, permissions := range users {
			_, isUser := m.uids[sid]
			if !isUser && (user == "" || m.covers(sid, user)) && grants[sid]&^permissions != 0 {
				grants[sid], isNarrowed = grants[sid]&permissions, true
			}
		}
	}
	if isNarrowed {
		m.warn(at, "a group or Everyone gets fewer rights, because one of its users had fewer")
	}
	return grants
}

// limitGrants gives the permissions only to the allowed users.
func (m *mapper) limitGrants(grants map[string]uint16, allowed []string) map[string]uint16 {
	limited := make(map[string]uint16)
	for sid, permissions := range grants {
		for _, one := range m.limit(sid, allowed) {
			limited[one] |= permissions
		}
	}
	maps.DeleteFunc(limited, func(sid string, permissions uint16) bool { return permissions == 0 || sid == m.root })
	return limited
}

func toRights(permissions uint16, mayDelete bool) (rights uint32) {
	for bit, more := range map[uint16]uint32{mayRead: rightsRead, mayWrite: rightsWrite, mayExecute: rightsExecute} {
		if permissions&bit != 0 {
			rights |= more
		}
	}
	if mayDelete && permissions&mayWrite != 0 {
		rights |= rightDelete
	}
	return rights
}

// convertPOSIX builds a Windows access list from a mode and POSIX ACLs.
func (m *mapper) convertPOSIX(at string, e *pb.FileEntry, parent *scope) (list samba.List, below *scope, _ error) {
	acl, err := parsePOSIXACL(e.Attributes[accessACL], e.GetMode())
	if err != nil {
		return list, nil, err
	}
	list = m.findOwners(at, e)
	grants, own := m.limitGrants(m.findGrants(at, e, acl), parent.reach), make(map[string]uint32)
	for sid, permissions := range grants {
		own[sid] = toRights(permissions, slices.Equal(m.limit(sid, parent.writers), []string{sid}))
	}
	for _, owner := range m.limit(list.Owner, parent.reach) {
		own[owner], grants[owner] = rightsFull, 7
	}
	inherited := make(map[string]uint32)
	if isDir(e) {
		if below, err = m.newScope(at, e, grants); err != nil {
			return list, nil, err
		}
		below.owner, inherited = list.Owner, maps.Clone(below.passedOn)
		if inherited[creatorOwner] = rightsFull; own[list.Owner] != 0 {
			inherited[list.Owner] = rightsFull
		}
	}
	// Windows applies later changes of a folder's list only to inherited entries.
	list.IsProtected = !parent.passesOn(own, list.Owner) || isDir(e) && !parent.passesOn(below.passedOn, list.Owner)
	flags := byte(flagInherited)
	if list.IsProtected {
		flags = 0
	}
	for _, sid := range slices.Sorted(maps.Keys(own)) {
		entry := samba.ListEntry{SID: sid, Flags: flags, Rights: own[sid]}
		if inherited[sid] == own[sid] {
			entry.Flags |= flagsPassOn
			delete(inherited, sid)
		}
		list.Entries = append(list.Entries, entry)
	}
	for _, sid := range slices.Sorted(maps.Keys(inherited)) {
		list.Entries = append(list.Entries, samba.ListEntry{SID: sid, Flags: flags | flagsPassOn | flagInheritOnly, Rights: inherited[sid]})
	}
	return list, below, nil
}

// newScope derives the rights of new entries from the default ACL, or else from the directory's own.
func (m *mapper) newScope(at string, e *pb.FileEntry, grants map[string]uint16) (*scope, error) {
	s, isSticky := &scope{passedOn: make(map[string]uint32)}, e.GetMode()&unix.S_ISVTX != 0
	for sid, permissions := range grants {
		if permissions&mayExecute != 0 {
			s.reach = append(s.reach, sid)
		}
		if permissions&mayChangeDir == mayChangeDir && !isSticky {
			s.writers = append(s.writers, sid)
		}
	}
	value, hasDefault := e.Attributes[defaultACL]
	if hasDefault {
		acl, err := parsePOSIXACL(value, 0)
		if err != nil {
			return nil, err
		}
		grants = m.findGrants(at, e, acl)
	}
	for sid, permissions := range m.limitGrants(grants, s.reach) {
		if isSticky && !hasDefault {
			permissions &^= mayWrite
		}
		if permissions&mayRead != 0 {
			s.passedOn[sid] = toRights(permissions, slices.Equal(m.limit(sid, s.writers), []string{sid}))
		}
	}
	return s, nil
}

// passesOn reports whether an entry has the rights that it would inherit. It ignores the two owners,
// and the right to execute.
func (s *scope) passesOn(rights map[string]uint32, owner string) bool {
	for _, side := range []map[string]uint32{rights, s.passedOn} {
		for sid := range side {
			if sid != owner && sid != s.owner && (rights[sid]^s.passedOn[sid])&^rightExecute != 0 {
				return false
			}
		}
	}
	return s.passedOn != nil
}
