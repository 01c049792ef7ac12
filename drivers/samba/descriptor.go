package samba

import (
	"bytes"
	"encoding/binary"
	"slices"
)

// The bits and values of a security descriptor ([MS-DTYP] 2.4.4 to 2.4.6).
const (
	controlHasList       = 0x0004
	controlAutoInherited = 0x0400 // Samba marks what new files inherit only if their folder has it.
	controlProtected     = 0x1000 // The list inherits nothing.
	controlSelfRelative  = 0x8000

	entryAllows = 0

	flagsPassOn     = 0x03 // to files and to folders
	flagInheritOnly = 0x08
	flagInherited   = 0x10

	fullControl = 0x1f01ff

	everyoneSID = "\x01\x01\x00\x00\x00\x00\x00\x01\x00\x00\x00\x00" // S-1-1-0
	unixSID     = "\x01\x02\x00\x00\x00\x00\x00\x16"                 // S-1-22

	descriptorHeaderSize, listHeaderSize, entryHeaderSize = 20, 8, 8
)

// entry is an access control entry in its stored form.
type entry []byte

func newEntry(sid []byte, flags byte, rights uint32) entry {
	return append(appendWords("", uint32(entryHeaderSize+len(sid))<<16|uint32(flags)<<8|entryAllows, rights), sid...)
}

func (e entry) flags() byte { return e[1] }

func (e entry) isInherited() bool { return e.flags()&flagInherited != 0 }

// isOpen reports whether the entry gives Everyone full control.
func (e entry) isOpen() bool {
	return e[0] == entryAllows && binary.LittleEndian.Uint32(e[4:]) == fullControl && string(e[entryHeaderSize:]) == everyoneSID
}

// isDefault reports whether the entry equals the one that Samba reports for a file without a list.
func (e entry) isDefault() bool { return e.isOpen() && e.flags() == 0 }

// descriptor is a parsed value of security.NTACL.
type descriptor struct {
	control uint16
	entries []entry

	value                []byte
	controlAt, entriesAt int
}

// parseDescriptor returns false for a value without a list, and for one that Samba cannot read. The
// offsets in a descriptor count from the start of the value.
func parseDescriptor(value []byte) (d descriptor, ok bool) {
	at, ok := findDescriptor(value)
	if !ok || len(value) < at+descriptorHeaderSize {
		return descriptor{}, false
	}
	d = descriptor{value: value, controlAt: at + 2, control: binary.LittleEndian.Uint16(value[at+2:])}
	listAt := int64(binary.LittleEndian.Uint32(value[at+16:]))
	if d.control&controlHasList == 0 || listAt < int64(at+descriptorHeaderSize) || listAt+listHeaderSize > int64(len(value)) {
		return descriptor{}, false
	}
	d.entriesAt = int(listAt) + listHeaderSize
	rest := value[d.entriesAt:]
	for range binary.LittleEndian.Uint16(value[listAt+4:]) {
		if len(rest) < entryHeaderSize {
			return descriptor{}, false
		}
		size := int(binary.LittleEndian.Uint16(rest[2:]))
		if size < entryHeaderSize || size > len(rest) {
			return descriptor{}, false
		}
		d.entries, rest = append(d.entries, bytes.Clone(rest[:size])), rest[size:]
	}
	return d, true
}

// findDescriptor skips the header that each version has in Samba's librpc/idl/xattr.idl.
func findDescriptor(value []byte) (at int, ok bool) {
	const afterHash, timeAndHashSize = 78, 72
	if len(value) < 2 {
		return 0, false
	}
	switch binary.LittleEndian.Uint16(value) {
	case 1:
		return 8, true
	case 2:
		return 28, true
	case 3:
		return 80, true
	case 4:
		description, _, ok := bytes.Cut(value[min(afterHash, len(value)):], []byte{0})
		return (afterHash+len(description)+1+3)&^3 + timeAndHashSize, ok
	}
	return 0, false
}

// encode returns the value with the descriptor's control bits and entries, whose total size must be
// unchanged. It retains every other byte.
func (d descriptor) encode() []byte {
	value := bytes.Clone(d.value)
	binary.LittleEndian.PutUint16(value[d.controlAt:], d.control)
	copy(value[d.entriesAt:], slices.Concat(d.entries...))
	return value
}

func (d descriptor) isProtected() bool { return d.control&controlProtected != 0 }

// passesOnOpenEntry reports whether new files and folders inherit full control for Everyone.
func (d descriptor) passesOnOpenEntry() bool {
	return slices.ContainsFunc(d.entries, func(e entry) bool { return e.isOpen() && e.flags()&flagsPassOn == flagsPassOn })
}

// newDescriptor returns a value of security.NTACL that starts with a header of version 1.
func newDescriptor(header string, control uint16, owner, group []byte, entries ...entry) []byte {
	const revision, listRevision = 1, 2
	ownerAt := uint32(len(header) + descriptorHeaderSize)
	groupAt := ownerAt + uint32(len(owner))
	list := slices.Concat(entries...)
	return slices.Concat(
		appendWords(header, uint32(control|controlSelfRelative|controlHasList)<<16|revision, ownerAt, groupAt, 0, groupAt+uint32(len(group))), owner, group,
		appendWords("", uint32(listHeaderSize+len(list))<<16|listRevision, uint32(len(entries))), []byte(list))
}

func unixUserSID(uid uint32) []byte { return appendWords(unixSID, 1, uid) }

func unixGroupSID(gid uint32) []byte { return appendWords(unixSID, 2, gid) }

func appendWords(prefix string, words ...uint32) []byte {
	out := []byte(prefix)
	for _, word := range words {
		out = binary.LittleEndian.AppendUint32(out, word)
	}
	return out
}
