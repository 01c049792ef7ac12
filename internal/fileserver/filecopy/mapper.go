package filecopy

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers/samba"
	"github.com/cairn-storage/cairn/drivers/tree"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// Well-known SIDs, rights and flags ([MS-DTYP] 2.4).
const (
	everyone      = "\x01\x01\x00\x00\x00\x00\x00\x01\x00\x00\x00\x00"
	creatorOwner  = "\x01\x01\x00\x00\x00\x00\x00\x03\x00\x00\x00\x00"
	ownerRights   = "\x01\x01\x00\x00\x00\x00\x00\x03\x04\x00\x00\x00"
	authenticated = "\x01\x01\x00\x00\x00\x00\x00\x05\x0b\x00\x00\x00"
	domainPrefix  = "\x01\x05\x00\x00\x00\x00\x00\x05\x15\x00\x00\x00"
	unixUser      = "\x01\x02\x00\x00\x00\x00\x00\x16\x01\x00\x00\x00" // followed by the ID

	rightReadData    = 0x1
	rightExecute     = 0x20 // for a directory: to enter it
	rightDelete      = 0x10000
	rightReadControl = 0x20000
	rightsRead       = 0x120089
	rightsWrite      = 0x120116
	rightsExecute    = 0x1200a0
	rightsFull       = 0x1f01ff

	flagsPassOn     = 0x03
	flagPassToFiles = 0x01
	flagInheritOnly = 0x08
	flagInherited   = 0x10

	typeAllow, typeDeny = 0, 1
)

// Project has the users and groups that an import can name.
type Project struct {
	Cluster string
	// Users has the Unix IDs by name, and Groups the IDs of each group's users.
	Users  map[string]uint32
	Groups map[string][]uint32
	// IsInDomain is set if the share admits the users of a domain, whose SIDs then stay valid.
	IsInDomain bool
}

// mapper converts the owners, modes and access lists of another server to Windows access lists.
type mapper struct {
	Project
	target   *pb.ImportTarget
	root     string              // the SID of root
	uids     map[string]uint32   // by SID
	members  map[string][]string // by SID
	warn     func(at, format string, args ...any)
	reported map[string]bool
}

// scope is what a directory of the source means for its entries.
type scope struct {
	// reach has the SIDs that may enter it and all directories above. Samba checks only the list of a
	// file, so that list must not name others.
	reach []string
	// writers may delete its entries.
	writers []string
	// passedOn has the rights that new entries inherit, except for its owner. It is nil if unknown.
	passedOn  map[string]uint32
	owner     string
	isForeign bool // The directory has another list in the share.
	hasDenial bool
}

func (s *scope) withoutInheritance() *scope {
	if s == nil {
		return nil
	}
	return &scope{reach: s.reach, writers: s.writers, hasDenial: s.hasDenial, isForeign: true}
}

func newMapper(project Project, target *pb.ImportTarget, warn func(at, format string, args ...any)) *mapper {
	m := &mapper{
		Project: project, target: target, root: samba.UserSID(project.Cluster, 0), warn: warn,
		uids: make(map[string]uint32), members: make(map[string][]string), reported: make(map[string]bool),
	}
	for _, uid := range project.Users {
		m.uids[samba.UserSID(m.Cluster, uid)] = uid
	}
	for group, uids := range project.Groups {
		sid := samba.GroupSID(cairn.UserGroupGID(group))
		for _, uid := range uids {
			m.members[sid] = append(m.members[sid], samba.UserSID(m.Cluster, uid))
		}
	}
	return m
}

// findUser returns the SID for a decimal ID or a SID of the source, or "".
func (m *mapper) findUser(id string) string {
	name, isNamed := m.target.GetUsers()[id]
	if uid, ok := m.Users[strings.ToLower(name)]; ok {
		return samba.UserSID(m.Cluster, uid)
	}
	if name == "root" || !isNamed && id == "0" {
		return m.root
	}
	return ""
}

func (m *mapper) findGroup(id string) string {
	name := strings.ToLower(m.target.GetGroups()[id])
	if name == "everyone" {
		return everyone
	}
	if _, ok := m.Groups[name]; ok {
		return samba.GroupSID(cairn.UserGroupGID(name))
	}
	return ""
}

// reportUnknown names each user or group once, with the first path that has it.
func (m *mapper) reportUnknown(at, kind, id string) {
	const maxReported = 10000
	name := m.target.GetUsers()[id]
	if kind == "group" || name == "" && kind != "user" {
		name = m.target.GetGroups()[id]
	}
	advice := fmt.Sprintf("add it, or pass --map-%s %s=NAME", kind, id)
	switch {
	case kind == "user or group" && strings.HasSuffix(id, "-513"):
		advice = fmt.Sprintf("it stands for all users of the old server: pass --map-group %s=everyone", id)
	case kind == "user or group":
		advice = "pass it to --map-user or --map-group (on a Samba server, pdbedit -Lv shows the users' SIDs)"
	}
	if name != "" {
		id = fmt.Sprintf("%s (%s)", tree.Short(name), id)
	}
	if key := kind + " " + id; !m.reported[key] && len(m.reported) < maxReported {
		m.reported[key] = true
		m.warn(at, "%s is not in the project, and loses its access here and elsewhere; %s, and repeat the import", key, advice)
	}
}

// covers reports whether all users of the SID inner are among those of outer.
func (m *mapper) covers(outer, inner string) bool {
	return outer == inner || outer == everyone || outer == authenticated && inner != everyone || slices.Contains(m.members[outer], inner)
}

// limit returns SIDs for those users of sid who are also among the allowed ones.
func (m *mapper) limit(sid string, allowed []string) (sids []string) {
	if sid == m.root || slices.ContainsFunc(allowed, func(a string) bool { return m.covers(a, sid) }) {
		return []string{sid}
	}
	for _, a := range allowed {
		if m.covers(sid, a) {
			sids = append(sids, a)
			continue
		}
		for _, user := range m.members[sid] {
			if m.covers(a, user) {
				sids = append(sids, user)
			}
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(sids)))
}

// convert replaces the rights of the entry, and returns the scope of a directory.
func (m *mapper) convert(at string, e *pb.FileEntry, parent *scope) (below *scope, err error) {
	if parent == nil {
		parent = &scope{reach: []string{everyone}, isForeign: true}
	}
	var list samba.List
	value, hasList := e.Attributes[samba.ListAttribute]
	source, isValid := samba.ParseList(value)
	if hasList && !isValid || !hasList && parent.hasDenial {
		m.warn(at, "its access list is invalid, or missing below one with denials, so only its owner has access")
		e.Mode &^= 0o077
		delete(e.Attributes, accessACL)
		delete(e.Attributes, defaultACL)
	}
	// Samba enforces the mode too, so a list does not open a private file.
	if isValid && e.Mode&0o077 != 0 {
		list, below = m.convertList(at, e, source, parent)
	} else if list, below, err = m.convertPOSIX(at, e, parent); err != nil {
		return nil, err
	}
	if len(m.limit(list.Owner, parent.reach)) == 0 {
		limitOwner(&list)
	}
	if value, err = m.encode(list, isDir(e)); err != nil {
		return nil, err
	}
	maps.DeleteFunc(e.Attributes, func(name string, _ []byte) bool { return !strings.HasPrefix(name, "user.") || name == "user.SAMBA_PAI" })
	e.Attributes[samba.ListAttribute], e.Uid, e.Gid = value, m.uids[list.Owner], cairn.LoginGID
	if e.Mode = e.Mode&unix.S_IFMT | 0o666; isDir(e) { // These are the modes of Samba's own files.
		e.Mode |= 0o111
	}
	return below, nil
}

// limitOwner takes the owner's implicit right to change the list.
func limitOwner(list *samba.List) {
	if limit := (samba.ListEntry{SID: ownerRights, Rights: rightReadControl}); !slices.Contains(list.Entries, limit) {
		list.Entries = append(list.Entries, limit)
	}
}

// encode adds the entries without which Samba would open a file, or a directory's new files, to all.
func (m *mapper) encode(list samba.List, isDir bool) ([]byte, error) {
	if isDir && !slices.ContainsFunc(list.Entries, func(e samba.ListEntry) bool { return e.Type == typeAllow && e.Flags&flagPassToFiles != 0 }) {
		list.Entries = append(list.Entries, samba.ListEntry{SID: creatorOwner, Flags: flagsPassOn | flagInheritOnly, Rights: rightsFull})
	}
	if len(list.Entries) == 0 {
		list.Entries = []samba.ListEntry{{SID: m.root, Rights: rightsFull}}
	}
	const maxListBytes = 60 << 10
	value := list.Encode()
	if len(value) > maxListBytes {
		return nil, errors.New("its access list has too many entries")
	}
	return value, nil
}

// findOwners maps the Unix owner and group. Root replaces an unknown owner.
func (m *mapper) findOwners(at string, e *pb.FileEntry) samba.List {
	list := samba.List{Owner: m.findUser(formatID(e.GetUid())), Group: m.findGroup(formatID(e.GetGid()))}
	if list.Owner == "" {
		m.reportUnknown(at, "user", formatID(e.GetUid()))
		list.Owner = m.root
	}
	if list.Group == "" {
		list.Group = samba.GroupSID(cairn.LoginGID)
	}
	return list
}

func formatID(id uint32) string { return strconv.FormatUint(uint64(id), 10) }

// findSID maps a SID of the source. It returns "" for one that means nothing in the share.
func (m *mapper) findSID(sid string) (mapped, text string) {
	if sid == "" {
		return "", "without a valid SID"
	}
	text = fmt.Sprint("S-1-", sid[7])
	for at := 8; at < len(sid); at += 4 {
		text += "-" + formatID(binary.LittleEndian.Uint32([]byte(sid[at:at+4])))
	}
	if uid, ok := strings.CutPrefix(text, "S-1-22-1-"); ok {
		return m.findUser(uid), uid
	}
	if gid, ok := strings.CutPrefix(text, "S-1-22-2-"); ok {
		return m.findGroup(gid), gid
	}
	_, isOwnUser := m.uids[sid]
	switch user, group := m.findUser(text), m.findGroup(text); {
	case user != "":
		return user, text
	case group != "":
		return group, text
	case text == "S-1-5-32-545": // Users
		return authenticated, text
	case text == "S-1-5-18", text == "S-1-5-32-544": // SYSTEM and Administrators
		return m.root, text
	case isOwnUser, sid == everyone, sid == authenticated, strings.HasPrefix(text, "S-1-3-"), m.IsInDomain && strings.HasPrefix(text, "S-1-5-21-"):
		return sid, text
	}
	return "", text
}

// convertList maps a Windows access list.
func (m *mapper) convertList(at string, e *pb.FileEntry, source samba.List, parent *scope) (samba.List, *scope) {
	list := samba.List{IsProtected: source.IsProtected || parent.isForeign}
	var text string
	if list.Owner, text = m.findSID(source.Owner); list.Owner == "" {
		m.reportUnknown(at, "user or group", text)
		list.Owner = m.findOwners(at, e).Owner
	}
	if list.Group, _ = m.findSID(source.Group); list.Group == "" {
		list.Group = samba.GroupSID(cairn.LoginGID)
	}
	below, denied, isNarrowed := &scope{}, uint32(0), false
	for _, entry := range source.Entries {
		sid, text := m.findSID(entry.SID)
		entry.Rights = expandGenericRights(entry.Rights)
		if sid == "" && entry.Type <= typeDeny {
			m.reportUnknown(at, "user or group", text)
		}
		if entry.Type != typeAllow {
			below.hasDenial = true
			if entry.SID = sid; sid != "" && entry.Type == typeDeny {
				list.Entries = append(list.Entries, entry)
			} else { // Any user could be the one whom it denies.
				denied, isNarrowed = denied|entry.Rights, true
			}
			continue
		}
		sids := m.limit(sid, parent.reach)
		_, isOwnUser := m.uids[sid]
		switch {
		case sid == "":
			continue
		case strings.HasPrefix(text, "S-1-3-"), m.IsInDomain && !isOwnUser && strings.HasPrefix(text, "S-1-5-21-"):
			sids = []string{sid} // Cairn does not know who these are.
		case !slices.Equal(sids, []string{sid}):
			isNarrowed = true
		}
		if sid != list.Owner && sid != creatorOwner && sid != m.root {
			entry.Rights &^= denied
		}
		for _, entry.SID = range sids {
			list.Entries = append(list.Entries, entry)
			if entry.Flags&flagInheritOnly == 0 && entry.Rights&rightExecute != 0 {
				below.reach = append(below.reach, entry.SID)
			}
		}
	}
	if isNarrowed {
		m.warn(at, "gets fewer rights than its list grants, because of a closed directory above it or a denial that cannot be mapped")
	}
	if list.IsProtected = list.IsProtected || isNarrowed; list.IsProtected {
		for i := range list.Entries {
			list.Entries[i].Flags &^= flagInherited
		}
	}
	return list, below
}

func expandGenericRights(rights uint32) uint32 {
	for i, specific := range []uint32{rightsFull, rightsExecute, rightsWrite, rightsRead} {
		if generic := uint32(1) << (28 + i); rights&generic != 0 {
			rights = rights&^generic | specific
		}
	}
	return rights
}

// isOpenList reports whether a value of samba.ListAttribute lets every user read.
func isOpenList(value []byte) bool {
	list, _ := samba.ParseList(value)
	for _, e := range list.Entries {
		switch {
		case e.Flags&flagInheritOnly != 0 || expandGenericRights(e.Rights)&rightReadData == 0:
		case e.Type != typeAllow:
			return false
		case e.SID == everyone || e.SID == authenticated:
			return true
		}
	}
	return false
}
