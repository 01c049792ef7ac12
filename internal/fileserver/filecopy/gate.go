package filecopy

import (
	"bytes"
	"encoding/binary"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/cairn-storage/cairn/drivers/samba"
	pb "github.com/cairn-storage/cairn/rpc/pb/cairn/v1"
)

// gate says who may enter a directory of an SMB share and all those above it. Samba checks only the
// list of a file, so that list must not admit others. A nil gate admits everyone.
type gate struct {
	path string // of the innermost directory that keeps someone out
	// rights has what the directory grants to those who may enter it, by SID.
	rights map[string]uint32
	denied []string
	// isOriginal is set if the directories have the lists that they had in the source of a restore.
	// The SIDs of a domain then pass, because Cairn does not know the members of its groups.
	isOriginal bool
}

// listOf returns the list that Samba enforces. An invalid one admits nobody.
func (m *mapper) listOf(e *pb.FileEntry) samba.List {
	value, hasList := e.GetAttributes()[samba.ListAttribute]
	list, _ := samba.ParseList(value)
	if list.Owner == "" {
		list.Owner = samba.UserSID(m.Cluster, e.GetUid())
	}
	if list.Group == "" {
		list.Group = samba.GroupSID(e.GetGid())
	}
	if !hasList {
		list.Entries = []samba.ListEntry{{SID: everyone, Flags: flagInherited, Rights: rightsFull}}
		if isDir(e) {
			list.Entries[0].Flags |= flagsPassOn
		}
	}
	return list
}

// resolve returns the usual SID of those whom an entry of the list means.
func (m *mapper) resolve(sid string, list samba.List) string {
	if sid == ownerRights {
		sid = list.Owner
	}
	if uid, ok := strings.CutPrefix(sid, unixUser); ok && len(uid) == 4 {
		return samba.UserSID(m.Cluster, binary.LittleEndian.Uint32([]byte(uid)))
	}
	return sid
}

func (m *mapper) isOfDomain(sid string) bool {
	_, isOwnUser := m.uids[sid]
	return m.IsInDomain && !isOwnUser && strings.HasPrefix(sid, domainPrefix)
}

// admit returns SIDs for those users of sid whom the gate's directory allows.
func (m *mapper) admit(g *gate, sid string) []string {
	if g == nil || g.isOriginal && m.isOfDomain(sid) {
		return []string{sid}
	}
	return m.limit(sid, slices.Collect(maps.Keys(g.rights)))
}

// findRights returns what the gate grants to a SID, which limits an entry that replaces a wider one.
func (m *mapper) findRights(g *gate, sid string) (rights uint32) {
	for outer, more := range g.rights {
		if m.covers(outer, sid) {
			rights |= more
		}
	}
	return rights
}

// newGate returns the gate of a directory whose parent has the gate above.
func (m *mapper) newGate(at string, dir *pb.FileEntry, above *gate) *gate {
	g, list := &gate{path: at, rights: make(map[string]uint32)}, m.listOf(dir)
	var isBelowDomain bool
	if above != nil {
		if g.denied = slices.Clone(above.denied); isOpenList(list.Encode()) {
			g.path = above.path
		}
		isBelowDomain = slices.ContainsFunc(slices.Collect(maps.Keys(above.rights)), m.isOfDomain)
	}
	for _, entry := range list.Entries {
		sid, rights := m.resolve(entry.SID, list), expandGenericRights(entry.Rights)
		switch {
		case entry.Flags&flagInheritOnly != 0 || rights&(rightReadData|rightExecute) == 0:
		case entry.Type == typeAllow && isBelowDomain && m.isOfDomain(sid): // It may be in a group above.
			g.rights[sid] |= rights
		case entry.Type == typeAllow:
			for _, one := range m.admit(above, sid) {
				if one == sid {
					g.rights[one] |= rights
				} else {
					g.rights[one] |= rights & m.findRights(above, one)
				}
			}
		case entry.Type == typeDeny && !slices.Contains(g.denied, sid):
			g.denied = append(g.denied, sid)
		}
	}
	if g.rights[everyone] != 0 && len(g.denied) == 0 {
		return nil
	}
	return g
}

// confine returns the entry with a list that admits only those who pass the gate. It returns e
// itself if that needs no change.
func (m *mapper) confine(e *pb.FileEntry, g *gate) (*pb.FileEntry, error) {
	if g == nil || isLink(e) {
		return e, nil
	}
	old := m.listOf(e)
	list := old
	list.Entries = nil
	for _, sid := range g.denied {
		denial := samba.ListEntry{Type: typeDeny, SID: sid, Rights: rightsFull}
		if isDir(e) {
			denial.Flags = flagsPassOn
		}
		if !slices.Contains(old.Entries[:min(len(g.denied), len(old.Entries))], denial) {
			list.Entries = append(list.Entries, denial)
		}
	}
	for _, entry := range old.Entries {
		sid := m.resolve(entry.SID, old)
		sids, isOwnersLimit := m.admit(g, sid), entry.SID == ownerRights && entry.Rights == rightReadControl
		if entry.Type != typeAllow || sid == creatorOwner || isOwnersLimit || slices.Equal(sids, []string{sid}) {
			list.Entries = append(list.Entries, entry)
			continue
		}
		for _, one := range sids {
			list.Entries = append(list.Entries, samba.ListEntry{SID: one, Flags: entry.Flags, Rights: expandGenericRights(entry.Rights) & m.findRights(g, one)})
		}
	}
	owner := m.resolve(list.Owner, list)
	isOwnerOut := len(m.admit(g, owner)) == 0 || slices.ContainsFunc(g.denied, func(sid string) bool { return m.covers(sid, owner) })
	if isOwnerOut {
		limitOwner(&list)
	}
	if slices.Equal(list.Entries, old.Entries) {
		return e, nil
	}
	value, err := m.encode(list, isDir(e))
	e = proto.CloneOf(e)
	if e.Attributes == nil {
		e.Attributes = make(map[string][]byte)
	}
	e.Attributes[samba.ListAttribute] = value
	return e, err
}

// passGate confines an entry of a folder, and warns once for each closed directory.
func (w *writer) passGate(parent *folder, e *pb.FileEntry) (*pb.FileEntry, error) {
	confined, err := w.mapper.confine(e, parent.gate)
	if confined != e && !w.reportedGates[parent.gate.path] {
		w.reportedGates[parent.gate.path] = true
		w.warn(parent.gate.path, "is closed to some users, so they get no access to what is copied into it")
	}
	return confined, err
}

// readGate adds a folder's list to the gate that it has from its parent. original is the folder in
// the source of a restore, or nil.
func (w *writer) readGate(f *folder, original *pb.FileEntry) error {
	if !w.IsSMB {
		return nil
	}
	have, err := describeOpen(f.dir.FD(), isCopiedAttribute)
	if err != nil {
		return err
	}
	above := f.gate
	if f.gate = w.mapper.newGate(f.path, have, above); f.gate != nil && original != nil {
		f.gate.isOriginal = (above == nil || above.isOriginal) && (f.want != nil || hasSameList(original, have))
	}
	return nil
}

// mayWiden reports whether further users might enter a directory if it got the wanted rights.
func (w *writer) mayWiden(want, have *pb.FileEntry) bool {
	if w.isClosedByMode(have) && !w.keepsMode(have, want) {
		return true
	}
	if !w.IsSMB {
		return false
	}
	now, next := w.mapper.newGate("", have, nil), w.mapper.newGate("", want, nil)
	if now == nil || next == nil {
		return now != nil
	}
	for sid := range next.rights {
		if !slices.Equal(w.mapper.admit(now, sid), []string{sid}) {
			return true
		}
	}
	return slices.ContainsFunc(now.denied, func(sid string) bool { return !slices.Contains(next.denied, sid) })
}

func hasSameList(a, b *pb.FileEntry) bool {
	return bytes.Equal(a.GetAttributes()[samba.ListAttribute], b.GetAttributes()[samba.ListAttribute])
}
