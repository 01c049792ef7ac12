package btrfs

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/cairn-storage/cairn"
	"github.com/cairn-storage/cairn/drivers"
)

// snapshotEntry is what a listing reports about a snapshot.
type snapshotEntry struct {
	id          cairn.SnapshotID
	subvolumeID uint64
	isReadOnly  bool
}

func (s snapshot) entry() snapshotEntry { return snapshotEntry{s.id, s.ID, s.isReadOnly()} }

// listSnapshots lists the subvolumes in dir, sorted by ID. It ignores other entries, which Cairn
// did not create.
func listSnapshots(dir string) ([]snapshotEntry, error) {
	list, err := searchSnapshots(dir)
	if errors.Is(err, unix.EPERM) { // A search needs CAP_SYS_ADMIN.
		return statSnapshots(dir)
	}
	return list, err
}

// statSnapshots is listSnapshots with several system calls for each snapshot.
func statSnapshots(dir string) ([]snapshotEntry, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	var list []snapshotEntry
	for _, entry := range entries {
		s, err := statSubvolume(filepath.Join(dir, entry.Name()))
		if errors.Is(err, fs.ErrNotExist) || errors.Is(err, drivers.ErrForeign) {
			continue
		}
		if err != nil {
			return nil, err
		}
		list = append(list, snapshot{cairn.SnapshotID(entry.Name()), s}.entry())
	}
	return list, nil
}

// searchSnapshots is listSnapshots with a few searches of the file system's B-trees.
func searchSnapshots(dir string) ([]snapshotEntry, error) {
	f, err := os.OpenFile(dir, os.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	fd, search := int(f.Fd()), new(searchArgs)
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return nil, &fs.PathError{Op: "fstat", Path: dir, Err: err}
	}
	var list []snapshotEntry
	// Search the items that lookups use. The kernel updates those for readdir with a delay.
	err = search.forEachBTreeItem(fd, key{st.Ino, dirItem, 0}, key{st.Ino, dirItem, math.MaxUint64}, 0, func(_ key, item []byte) {
		list = appendSubvolumeEntries(list, item)
	})
	if err == nil {
		list, err = search.readRootFlags(fd, list)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", dir, err)
	}
	slices.SortFunc(list, func(a, b snapshotEntry) int { return cmp.Compare(a.id, b.id) })
	return list, nil
}

// appendSubvolumeEntries decodes an item that holds one struct btrfs_dir_item for each name with
// the same hash, and appends the entries that refer to subvolumes.
func appendSubvolumeEntries(list []snapshotEntry, item []byte) []snapshotEntry {
	const kindAt, dataLenAt, nameLenAt, nameAt = 8, 25, 27, 30
	for len(item) >= nameAt {
		nameEnd := nameAt + int(binary.LittleEndian.Uint16(item[nameLenAt:]))
		if item[kindAt] == rootItem {
			list = append(list, snapshotEntry{id: cairn.SnapshotID(item[nameAt:nameEnd]), subvolumeID: binary.LittleEndian.Uint64(item)})
		}
		item = item[nameEnd+int(binary.LittleEndian.Uint16(item[dataLenAt:])):]
	}
	return list
}

// readRootFlags returns the entries whose subvolumes still exist, with isReadOnly set. It reads
// subvolumes with nearby IDs in one search. maxGap bounds how many subvolumes of other replicas
// that search passes for each entry.
func (s *searchArgs) readRootFlags(fd int, list []snapshotEntry) ([]snapshotEntry, error) {
	const maxGap, flagsAt = 8, 208 // flagsAt is an offset in struct btrfs_root_item.
	slices.SortFunc(list, func(a, b snapshotEntry) int { return cmp.Compare(a.subvolumeID, b.subvolumeID) })
	found := list[:0]
	s.Tree = rootTree
	for len(list) > 0 {
		n := 1
		for n < len(list) && list[n].subvolumeID-list[n-1].subvolumeID <= maxGap {
			n++
		}
		run := list[:n]
		from, to := key{run[0].subvolumeID, rootItem, 0}, key{run[n-1].subvolumeID, rootItem, math.MaxUint64}
		err := s.forEachBTreeItem(fd, from, to, 0, func(at key, item []byte) {
			for ; at.kind == rootItem && len(run) > 0 && run[0].subvolumeID <= at.inode; run = run[1:] {
				if run[0].subvolumeID == at.inode {
					run[0].isReadOnly = binary.LittleEndian.Uint64(item[flagsAt:])&flagReadOnly != 0
					found = append(found, run[0])
				}
			}
		})
		if err != nil {
			return nil, err
		}
		list = list[n:]
	}
	return found, nil
}
