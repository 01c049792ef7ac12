package samba

// This file serves programs that write files into a share without Samba.

import (
	"encoding/binary"
	"strings"

	"github.com/cairn-storage/cairn/drivers/tree"
)

// Names that such a program must know.
const (
	ListAttribute  = windowsACL
	ForkAttribute  = forkAttribute
	ForkFilePrefix = forkPrefix
	RecycleBinName = binName
)

// List is a Windows access list with its owner and group. All SIDs are in their binary form.
type List struct {
	Owner, Group string
	IsProtected  bool
	Entries      []ListEntry
}

// ListEntry is an access control entry. Type 0 allows, and type 1 denies.
type ListEntry struct {
	Type, Flags byte
	Rights      uint32
	SID         string
}

// ParseList parses a value of ListAttribute. It returns false if the value has no valid list.
func ParseList(value []byte) (List, bool) {
	d, ok := parseDescriptor(value)
	if !ok {
		return List{}, false
	}
	sidAt := func(field int) string {
		if at := int64(binary.LittleEndian.Uint32(value[d.controlAt+field:])); at > 0 && at < int64(len(value)) {
			return cutSID(value[at:])
		}
		return ""
	}
	list := List{Owner: sidAt(2), Group: sidAt(6), IsProtected: d.isProtected()}
	for _, e := range d.entries {
		list.Entries = append(list.Entries, ListEntry{e[0], e.flags(), binary.LittleEndian.Uint32(e[4:]), cutSID(e[entryHeaderSize:])})
	}
	return list, true
}

// cutSID returns the SID at the start of data, or "".
func cutSID(data []byte) string {
	if len(data) < 8 || data[0] != 1 || len(data) < 8+4*int(data[1]) {
		return ""
	}
	return string(data[:8+4*int(data[1])])
}

// Encode returns the list as a value of ListAttribute.
func (l List) Encode() []byte {
	control := uint16(controlAutoInherited)
	if l.IsProtected {
		control |= controlProtected
	}
	var entries []entry
	for _, e := range l.Entries {
		next := newEntry([]byte(e.SID), e.Flags, e.Rights)
		next[0] = e.Type
		entries = append(entries, next)
	}
	return newDescriptor(plainHeader, control, []byte(l.Owner), []byte(l.Group), entries...)
}

// WrapDescriptor converts a self-relative security descriptor to a value of ListAttribute.
func WrapDescriptor(raw []byte) []byte {
	value := append([]byte(plainHeader), raw...)
	for at := len(plainHeader) + 4; at+4 <= min(len(value), len(plainHeader)+descriptorHeaderSize); at += 4 {
		if offset := binary.LittleEndian.Uint32(value[at:]); offset != 0 {
			binary.LittleEndian.PutUint32(value[at:], offset+uint32(len(plainHeader)))
		}
	}
	return value
}

// UserSID returns the SID of the user with a Unix ID.
func UserSID(cluster string, uid uint32) string {
	return string((&converter{cluster: cluster}).ownerSID(uid))
}

// GroupSID returns the SID of the group with a Unix ID.
func GroupSID(gid uint32) string { return string(unixGroupSID(gid)) }

// HasForkFiles reports whether a share stores resource forks in files.
func HasForkFiles(root *tree.Dir) (bool, error) {
	tags, err := tree.SomeAttributes(root.FD(), func(name string) bool { return name == forksTag })
	return len(tags) > 0, err
}

// NewAdopter returns a function that converts one open file or directory, like the existing files
// of a share with these accounts. A restored file can be older than the share's conversion.
func NewAdopter(root *tree.Dir, cluster string, accounts []Account, hasGuests bool) (func(fd int) error, error) {
	tags, err := tree.SomeAttributes(root.FD(), func(name string) bool { return name == projectsTag })
	successors := findSuccessors(strings.Fields(string(tags[projectsTag])), accounts)
	return func(fd int) error {
		acls, err := tree.SomeAttributes(fd, func(name string) bool { return name == windowsACL })
		if err != nil || strings.HasPrefix(string(acls[windowsACL]), binHeader) {
			return err
		}
		c := &converter{cluster: cluster, hasGuests: hasGuests, successors: successors}
		return c.convertFile(fd, isProtectiveACL(acls[windowsACL]))
	}, err
}
