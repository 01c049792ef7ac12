package samba

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn/drivers/tree"
)

// The list of a deleted folder is gone, and its namesake in the bin has none, which means Everyone.
// The files still have what they inherited from it, so the folder gets the rights that they share.

const (
	// derivedHeader identifies such a list, as protectiveHeader does. No client can set it.
	derivedHeader = "\x01\x00\x01\x00" + "Crn3"
	// The pause after a check is this many times as long as the check.
	busyPauseFactor, idlePauseFactor = 4, 50
	// maxBinDepth bounds the open directories of a check. Deeper folders stay private.
	maxBinDepth = 256

	entryDenies = 1
)

// binFolders gives the folders in a share's recycle bins their lists.
type binFolders struct {
	converter
	// known has the folders that the last check has completed, so that the next one reads no file
	// in those that have not changed.
	known, seen map[tree.ID]binFolder
	nextCheck   time.Time
	root        *tree.Dir // of the share, during a check
}

type binFolder struct {
	changedAt, liveChangedAt unix.Timespec
	folders                  []string
}

// update checks the bins, unless the last check was too recent.
func (b *binFolders) update(ctx context.Context, root string) error {
	started := time.Now()
	if started.Before(b.nextCheck) {
		return nil
	}
	bin, err := openRecycleBin(root)
	if err != nil {
		return err
	}
	defer bin.Release()
	if b.root, err = tree.Open(unix.AT_FDCWD, root+"/."); err != nil {
		return err
	}
	defer b.root.Release()
	b.seen = make(map[tree.ID]binFolder, len(b.known))
	hasChanged, err := b.check(ctx, bin, nil, 0)
	factor := time.Duration(idlePauseFactor)
	if hasChanged {
		factor = busyPauseFactor
	}
	b.known, b.nextCheck = b.seen, time.Now().Add(factor*time.Since(started))
	return err
}

// check updates the folders below dir, and then dir itself. live is the folder whose deleted files
// it receives, or nil. The bins of users have depth 1.
func (b *binFolders) check(ctx context.Context, dir, live *tree.Dir, depth int) (hasChanged bool, err error) {
	var st, liveStat unix.Stat_t
	if depth == 1 {
		live = b.root
	}
	if live != nil {
		err = unix.Fstat(live.FD(), &liveStat)
	}
	if err := cmp.Or(err, ctx.Err(), unix.Fstat(dir.FD(), &st)); err != nil || depth > maxBinDepth {
		return false, err
	}
	// A further change could get the same time as a recent one.
	isSettled := time.Since(time.Unix(max(st.Ctim.Sec, liveStat.Ctim.Sec), 0)) > 2*time.Second
	folder, isKnown := b.known[dir.ID()]
	hasChanged = !isKnown || folder.changedAt != st.Ctim
	if hasChanged || folder.liveChangedAt != liveStat.Ctim {
		folder.changedAt, folder.liveChangedAt = st.Ctim, liveStat.Ctim
		var files []string
		if files, folder.folders, err = listFilesAndFolders(dir); err != nil {
			return hasChanged, err
		}
		if live != nil {
			err = cmp.Or(freeNames(dir, live, files, false), freeNames(dir, live, folder.folders, true))
		}
	}
	for _, name := range folder.folders {
		changed, failed := b.checkChild(ctx, dir, live, name, depth+1)
		if hasChanged = hasChanged || changed; !isGone(failed) {
			err = cmp.Or(err, failed)
		}
	}
	if hasChanged && depth > 1 {
		err = cmp.Or(b.setList(dir, &st), err)
	}
	if err == nil && isSettled {
		b.seen[dir.ID()] = folder
	}
	return hasChanged, err
}

func (b *binFolders) checkChild(ctx context.Context, dir, live *tree.Dir, name string, depth int) (bool, error) {
	child, err := tree.Open(dir.FD(), name)
	if err != nil {
		return false, err
	}
	defer child.Release()
	if live != nil {
		if live, err = tree.Open(live.FD(), name); err == nil {
			defer live.Release()
		} else if !isGone(err) {
			return false, err
		}
	}
	return b.check(ctx, child, live, depth)
}

// freeNames renames those of a bin's files, or of its folders, that are in the way of their live
// namesakes. Samba would delete those for good: it cannot put a folder in the place of a file or
// the reverse, nor add its prefix for a second version to a long name.
func freeNames(dir, live *tree.Dir, names []string, areFolders bool) error {
	const maxWithPrefix, maxTail = 240, 200
	for _, name := range names {
		st, err := live.Lstat(name)
		// A namesake can come and go between two checks, so a long name does not wait for one.
		if !areFolders && len(name) > maxWithPrefix || err == nil && tree.IsDir(&st) != areFolders {
			if st, err = dir.Lstat(name); err == nil {
				tail := strings.ToValidUTF8(name[max(0, len(name)-maxTail):], "")
				err = unix.Renameat(dir.FD(), name, dir.FD(), fmt.Sprintf("Copy #%d of %s", st.Ino, tail))
			}
		}
		if err != nil && !isGone(err) {
			return fmt.Errorf("%s: %w", tree.Short(name), err)
		}
	}
	return nil
}

// isGone reports whether a client has removed or replaced an entry since it was listed.
func isGone(err error) bool {
	return errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENOTDIR) || errors.Is(err, unix.ELOOP)
}

func listFilesAndFolders(dir *tree.Dir) (files, folders []string, _ error) {
	names, err := dir.Names()
	for _, name := range names {
		switch st, err := dir.Lstat(name); {
		case isGone(err):
		case err != nil:
			return nil, nil, err
		case tree.IsDir(&st):
			folders = append(folders, name)
		case tree.IsFile(&st):
			files = append(files, name)
		}
	}
	return files, folders, err
}

// setList derives the list of a folder from its files, or from its folders if it has no files. It
// leaves alone a folder that a user has moved into the bin, and an empty one.
func (b *binFolders) setList(dir *tree.Dir, st *unix.Stat_t) error {
	stored, err := readWindowsACL(dir)
	if err != nil || stored != nil && !bytes.HasPrefix(stored, []byte(derivedHeader)) {
		return err
	}
	names, folders, err := listFilesAndFolders(dir)
	if len(names) == 0 {
		names = folders
	}
	if err != nil || len(names) == 0 && stored != nil {
		return err
	}
	entries, err := commonEntries(dir, names)
	if err != nil {
		return err
	}
	if acl := b.newFolderACL(st, entries); !bytes.Equal(acl, stored) {
		if err := setAttribute(dir.FD(), windowsACL, acl); err != nil {
			return err
		}
	}
	if st.Mode&0o777 == 0o777 {
		return nil
	}
	return unix.Fchmod(dir.FD(), 0o777) // From now on the list decides, as for any folder.
}

// newFolderACL admits the folder's owner in any case, who has deleted its files. A closed list is
// protected, or the next change of an open folder above it would open it.
func (b *binFolders) newFolderACL(st *unix.Stat_t, entries []entry) []byte {
	owner, control := b.ownerSID(st.Uid), uint16(controlAutoInherited|controlProtected)
	switch {
	case len(entries) == 1 && entries[0].isOpen():
		entries, control = []entry{newEntry([]byte(everyoneSID), flagsPassOn|flagInherited, fullControl)}, controlAutoInherited
	case slices.ContainsFunc(entries, func(e entry) bool { return e[0] == entryAllows }):
		entries = append(entries, newEntry(owner, 0, modifyRights))
	default: // New files would be open if the folder passed nothing on.
		entries = append(entries, newEntry(owner, flagsPassOn, fullControl))
	}
	return newDescriptor(derivedHeader, control, owner, unixGroupSID(st.Gid), entries...)
}

// commonEntries returns the denials that any of the named files has from its folder, followed by
// the rights that all have.
func commonEntries(dir *tree.Dir, names []string) ([]entry, error) {
	var allowed map[string]uint32 // by SID
	denied := make(map[string]uint32)
	for _, name := range names {
		file, err := tree.OpenFile(dir.FD(), name, unix.O_RDONLY, 0)
		if isGone(err) {
			continue
		} else if err != nil {
			return nil, err
		}
		acls, err := tree.SomeAttributes(int(file.Fd()), func(name string) bool { return name == windowsACL })
		if err := errors.Join(err, file.Close()); err != nil {
			return nil, fmt.Errorf("%s: %w", tree.Short(name), err)
		}
		entries := entriesFromFolder(acls[windowsACL])
		if len(entries) == 0 {
			continue
		}
		own := make(map[string]uint32)
		for _, e := range entries {
			sid, rights := string(e[entryHeaderSize:]), binary.LittleEndian.Uint32(e[4:])
			switch {
			case e[0] == entryDenies:
				denied[sid] |= rights
			case e[0] == entryAllows:
				own[sid] |= rights
			}
		}
		allowed = commonRights(allowed, own)
	}
	return append(encodeEntries(entryDenies, denied), encodeEntries(entryAllows, allowed)...), nil
}

// commonRights returns the rights by SID that both grant. a is nil for the first file.
func commonRights(a, b map[string]uint32) map[string]uint32 {
	if a == nil {
		return b
	}
	common := map[string]uint32{everyoneSID: a[everyoneSID] & b[everyoneSID]}
	for _, rights := range []map[string]uint32{a, b} {
		for sid := range rights {
			if both := (a[sid] | a[everyoneSID]) & (b[sid] | b[everyoneSID]); both != common[everyoneSID] {
				common[sid] = both
			}
		}
	}
	return common
}

// entriesFromFolder returns the entries of a list that stem from the folder. Samba does not always
// mark them. Of a derived list, it returns all that its files have.
func entriesFromFolder(acl []byte) []entry {
	switch d, _ := parseDescriptor(acl); {
	case bytes.HasPrefix(acl, []byte(derivedHeader)):
		return slices.DeleteFunc(d.entries, func(e entry) bool { return e.flags()&flagsPassOn == 0 })
	case d.isProtected():
		return nil
	case slices.ContainsFunc(d.entries, entry.isInherited):
		return slices.DeleteFunc(d.entries, func(e entry) bool { return !e.isInherited() })
	default:
		return d.entries
	}
}

func encodeEntries(kind byte, rightsBySID map[string]uint32) (entries []entry) {
	for sid, rights := range rightsBySID {
		if e := newEntry([]byte(sid), flagsPassOn, rights); rights != 0 {
			e[0], entries = kind, append(entries, e)
		}
	}
	slices.SortFunc(entries, func(a, b entry) int { return bytes.Compare(a, b) })
	return entries
}
